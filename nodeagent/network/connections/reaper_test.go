//go:build linux

package connections

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The peers of the connections of w1.
const (
	podOfW2     = "10.244.2.5"
	ipv6OfW2    = "fd00::af4:205"
	machineOfW2 = "192.0.2.2"
	podOfW3     = "10.244.3.5"
)

func TestReaperEndsConnectionsOnlyOnEvidence(t *testing.T) {
	pods := []string{podOfW2, ipv6OfW2}
	ofW2 := []string{podOfW2, ipv6OfW2, machineOfW2}
	all := []string{podOfW2, ipv6OfW2, machineOfW2, podOfW3}

	for name, tc := range map[string]struct {
		node            int
		verdict         api.Verdict
		age             time.Duration
		reachable       string
		ended, verified []string
	}{
		"dead":                  {node: 2, verdict: api.VerdictDead, ended: ofW2},
		"dead for long":         {node: 2, verdict: api.VerdictDead, age: time.Hour, ended: pods},
		"address taken over":    {node: 2, verdict: api.VerdictDead, reachable: machineOfW2, ended: pods},
		"dead only for servers": {node: 2, verdict: api.VerdictDead, reachable: "10.244.2.0"},
		"agent down":            {node: 2, verdict: api.VerdictAgentDown, verified: ofW2},
		"partitioned":           {node: 2, verdict: api.VerdictPartitioned, verified: ofW2},
		"itself dead":           {node: 1, verdict: api.VerdictDead, verified: all},
		"itself back":           {node: 1, verdict: api.VerdictReady, verified: all},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ended := make(chan Selector, 100)
				verified := make(chan Selector, 100)

				r := NewReaper(ReaperConfig{
					Node: "w1",
					End: func(s Selector) (int, error) {
						ended <- s
						return 1, nil
					},
					Verify: func(s Selector) error {
						verified <- s
						return nil
					},
					Probe: func(context.Context, []netip.Addr) (map[netip.Addr]bool, error) {
						address, _ := netip.ParseAddr(tc.reachable)
						return map[netip.Addr]bool{address: true}, nil
					},
					Log: hclog.NewNullLogger(),
				})
				r.SetIPv6(netip.MustParsePrefix("fd00::/96"))

				go func() { _ = r.Run(t.Context()) }()

				nodes := []*api.Node{newNode(1), newNode(2), newNode(3)}
				check := func(step string, wantEnded, wantVerified []string) {
					r.SetNodes(nodes)
					time.Sleep(time.Minute)

					if got := listSelected(ended, all); !slices.Equal(got, wantEnded) {
						t.Errorf("%s: ended %v, want %v", step, got, wantEnded)
					}

					if got := listSelected(verified, all); !slices.Equal(got, wantVerified) {
						t.Errorf("%s: verified %v, want %v", step, got, wantVerified)
					}
				}

				check("start", nil, all)

				nodes[tc.node-1].Status.Health = api.NodeHealth{Verdict: tc.verdict, Since: time.Now().Add(-tc.age)}
				check("change", tc.ended, tc.verified)
				check("no change", nil, nil)
			})
		})
	}
}

func newNode(number int) *api.Node {
	node := &api.Node{}
	node.Meta.Name = fmt.Sprint("w", number)
	node.Effective.Subnet = fmt.Sprintf("10.244.%d.0/24", number)
	node.Status.Address = fmt.Sprint("192.0.2.", number)
	node.Status.Health.Verdict = api.VerdictReady

	return node
}

// listSelected empties the channel, and returns the peers that any of its selectors selects.
func listSelected(calls chan Selector, peers []string) (selected []string) {
	for len(calls) > 0 {
		isSelected := <-calls

		for _, peer := range peers {
			if isSelected(netip.AddrPortFrom(netip.MustParseAddr(peer), 80)) && !slices.Contains(selected, peer) {
				selected = append(selected, peer)
			}
		}
	}

	return selected
}
