//go:build linux

package process

import (
	"context"
	"errors"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// maxAnswerTimeouts is how many times answerTimeout the agent waits for an edge that still serves.
const maxAnswerTimeouts = 4

// errOnlyServing means that an edge has not answered the agent, but still writes to its clients.
var errOnlyServing = errors.New("the edge serves requests, but does not answer the agent")

// awaitFailure returns why the agent gives up a call that began now, or an error of ctx.
//
// An overloaded edge answers late, and so does one that hangs. Only the first keeps writing to its sockets. The kernel
// counts those bytes, so this needs no answer of the process, and an endless loop does not pass for work.
func awaitFailure(ctx context.Context, timeout time.Duration, countWritten func() uint64) error {
	var before uint64

	for half := range 2 * maxAnswerTimeouts {
		limited, cancel := stall.WithTimeout(ctx, timeout/2)
		<-limited.Done()
		cancel()

		if ctx.Err() != nil {
			return ctx.Err()
		}

		// The first half proves nothing, because the process may have stopped during it.
		written := countWritten()
		if half > 0 && written <= before {
			return context.DeadlineExceeded
		}

		before = written
	}

	return errOnlyServing
}

// countWritten returns the bytes that the process has written, or 0 if that is unknown.
func (p *instance) countWritten() uint64 {
	proc, err := procfs.NewProc(p.PID)
	if err != nil {
		return 0
	}

	counters, _ := proc.IO() // zero after an error

	return counters.WChar
}
