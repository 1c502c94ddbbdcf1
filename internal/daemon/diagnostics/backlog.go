package diagnostics

import (
	"fmt"
	"io"
	"sync"
	"time"
)

const (
	maxPending = 4 << 20               // bytes of lines that may wait for one destination
	outputWait = 10 * time.Millisecond // for which a line waits for standard error
)

// backlog has the lines that wait for a destination. Callers must synchronize its use.
type backlog struct {
	pending []byte
	dropped int // writes for which pending had no room
}

func (b *backlog) add(lines []byte) {
	if len(b.pending)+len(lines) > maxPending {
		b.dropped++
		return
	}

	b.pending = append(b.pending, lines...)
}

// take removes and returns all lines. If some were dropped, a last line reports that, with the destination's name.
func (b *backlog) take(destination string) []byte {
	lines := b.pending
	if b.dropped > 0 {
		lines = fmt.Appendf(lines, "clusterd: %d lines were lost: %s is too slow\n", b.dropped, destination)
	}

	*b = backlog{}

	return lines
}

// output writes to standard error, which blocks if its reader stalls, such as journald.
type output struct {
	out io.Writer

	mu      sync.Mutex
	backlog backlog
	drained chan struct{} // closed when all lines are written; nil while the output is idle
}

// write passes lines on. Unless earlier lines are still waiting, it waits for up to outputWait, so that a process
// that crashes has written its last line.
func (o *output) write(lines []byte) {
	o.mu.Lock()
	o.backlog.add(lines)

	isIdle := o.drained == nil
	if isIdle {
		o.drained = make(chan struct{})
		go o.drain()
	}

	o.mu.Unlock()

	if isIdle {
		o.flush(outputWait)
	}
}

// drain writes until the backlog is empty.
func (o *output) drain() {
	for lines := o.takeLines(); len(lines) > 0; lines = o.takeLines() {
		_, _ = o.out.Write(lines) // the log file has the lines, too
	}
}

// takeLines returns the backlog. If that is empty, the output becomes idle.
func (o *output) takeLines() []byte {
	o.mu.Lock()
	defer o.mu.Unlock()

	lines := o.backlog.take("standard error")
	if len(lines) == 0 {
		close(o.drained)
		o.drained = nil
	}

	return lines
}

// flush waits until all lines are written, or for the timeout.
func (o *output) flush(timeout time.Duration) {
	o.mu.Lock()
	drained := o.drained
	o.mu.Unlock()

	if drained == nil {
		return
	}

	select {
	case <-drained:
	case <-time.After(timeout):
	}
}
