//go:build linux

package containerd

import (
	"context"

	client "github.com/containerd/containerd/v2/client"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
)

// waitForOutput waits until all output has reached the caller. With output, it does not
// wait for background processes.
func waitForOutput(ctx context.Context, p client.Process, output *command.Activity) error {
	done := make(chan struct{})
	go func() {
		defer close(done)

		p.IO().Wait()
	}()

	return command.WaitForOutput(ctx, done, output)
}

// waitForBackground discards the output of a command's background processes, and removes
// the command once they have ended.
func waitForBackground(ctx context.Context, p client.Process, output *command.Activity) {
	output.Discard()

	if exited, err := p.Wait(ctx); err == nil {
		<-exited
	}

	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()

	_, _ = p.Delete(ctx) // fails if the container was removed
}
