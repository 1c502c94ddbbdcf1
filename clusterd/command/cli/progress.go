package cli

import (
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
)

// progressDelay is how long a command waits before it prints what it waits for.
// Most waits end earlier and print nothing.
const progressDelay = 2 * time.Second

// LeadingServer names the server that acts on requests of users.
const LeadingServer = "the leading server"

// progress prints what a command waits for: each reason once, and only if the wait
// lasts longer than progressDelay.
type progress struct {
	out io.Writer

	mu      sync.Mutex
	reason  string      // empty if the command does not wait
	printed string      // the last line
	timer   *time.Timer // prints the reason; nil if none is due
}

// setReason sets what the command waits for; empty ends the wait. The delay counts
// from the first reason, so a reason that changes often is still printed.
func (p *progress) setReason(reason string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if reason == p.reason {
		return
	}

	p.reason = reason
	switch {
	case reason == "" && p.timer != nil:
		p.timer.Stop()
		p.timer = nil
	case reason != "" && p.timer == nil:
		p.timer = time.AfterFunc(progressDelay, p.printReason)
	}
}

func (p *progress) printReason() {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.timer = nil
	if p.reason != "" {
		p.printLocked("waiting for " + p.reason)
	}
}

// printNow prints a line without delay, unless it is the same as the last one.
func (p *progress) printNow(line string) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.printLocked(line)
}

func (p *progress) printLocked(line string) {
	if line != p.printed {
		p.printed = line
		fmt.Fprintln(output.EscapeControls(p.out), line)
	}
}
