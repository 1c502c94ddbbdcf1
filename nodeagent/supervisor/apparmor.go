//go:build linux

package supervisor

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
)

// reportMissingAppArmor reports an event about the node if its containers run without an
// AppArmor profile although the kernel has AppArmor enabled.
func (s *settings) reportMissingAppArmor(ctx context.Context, c *client.Client, rt *containerd.Runtime) error {
	problem := rt.AppArmorProblem()
	for problem != nil && ctx.Err() == nil {
		report, cancel := context.WithTimeout(ctx, 5*time.Second)
		err := c.RecordEvent(report, api.Nodes.Ref("", s.Name), api.Event{
			Warning: true,
			Reason:  "apparmor_unavailable",
			Message: problem.Error(),
		})
		cancel()

		if err == nil {
			break
		}

		select { // the event is sent once a server answers
		case <-ctx.Done():
		case <-time.After(10 * time.Second):
		}
	}

	<-ctx.Done()

	return nil
}
