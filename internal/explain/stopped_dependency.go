package explain

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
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

// indexStopped returns the services without ready pods, by address.
func indexStopped(services []*api.Service) map[string]*api.Service {
	stopped := map[string]*api.Service{}

	for _, s := range services {
		if s.Status.Endpoints == 0 && s.Effective.IP != "" {
			stopped[s.Effective.IP] = s
		}
	}

	return stopped
}

// findStoppedDependency returns the first by name of the stopped services that the facts of a workload name. It skips
// those of other namespaces, which the reader may not be allowed to know.
func findStoppedDependency(
	namespace string, facts []api.PodFacts, stopped map[string]*api.Service,
) (first stoppedDependency) {
	for _, f := range facts {
		for _, c := range f.Connections {
			s := stopped[c.Address]
			if s != nil && s.Meta.Namespace == namespace && (first.service == "" || s.Meta.Name < first.service) {
				first = stoppedDependency{service: s.Meta.Name, since: c.Since}
			}
		}
	}

	return first
}
