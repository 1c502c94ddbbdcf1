//go:build linux

package announce

import (
	"net/netip"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// The original cluster may still answer for the address.
func TestPassiveClusterTakesNoAddressWithoutAProbe(t *testing.T) {
	for _, isPassive := range []bool{false, true} {
		a := &Announcer{
			cfg:       Config{Node: "w1"},
			wake:      wait.NewSignal(),
			assigned:  owners{},
			isLive:    map[string]bool{},
			isPassive: map[api.Ref]bool{},
		}

		var service api.Service
		service.Effective.ExternalIP = "10.0.0.100"
		service.Status.External = api.ExternalStatus{Node: "w1", Passive: isPassive}
		a.Reset([]*api.Service{&service}, nil, 1)

		wanted, hold := planAddresses(a.assigned, nil, a.isLive, a.isPassive, nil)
		if _, isTaken := hold[netip.MustParseAddr("10.0.0.100")]; len(wanted) != 1 || isTaken == isPassive {
			t.Errorf("passive = %t: got %v to probe and %v to hold, want it held if active", isPassive, wanted, hold)
		}

		if holder := getConfirmedHolder(service.Status.External); (holder == "") != isPassive {
			t.Errorf("passive = %t: got the holder %q for a conflict, want one only if active", isPassive, holder)
		}
	}
}
