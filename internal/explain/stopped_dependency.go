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

// findStoppedDependency returns the first by name of the stopped services that the facts of a workload name. It skips
// those of other namespaces, which the reader may not be allowed to know.
func (c *Cluster) findStoppedDependency(namespace string, facts []api.PodFacts) (first stoppedDependency) {
	for _, f := range facts {
		for _, failed := range f.Connections {
			s := c.indexStopped(namespace)[failed.Address]
			if s != nil && (first.service == "" || s.Meta.Name < first.service) {
				first = stoppedDependency{service: s.Meta.Name, since: failed.Since}
			}
		}
	}

	return first
}

func listFacts(pods []*api.Pod) (facts []api.PodFacts) {
	for _, p := range pods {
		facts = append(facts, p.Status.Facts)
	}

	return facts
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

// nameStoppedDependency names a dependency that is down in the message of a finding, which notifications send.
func (d *diagnosis) nameStoppedDependency(f *api.Finding, facts ...api.PodFacts) {
	if down := d.cluster.findStoppedDependency(d.object.Namespace, facts); down.service != "" {
		f.Message = joinSentences(f.Message, human.Capitalize(down.String()))
	}
}
