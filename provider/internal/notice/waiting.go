package notice

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

const (
	// quietTime is how long an operation prints nothing. Most end earlier.
	quietTime = 20 * time.Second
	// waitInterval is the time between two looks at a wait. Terraform prints "Still creating" as often.
	waitInterval = 10 * time.Second
)

// waitKey is the context key of the current wait of an operation.
type waitKey struct{}

// currentWait holds the function that describes what an operation waits for.
type currentWait = atomic.Pointer[func(context.Context) string]

// ReportWaits shows what an operation waits for, after 20 seconds and whenever that changes. The operation passes
// the returned context to SetWait, and must call stop at its end.
func ReportWaits(ctx context.Context, show func(context.Context, string)) (_ context.Context, stop func()) {
	current := new(currentWait)
	running, cancel := context.WithCancel(ctx)

	var wg sync.WaitGroup

	wg.Go(func() {
		shown := ""

		for delay := quietTime; wait.Sleep(running, delay) == nil; delay = waitInterval {
			describe := current.Load()
			if describe == nil {
				continue
			}

			limited, cancel := context.WithTimeout(running, waitInterval)
			text := (*describe)(limited)

			cancel()

			// The text quotes nodes and workloads, and does not pass the escaping of diagnostics.
			if text != "" && text != shown && running.Err() == nil {
				show(ctx, "Still waiting: "+terminal.Escape(text))
				shown = text
			}
		}
	})

	return context.WithValue(ctx, waitKey{}, current), func() {
		cancel()
		wg.Wait()
	}
}

// SetWait sets what the operation of a context waits for. An empty text ends the wait.
func SetWait(ctx context.Context, text string) {
	SetWaitFunc(ctx, func(context.Context) string { return text })
}

// SetWaitFunc is SetWait for a text that costs a request. describe is called from another goroutine, and only if the
// operation takes long.
func SetWaitFunc(ctx context.Context, describe func(context.Context) string) {
	if current, ok := ctx.Value(waitKey{}).(*currentWait); ok {
		current.Store(&describe)
	}
}
