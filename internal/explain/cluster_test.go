package explain

import (
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
)

func newCluster(now time.Time, objects ...api.Any) *Cluster {
	return &Cluster{Objects: objectlist.New(objects...), Now: now}
}

// newInquiry returns that of a caller who may read everything, about an object that the edge of w1 serves.
func newInquiry() Inquiry {
	return Inquiry{CanRead: func(api.Ref) bool { return true }, Edges: api.RouteEdges{Serving: []string{"w1"}}}
}

// why explains an object in a cluster with some others.
func why(o api.Any, others ...api.Any) api.Explanation { return ask(newInquiry(), o, others...) }

func ask(inquiry Inquiry, o api.Any, others ...api.Any) api.Explanation {
	return newCluster(api.Now(), append([]api.Any{o}, others...)...).Explain(o, inquiry)
}

// listProblems returns what clusterd status lists for an administrator.
func listProblems(c *Cluster) []api.Finding {
	return c.Report().SelectProblems(func(api.Ref) bool { return true })
}

// findProblem returns the first problem of some objects, or the zero value.
func findProblem(now time.Time, objects ...api.Any) api.Finding {
	return append(listProblems(newCluster(now, objects...)), api.Finding{})[0]
}

// withPods returns objects followed by pods.
func withPods(pods []*api.Pod, objects ...api.Any) []api.Any {
	objects = slices.Clone(objects)
	for _, p := range pods {
		objects = append(objects, p)
	}

	return objects
}
