package plan

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Without a readiness check, the main container becomes ready when the ports that the pod's services target accept
// connections. Otherwise a rollout could stop all old pods before a new one answers. Nobody has declared this check, so
// it ends with its first success: it never restarts a container, and never makes a ready one unready.

// CheckPorts is the kind of that check. Its results are in ContainerRecord.Ready.
const CheckPorts = "ports"

// portCheck has the timing of CheckPorts. Its interval is short, because it only runs while somebody waits.
var portCheck = api.Check{TCP: new(true), Interval: "250ms", Timeout: "1s", Threshold: new(3)}

// awaitsPorts reports whether the readiness of a running container waits for CheckPorts.
func (s *state) awaitsPorts(name string) bool {
	c := s.container(name)
	h := s.health(name)
	isUnchecked := name == api.MainContainer && h.Readiness() == nil && c.hasStarted(h)

	return isUnchecked && !c.Healthy && !c.Ready.Passed && len(s.observed.ServicePorts) > 0
}

// evaluateUnchecked updates the health of a running container without a readiness check.
func (p *planner) evaluateUnchecked(name string, c *ContainerRecord, r runtime.Status) {
	// After a crash, the container must first run for settlePeriod. Otherwise a container in a crash loop would get
	// traffic at each start.
	readyAt := time.Time{}
	if c.Failures > 0 {
		readyAt = r.StartedAt.Add(settlePeriod)
	}

	awaitsPorts := p.awaitsPorts(name)
	if awaitsPorts {
		if !c.Answered {
			return
		}

		// Another port is open. One that the program never opens must not keep the app down after a reboot.
		readyAt = r.StartedAt.Add(startupTime)
	}

	c.Healthy = c.Healthy || readyAt.IsZero() || p.hasReached(readyAt)

	switch {
	case !c.Healthy:
		p.requeueAt(readyAt)
	case awaitsPorts:
		p.addWarning(api.ReasonUnhealthy, "%s is ready without a port of its services: %s", name, c.Ready.Error)
	}
}
