//go:build linux

package process

import (
	"encoding/json"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func FuzzPendingPodsOfAHostileEdgeFitAReport(f *testing.F) {
	many, _ := json.Marshal(status{Pending: slices.Repeat([]string{"a"}, 2*api.MaxPendingPods)})

	f.Add(many)
	f.Add([]byte(`{"pending": ["` + strings.Repeat("a", 200) + `", "<\u0000>"]}`))
	f.Add([]byte(`{"pending": ["` + strings.Repeat("<", api.MaxUIDLength) + `"]}`))
	f.Add([]byte(""))

	f.Fuzz(func(t *testing.T, answer []byte) {
		uids := parsePending(answer)
		if len(uids) > api.MaxPendingPods {
			t.Errorf("got %d pods, want at most %d", len(uids), api.MaxPendingPods)
		}

		for _, uid := range uids {
			if encoded, _ := json.Marshal(uid); len(encoded) > api.MaxUIDLength+len(`""`) {
				t.Errorf("got the UID %s, want at most %d bytes", encoded, api.MaxUIDLength)
			}
		}
	})
}

func TestEdgeGetsTheProbeAddressesOfOtherNodes(t *testing.T) {
	nodes := []*api.Node{
		{Meta: api.Meta{Name: "own"}, Effective: api.NodeSpec{Subnet: "10.244.0.0/24"}},
		{Meta: api.Meta{Name: "other"}, Effective: api.NodeSpec{Subnet: "10.244.1.0/24"}},
		{Meta: api.Meta{Name: "joining"}},
	}
	want := map[string]netip.Addr{"other": netip.MustParseAddr("10.244.1.0")}
	wanted := objects{ProbeAddresses: listProbeAddresses(nodes, "own")}

	var served objects
	for _, step := range []string{"first patch", "patch without a change"} {
		served = served.withPatch(wanted.diffSettings(served))
		if got := served.toState().ProbeAddresses; !maps.Equal(got, want) {
			t.Errorf("%s: got %v, want %v", step, got, want)
		}
	}
}
