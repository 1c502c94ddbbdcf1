package explain

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// stoppedDependency is a service without ready pods that a workload fails to reach. The zero value is none.
type stoppedDependency struct {
	service string
	since   time.Time // when a node saw the connection fail
}

// String returns a clause that has no text that a workload has chosen.
func (d stoppedDependency) String() string {
	return "it cannot reach service " + d.service + ", which has no ready pod"
}

// findStoppedDependency returns the first by name of the stopped services that the pods of one workload fail to reach.
// It skips those of other namespaces, which the reader may not be allowed to know.
func (c *Cluster) findStoppedDependency(pods []*api.Pod) (first stoppedDependency) {
	for _, p := range pods {
		for _, failed := range p.Status.Facts.Connections {
			s := c.indexStopped(p.Meta.Namespace)[failed.Address]
			if s != nil && (first.service == "" || s.Meta.Name < first.service) {
				first = stoppedDependency{service: s.Meta.Name, since: failed.Since}
			}
		}
	}

	return first
}

// indexStopped returns the services of a namespace that have no ready pod, by address.
func (c *Cluster) indexStopped(namespace string) map[string]*api.Service {
	return remember(c.stopped, namespace, func() map[string]*api.Service {
		stopped := map[string]*api.Service{}

		for _, s := range list(c, api.Services, namespace) {
			if s.Status.Endpoints == 0 && s.Effective.IP != "" {
				stopped[s.Effective.IP] = s
			}
		}

		return stopped
	})
}

// nameStoppedDependency names a dependency that is down in the main problem, which notifications send.
func (d *diagnosis) nameStoppedDependency(pods []*api.Pod) {
	if down := d.cluster.findStoppedDependency(pods); down.service != "" {
		p := &d.problems[len(d.problems)-1]
		p.Message = joinSentences(p.Message, human.Capitalize(down.String()))
	}
}
