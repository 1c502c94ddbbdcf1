//go:build linux

package main

import (
	"context"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// load is an action that starts at a fixed interval. It gets the number of its start.
type load struct {
	interval time.Duration
	run      func(ctx context.Context, i int) error
}

// runLoads starts actions for the time of a window, even if earlier ones have not ended. Then it waits for them.
func runLoads(ctx context.Context, window time.Duration, loads ...load) (failures []error) {
	var (
		mu      sync.Mutex
		running sync.WaitGroup
	)

	for _, l := range loads {
		for i := 0; time.Duration(i)*l.interval < window; i++ {
			running.Go(func() {
				if wait.Sleep(ctx, time.Duration(i)*l.interval) != nil {
					return
				}

				if err := l.run(ctx, i); err != nil {
					mu.Lock()
					defer mu.Unlock()

					failures = append(failures, err)
				}
			})
		}
	}

	running.Wait()

	return failures
}

// computeRate returns the events per second between the first and the last of some ascending times.
func computeRate(times []time.Time) float64 {
	if len(times) < 2 {
		return 0
	}

	return float64(len(times)-1) / times[len(times)-1].Sub(times[0]).Seconds()
}
