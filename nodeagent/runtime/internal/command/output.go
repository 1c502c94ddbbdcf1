//go:build linux

package command

import (
	"context"
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// ErrBackground is returned when a command has ended and its background processes are
// still running.
var ErrBackground = errors.New("background processes are still running")

// QuietTime is how long there must be no output until the output of a command counts as
// complete, if its background processes are still running.
const QuietTime = time.Second

// Activity tracks the output of a command.
type Activity struct {
	writing  atomic.Int32
	last     atomic.Int64 // Unix nanoseconds
	discards atomic.Bool  // the caller has left, so further output is discarded
}

// WatchOutput makes the streams of a command record their activity.
func WatchOutput(streams *runtime.ExecIO) *Activity {
	a := &Activity{}
	for _, w := range []*io.Writer{&streams.Stdout, &streams.Stderr} {
		if *w != nil {
			*w = activeWriter{*w, a}
		}
	}

	return a
}

func (a *Activity) isQuiet() bool {
	// A write that is blocked by a slow caller is no silence: more output may wait behind it.
	return a.writing.Load() == 0 && time.Since(time.Unix(0, a.last.Load())) > QuietTime
}

type activeWriter struct {
	io.Writer
	*Activity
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

// Discard discards all further output. Call it before Exec returns while output may still come.
func (a *Activity) Discard() { a.discards.Store(true) }

// WaitForOutput waits until done is closed, which means that all output has reached the caller. Background processes
// can keep the streams open. So if output is not nil, it returns ErrBackground after QuietTime without a write.
func WaitForOutput(ctx context.Context, done <-chan struct{}, output *Activity) error {
	var ticks <-chan time.Time
	if output != nil {
		// QuietTime counts from now, because the last output of a command that was silent may still be on its way.
		output.last.Store(time.Now().UnixNano())

		ticker := time.NewTicker(QuietTime / 4)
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
				return ErrBackground
			}
		}
	}
}
