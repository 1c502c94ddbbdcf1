package hollow

import (
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Pause simulates stalls of a process, as by SIGSTOP. Timers are never late in virtual time, so the process is
// held where it talks to others, and its timers keep running. The zero value is not paused.
type Pause struct {
	mu    sync.Mutex
	until time.Time
}

// Begin pauses the process for d. It does not wait.
func (p *Pause) Begin(d time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.until = time.Now().Add(d)
}

// IsActive reports whether the process is paused.
func (p *Pause) IsActive() bool { return p.timeLeft() > 0 }

// Wait returns when the process runs, or ctx has ended.
func (p *Pause) Wait(ctx context.Context) {
	for left := p.timeLeft(); left > 0; left = p.timeLeft() {
		if wait.Sleep(ctx, left) != nil {
			return
		}
	}
}

func (p *Pause) timeLeft() time.Duration {
	p.mu.Lock()
	defer p.mu.Unlock()

	return time.Until(p.until)
}

// pausedRuntime is the runtime as the agent sees it: calls about running containers wait while either is paused.
type pausedRuntime struct {
	runtime.Runtime
	node *Node
}

func (r pausedRuntime) wait(ctx context.Context) error {
	r.node.AgentPause.Wait(ctx)
	r.node.RuntimePause.Wait(ctx)

	return ctx.Err()
}

func (r pausedRuntime) Status(ctx context.Context, id string) (runtime.Status, error) {
	if err := r.wait(ctx); err != nil {
		return runtime.Status{}, err
	}

	return r.Runtime.Status(ctx, id)
}

func (r pausedRuntime) List(ctx context.Context) ([]runtime.Status, error) {
	if err := r.wait(ctx); err != nil {
		return nil, err
	}

	return r.Runtime.List(ctx)
}

func (r pausedRuntime) Signal(ctx context.Context, id, signal string) error {
	if err := r.wait(ctx); err != nil {
		return err
	}

	return r.Runtime.Signal(ctx, id, signal)
}

func (r pausedRuntime) Exec(
	ctx context.Context, id string, command []string, tty bool, streams runtime.ExecIO,
) (int, error) {
	if err := r.wait(ctx); err != nil {
		return 0, err
	}

	return r.Runtime.Exec(ctx, id, command, tty, streams)
}
