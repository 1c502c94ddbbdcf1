package hollow_test

import (
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
)

func TestBorrowerHasNoReservedMemoryUntilItsLenderIsGone(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("old", nil)
		c.create("new", func(s *api.PodSpec) {
			s.Revision = "r2"
			s.MayBorrow = true
			s.Lender = c.get("old").Meta.UID
		})
		c.after(5 * time.Second)

		uid := c.get("new").Meta.UID
		if got, ok := c.rt.Container(plan.RunID(uid, api.MainContainer, 0)); !ok || got.Memory != 0 {
			t.Errorf("the borrower has %d bytes (exists: %t), want none", got.Memory, ok)
		}

		c.stop()
		c.start()
		c.after(5 * time.Second)

		if !c.agent.Pods()[uid].Containers[api.MainContainer].Borrowing {
			t.Error("the pod does not borrow after a restart of the agent")
		}

		c.deletePod("old")
		c.after(15 * time.Second)

		if c.agent.Pods()[uid].Containers[api.MainContainer].Borrowing {
			t.Error("the pod still borrows without its lender")
		}

		c.rt.Crash(plan.RunID(uid, api.MainContainer, 0), 1)
		c.after(15 * time.Second)

		if got, _ := c.rt.Container(plan.RunID(uid, api.MainContainer, 1)); got.Memory != 64<<20 {
			t.Errorf("its next container has %d bytes, want 64Mi", got.Memory)
		}
	})
}
