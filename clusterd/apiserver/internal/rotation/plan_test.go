package rotation

import (
	"strings"
	"testing"
	"time"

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

// TestAuthoritiesWaitForRestarts checks that old authorities are removed only after all
// servers have restarted. Their stores trust the authorities that existed at their start.
func TestAuthoritiesWaitForRestarts(t *testing.T) {
	set, err := keys.New("test")
	if err == nil {
		set, err = set.AddAuthority("test")
	}

	if err != nil {
		t.Fatal(err)
	}

	ids := idsOf(t, set)
	now := time.Now()
	for name, tc := range map[string]struct {
		startedAt time.Time
		blockers  int
	}{
		"started before the rotation": {now.Add(-time.Minute), 1},
		"restarted":                   {now.Add(time.Second), 0},
		"without peers":               {time.Time{}, 0},
	} {
		t.Run(name, func(t *testing.T) {
			next := planAuthorities(set, []member{
				{name: "server s1", keys: ids, startedAt: tc.startedAt},
				{name: "node w1", keys: ids},
			})
			if len(next.blockers) != tc.blockers {
				t.Fatalf("got the blockers %q, want %d", next.blockers, tc.blockers)
			}

			const want = "server s1 started before the new authority"
			if tc.blockers > 0 && !strings.Contains(next.blockers[0], want) {
				t.Errorf("got the blocker %q, want %q", next.blockers[0], want)
			}
		})
	}
}
