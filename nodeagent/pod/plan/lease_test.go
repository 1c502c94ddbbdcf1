package plan

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A pod that needs the node's lease starts on one that lasts long enough, waits if there is
// none, and is killed when the lease that it started on has expired.
func TestCheckLease(t *testing.T) {
	now := time.Unix(1000, 0)
	const held = 15 * time.Second
	for name, tc := range map[string]struct {
		isolation string
		rec       Record
		lease     LeaseState
		waits     bool
		isolated  bool
		term      int64
		requeue   time.Duration // 0: not scheduled
	}{
		"needs no lease": {},
		"starts": {
			isolation: api.StopIsolated,
			lease:     LeaseState{7, held},
			term:      7,
			requeue:   held,
		},
		"no lease": {isolation: api.StopIsolated, waits: true},
		"lease expires soon": {
			isolation: api.StopIsolated,
			lease:     LeaseState{7, time.Second},
			waits:     true,
			requeue:   minLeaseToStart / 4,
		},
		"continues": {
			isolation: api.StopIsolated,
			rec:       Record{LeaseTerm: 7},
			lease:     LeaseState{7, time.Second},
			term:      7,
			requeue:   time.Second,
		},
		"lease expired": {
			isolation: api.StopIsolated,
			rec:       Record{LeaseTerm: 7},
			lease:     LeaseState{7, 0},
			term:      7,
			isolated:  true,
		},
		"lease expired and was renewed": {
			isolation: api.StopIsolated,
			rec:       Record{LeaseTerm: 7},
			lease:     LeaseState{8, held},
			term:      7,
			isolated:  true,
		},
		"isolated for good": {
			isolation: api.StopIsolated,
			rec:       Record{LeaseTerm: 7, Isolated: true},
			lease:     LeaseState{7, held},
			term:      7,
			isolated:  true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			rec := tc.rec
			p := &planner{
				state: state{
					pod:      &api.Pod{Spec: api.PodSpec{OnIsolation: tc.isolation}},
					observed: Observed{Lease: tc.lease},
					now:      now,
					record:   &rec,
				},
			}
			p.checkLease()

			var requeue time.Duration
			if !p.plan.RequeueAt.IsZero() {
				requeue = p.plan.RequeueAt.Sub(now)
			}

			if rec.Isolated != tc.isolated || p.waitsForLease != tc.waits || p.holdStarts != tc.waits ||
				rec.LeaseTerm != tc.term || requeue != tc.requeue {
				t.Errorf("isolated %v, waits %v, term %d, requeue in %s, want %v, %v, %d, %s",
					rec.Isolated, p.waitsForLease, rec.LeaseTerm, requeue, tc.isolated, tc.waits, tc.term, tc.requeue)
			}
		})
	}
}
