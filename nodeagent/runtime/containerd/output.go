//go:build linux

package containerd

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	client "github.com/containerd/containerd/v2/client"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// errBackground is returned when a command has ended and its background processes are
// still running.
var errBackground = errors.New("background processes are still running")

// quietTime is how long there must be no output until the output of a command counts as
// complete, if its background processes are still running.
const quietTime = time.Second

// activity tracks the output of a command.
type activity struct {
	writing  atomic.Int32
	last     atomic.Int64 // Unix nanoseconds
	discards atomic.Bool  // the caller has left, so further output is discarded
}

// watchOutput makes the streams of a command record their activity.
func watchOutput(streams *runtime.ExecIO) *activity {
	a := &activity{}
	for _, w := range []*io.Writer{&streams.Stdout, &streams.Stderr} {
		if *w != nil {
			*w = activeWriter{*w, a}
		}
	}

	return a
}

func (a *activity) isQuiet() bool {
	return a.writing.Load() == 0 && time.Since(time.Unix(0, a.last.Load())) > quietTime
}

type activeWriter struct {
	io.Writer
	*activity
}

func (w activeWriter) Write(b []byte) (int, error) {
	if w.discards.Load() {
		return len(b), nil
	}

	w.writing.Add(1)
	defer w.writing.Add(-1)
	defer func() { w.last.Store(time.Now().UnixNano()) }()

	return w.Writer.Write(b)
}

// waitForOutput waits until all output has reached the caller. With output, it does not
// wait for background processes.
func waitForOutput(ctx context.Context, p client.Process, output *activity) error {
	done := make(chan struct{})
	go func() {
		defer close(done)

		p.IO().Wait()
	}()

	var ticks <-chan time.Time
	if output != nil {
		output.last.Store(time.Now().UnixNano())

		ticker := time.NewTicker(quietTime / 4)
		defer ticker.Stop()

		ticks = ticker.C
	}

	for {
		select {
		case <-done:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		case <-ticks:
			if output.isQuiet() {
				return errBackground
			}
		}
	}
}

// waitForBackground discards the output of a command's background processes, and removes
// the command once they have ended.
func waitForBackground(ctx context.Context, p client.Process, output *activity) {
	output.discards.Store(true)

	if exited, err := p.Wait(ctx); err == nil {
		<-exited
	}

	ctx, cancel := context.WithTimeout(ctx, cleanupTimeout)
	defer cancel()

	_, _ = p.Delete(ctx) // fails if the container was removed
}
