// Package daemon has what every long-running program of the cluster needs: it runs a group
// of tasks, handles signals, and configures the log, metrics and the version.
//
// Invariants:
//   - Run returns only after every task has returned.
//   - The error of Run names the first task that failed.
//   - All log lines go to one place in one format.
package daemon

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"syscall"
)

// Runner is a task of a program. Run blocks until ctx is done or the task fails, and waits
// for all goroutines that it starts.
type Runner interface {
	Run(ctx context.Context) error
}

// Func is a function that implements Runner.
type Func func(ctx context.Context) error

// Run calls f.
func (f Func) Run(ctx context.Context) error { return f(ctx) }

// WithName adds a name to the error of r.
func WithName(name string, r Runner) Runner {
	return Func(func(ctx context.Context) error {
		if err := r.Run(ctx); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}

		return nil
	})
}

// WithDependency runs two tasks like Run, but stops dependency only after r has returned.
func WithDependency(r, dependency Runner) Runner {
	return Func(func(ctx context.Context) error {
		needed, release := context.WithCancel(context.WithoutCancel(ctx))

		runDependency := func(context.Context) error { return dependency.Run(needed) }
		runDependent := func(ctx context.Context) error {
			defer release()
			return r.Run(ctx)
		}

		return Run(ctx, Func(runDependent), Func(runDependency))
	})
}

// Run runs the tasks until all have returned. The first error cancels the others and is
// returned. A task may return nil early. An end by cancellation of ctx is not an error.
func Run(ctx context.Context, tasks ...Runner) error {
	ctx, stop := context.WithCancelCause(ctx)
	defer stop(nil)

	var wg sync.WaitGroup
	for _, r := range tasks {
		wg.Go(func() {
			if err := r.Run(ctx); err != nil && !errors.Is(err, context.Canceled) {
				stop(err)
			}
		})
	}

	wg.Wait()

	if err := context.Cause(ctx); err != nil && !errors.Is(err, context.Canceled) {
		return err
	}

	return nil
}

// WithSignals returns a context that is cancelled by SIGINT or SIGTERM. A second signal
// ends the process at once.
func WithSignals(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, stop := signal.NotifyContext(ctx, os.Interrupt, syscall.SIGTERM)
	context.AfterFunc(ctx, stop) // restores the default action for the second signal

	return ctx, stop
}
