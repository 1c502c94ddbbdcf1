package scheduler

import (
	"fmt"
	"maps"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placement"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestQueueYieldsPodsInOrder checks which pods a plan gets, and in which order, after random operations.
func TestQueueYieldsPodsInOrder(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		q := newQueue()
		all := map[string]placement.Candidate{}
		put := func(c placement.Candidate) {
			all[c.Pod.Meta.UID] = c
			q.put(c)
		}
		for i := range rapid.IntRange(0, 60).Draw(t, "steps") {
			draw := func() placement.Candidate {
				return all[rapid.SampledFrom(slices.Sorted(maps.Keys(all))).Draw(t, "uid")]
			}

			operation := rapid.SampledFrom([]string{
				"add", "add", "update", "wait", "nominate", "activate", "remove",
			}).Draw(t, "operation")
			if len(all) == 0 {
				operation = "add"
			}

			switch operation {
			case "add":
				pod := placementtest.NewPod(fmt.Sprint("p", i%7), "web", "1m", "1Mi", &api.Placement{
					Priority: new(rapid.IntRange(0, 3).Draw(t, "priority")),
				})
				pod.Meta.UID = fmt.Sprint("u", i)
				pod.Meta.CreatedAt = time.Unix(int64(rapid.IntRange(0, 3).Draw(t, "created")), 0)
				put(placement.NewCandidate(pod))
			case "update":
				c := draw()
				pod := *c.Pod
				c.Pod = &pod
				put(c)
			case "wait", "nominate":
				c := draw()
				c.WaitsFor = rapid.SampledFrom([]placement.Changes{
					placement.NodeChanged, placement.RoomFreed, placement.PodsChanged,
				}).Draw(t, "waits for")
				c.Nominated = ""
				if operation == "nominate" {
					c.Nominated = "w1"
				}

				put(c)
			case "activate":
				changes := rapid.SampledFrom([]placement.Changes{
					placement.NodeChanged,
					placement.RoomFreed | placement.PodsChanged,
				}).Draw(t, "changes")
				want := false
				for uid, c := range all {
					if c.WaitsFor&changes != 0 {
						c.WaitsFor = 0
						want = true
						all[uid] = c
					}
				}

				if got := q.activate(changes); got != want {
					t.Fatalf("activate returns %v, want %v", got, want)
				}
			case "remove":
				uid := draw().Pod.Meta.UID
				delete(all, uid)
				q.remove(uid)
			}

			var want []placement.Candidate
			hasActive := false
			for _, c := range all {
				hasActive = hasActive || c.WaitsFor == 0
				if c.WaitsFor == 0 || c.Nominated != "" {
					want = append(want, c)
				}
			}

			slices.SortFunc(want, placement.Compare)

			got := slices.Collect(q.inOrder())
			if !slices.Equal(got, want) || q.hasActive() != hasActive || !maps.Equal(q.all, all) {
				t.Fatalf("after %s the queue has %v (active: %v), want\n%v (active: %v)",
					operation, got, q.hasActive(), want, hasActive)
			}
		}
	})
}
