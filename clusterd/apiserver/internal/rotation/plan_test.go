package rotation

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// idsOf returns the IDs that a member reports when it has the keys of set.
func idsOf(t *testing.T, set *keys.Set) api.KeyIDs {
	t.Helper()

	ids, err := KeyIDs(set)
	if err != nil {
		t.Fatal(err)
	}

	return ids
}

// TestPlanGossip checks that members with the keys of the previous step can always exchange
// gossip with members that have the keys of the current step, and that each step waits for
// the former.
func TestPlanGossip(t *testing.T) {
	first, err := keys.New("test")
	if err != nil {
		t.Fatal(err)
	}

	if next := planGossip(first, nil); next.keys != nil {
		t.Errorf("a step is planned without a rotation: %s", next)
	}

	stages := []*keys.Set{first}

	set, err := first.AddGossipKey()
	if err != nil {
		t.Fatal(err)
	}

	for set != nil {
		stages = append(stages, set)
		if _, err := set.AddGossipKey(); err == nil && len(stages) < 4 {
			t.Errorf("stage %d: a second rotation was started", len(stages))
		}

		previous := idsOf(t, stages[len(stages)-2])
		current := idsOf(t, set)
		canDecrypt := func(from, to api.KeyIDs) bool {
			sent := strings.Split(from.Gossip, ",")
			return strings.Contains(to.Gossip, sent[len(sent)-1])
		}
		if !canDecrypt(previous, current) || !canDecrypt(current, previous) {
			t.Errorf("stage %d: members with the keys %s and %s cannot exchange gossip",
				len(stages), previous.Gossip, current.Gossip)
		}

		ready := []member{{name: "server s1", keys: current}, {name: "node w1", keys: current}}

		next := planGossip(set, ready)
		if len(next.blockers) > 0 {
			t.Errorf("stage %d waits although all members are ready: %s", len(stages), next)
		}

		if next.keys != nil {
			for want, m := range map[string]member{
				"node w2 does not have the new keys yet": {name: "node w2", keys: previous},
				"node w2 does not report its keys":       {name: "node w2"},
				"node w2 has no running agent": {
					name:        "node w2",
					keys:        previous,
					unreachable: "has no running agent",
				},
			} {
				next := planGossip(set, append(ready, m))
				if len(next.blockers) != 1 || !strings.HasPrefix(next.blockers[0], want) {
					t.Errorf("stage %d: want the blocker %q, got\n%s", len(stages), want, next)
				}
			}
		}

		set = next.keys
	}

	last := stages[len(stages)-1]
	if len(stages) != 4 || len(last.GossipKeys()) != 1 || idsOf(t, last).Gossip == idsOf(t, first).Gossip {
		t.Errorf("after %d stages the gossip keys are %s, before the rotation %s; want 4 stages and one new key",
			len(stages), idsOf(t, last).Gossip, idsOf(t, first).Gossip)
	}
}
