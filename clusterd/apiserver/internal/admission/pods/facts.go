package pods

import (
	"math"
	"net/netip"
	"regexp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// namePattern matches what a pod may have looked up. It is wider than a host name, because a mistake such as
// "db:5432" or "${HOST}" is what the user must see. Without spaces, it cannot pose as a sentence of ours.
var namePattern = regexp.MustCompile(`^[!-~]{0,253}$`)

// admitAllFacts applies admitFacts to the facts of a pod, and to their copies in the causes of its exits.
func admitAllFacts(status *api.PodStatus, containers map[string]api.Container) {
	status.Facts = admitFacts(status.Facts, containers)

	for _, cause := range []*api.Cause{status.Fatal, status.Crash} {
		if cause != nil {
			cause.Facts = admitFacts(cause.Facts, containers)
		}
	}
}

// admitFacts returns the facts without those that cannot be true of a pod with these containers. The values of enums
// that only a newer agent knows are empty by now, and their entries are left out too.
func admitFacts(facts api.PodFacts, containers map[string]api.Container) api.PodFacts {
	facts.ClosedPorts = keepValid(facts.ClosedPorts, api.MaxPortsInFacts, func(port int) bool {
		return port > 0 && port <= math.MaxUint16
	})

	facts.Listeners = keepValid(facts.Listeners, api.MaxPortsInFacts, func(text string) bool {
		listener, err := netip.ParseAddrPort(text)
		return err == nil && listener.Addr().Zone() == "" && len(facts.ClosedPorts) > 0
	})

	facts.Limits = keepValid(facts.Limits, len(facts.Limits), func(hit api.LimitHit) bool {
		container, exists := containers[hit.Container]
		_, isMount := container.Mounts[hit.Path]
		hasKnownPath := isMount || hit.Path == "" || hit.Path == "/"

		return hit.Resource != "" && hasKnownPath && (exists || hit.Container == "")
	})

	facts.Connections = keepValid(facts.Connections, api.MaxFailedConnections, func(c api.FailedConnection) bool {
		address, err := netip.ParseAddr(c.Address)
		isAddress := err == nil && address.Zone() == ""
		hasTarget := isAddress || (c.Address == "" && c.Name != "")

		return c.Failure != "" && hasTarget && namePattern.MatchString(c.Name) && c.Port <= math.MaxUint16
	})

	return facts
}

// keepValid returns the first valid items, up to a limit. It returns nil if there are none, so that empty facts are
// absent from the status.
func keepValid[T comparable](items []T, limit int, isValid func(T) bool) (valid []T) {
	for _, item := range items {
		if len(valid) < limit && isValid(item) && !slices.Contains(valid, item) {
			valid = append(valid, item)
		}
	}

	return valid
}
