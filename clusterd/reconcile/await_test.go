package reconcile

import (
	"context"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestHungPeerDelaysOnlyItsOwnCalls(t *testing.T) {
	runCluster(t, func(c cluster) {
		var hanging, working, finished atomic.Int64

		recovered := make(chan struct{})
		trigger := NewTrigger()

		// The kind of a reference is the name of its peer.
		reconcile := func(ctx context.Context, r *Request) (time.Duration, error) {
			err := r.Await(ctx, r.Ref.Kind, func(context.Context) error {
				if r.Ref.Kind == "hung" {
					hanging.Add(1)
					<-recovered
				}

				return nil
			})

			if n := working.Add(1); n > 1 {
				c.Errorf("%d requests go on after their calls, want one for the one worker", n)
			}

			time.Sleep(time.Millisecond)
			working.Add(-1)
			finished.Add(1)

			return 0, err
		}
		expect := func(calls, plans int64) {
			c.Helper()
			time.Sleep(time.Second)

			if hanging.Load() != calls || finished.Load() != plans {
				c.Errorf("got %d calls and %d plans, want %d and %d", hanging.Load(), finished.Load(), calls, plans)
			}
		}

		first := api.Ref{Kind: "hung", Namespace: "shop", Name: "a"}
		c.start(Loop{Watch: []Source{trigger.Source()}, Reconcile: reconcile}, first)
		expect(1, 0)

		trigger.Enqueue(first, api.Ref{Kind: "hung", Namespace: "shop"}, api.Ref{Kind: "healthy", Namespace: "shop"})
		expect(1, 1)

		for n := range 10 {
			trigger.Enqueue(api.Ref{Kind: "hung", Namespace: fmt.Sprint(n)})
		}

		expect(tenantsPerPeer, 1)
		close(recovered)
		expect(13, 14) // the first one runs again
	})
}
