package plan

import "github.com/clusterd/terraform-provider-clusterd/internal/api"

// Without a readiness check, the main container becomes ready when a port that the pod's services target accepts
// connections. Otherwise a rollout could stop all old pods before a new one answers. One port is enough, because one
// that the program never opens must not keep it down. Nobody has declared this check, so it ends with its first
// success: it never restarts a container, and never makes a ready one unready.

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
