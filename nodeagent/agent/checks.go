package agent

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

// Check looks for one problem that keeps the node from starting or serving pods. While it
// finds the problem, the node is not_ready for that reason: it gets no new pods, but
// keeps its own.
type Check struct {
	Reason   api.Reason
	Interval time.Duration // 0: checkInterval
	// Run returns the problem with its solution as text for people, or nil. It should
	// return when ctx ends. A run that takes longer than checkTimeout counts as a
	// problem.
	Run func(ctx context.Context) error
	// NeedsEvidence makes a run that takes too long count as ErrInconclusive instead.
	NeedsEvidence bool
	// TimeoutMessage describes the problem if a run takes too long. Empty: a general text.
	TimeoutMessage string
	// UpdatesMessage reports each new message of the problem. Otherwise one that differs only in
	// numbers or IDs is ignored, so that these do not cause a write for every run.
	UpdatesMessage bool
	// IsAwaited makes the agent wait for the first result before it reports to the servers. So a node that
	// starts with the problem is never ready. Its pods and its run lease do not wait.
	IsAwaited bool
}

// ErrInconclusive is the result of a check that cannot tell whether there is a problem. It changes nothing.
var ErrInconclusive = errors.New("the check is inconclusive")

const (
	checkInterval = 15 * time.Second
	// A result that differs from the reported state is checked again after checkRetry. It
	// is reported after checkConfirm equal results in a row.
	checkRetry   = 2 * time.Second
	checkConfirm = 3
	checkTimeout = 10 * time.Second
)

// checks runs all checks and stores their results.
type checks struct {
	all     []Check
	changed func() // called after every change of problems
	log     hclog.Logger
	awaited sync.WaitGroup // counts the awaited checks without a first result

	mu    sync.Mutex
	found map[api.Reason]string // messages by reason
}

func newChecks(all []Check, changed func(), log hclog.Logger) *checks {
	c := &checks{all: all, changed: changed, log: log, found: map[api.Reason]string{}}

	for _, check := range all {
		if check.IsAwaited {
			c.awaited.Add(1)
		}
	}

	return c
}

// waitForFirstResults returns when each awaited check has a result, or run has ended.
func (c *checks) waitForFirstResults() { c.awaited.Wait() }

// problems returns the current problems, sorted by reason.
func (c *checks) problems() (out []api.NodeProblem) {
	c.mu.Lock()
	defer c.mu.Unlock()

	for reason, message := range c.found {
		out = append(out, api.NodeProblem{Reason: reason, Message: message})
	}

	slices.SortFunc(out, func(a, b api.NodeProblem) int { return cmp.Compare(a.Reason, b.Reason) })

	return out
}

// message returns the reported message of a problem.
func (c *checks) message(reason api.Reason) (message string, isFound bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	message, isFound = c.found[reason]

	return message, isFound
}

func (c *checks) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	for _, check := range c.all {
		wg.Go(func() { c.repeat(ctx, check) })
	}
}

// repeat runs one check until ctx ends. The first result is reported at once, because a
// node that starts with a problem must not become ready.
func (c *checks) repeat(ctx context.Context, check Check) {
	run := checkRun{check: check}
	failed := false             // the reported state
	differs := checkConfirm - 1 // results in a row that differ from it; preset so that a first failure is enough

	endWait := func() {}
	if check.IsAwaited {
		endWait = sync.OnceFunc(c.awaited.Done)
	}

	defer endWait()

	for {
		err := run.result(ctx)
		if ctx.Err() != nil {
			return
		}

		delay := cmp.Or(check.Interval, checkInterval)

		switch {
		case errors.Is(err, ErrInconclusive):
			// A change waits for its confirmation, so the short interval stays.
			if differs > 0 {
				delay = checkRetry
			}
		case (err != nil) == failed:
			differs = 0

			if failed && (check.UpdatesMessage || c.hasOtherCause(check.Reason, err)) {
				c.report(check.Reason, err)
			}
		case differs+1 < checkConfirm:
			differs++
			delay = checkRetry
		default:
			failed = !failed
			differs = 0
			c.report(check.Reason, err)
		}

		endWait()

		if wait.Sleep(ctx, delay) != nil {
			return
		}
	}
}

// numbers matches the words of a message that may differ in each run: sizes, ports and IDs.
var numbers = regexp.MustCompile(`\w*\d\w*`)

// hasOtherCause reports whether an error differs from the reported message in more than numbers.
func (c *checks) hasOtherCause(reason api.Reason, err error) bool {
	reported, _ := c.message(reason)
	return numbers.ReplaceAllString(reported, "") != numbers.ReplaceAllString(err.Error(), "")
}

// checkRun runs one check, but never twice at once. The kernel may block a check of a
// disk that hangs, even after its context has ended.
type checkRun struct {
	check Check
	ended chan error // receives the result; nil: the check is not running
}

// result runs the check, or continues to wait for it, for at most checkTimeout.
func (r *checkRun) result(ctx context.Context) error {
	// This timeout hardly counts time in which the agent itself is stalled, which says nothing about what is checked.
	ctx, cancel := stall.WithTimeout(ctx, checkTimeout)
	defer cancel()

	if r.ended == nil {
		ended := make(chan error, 1)
		r.ended = ended

		go func() {
			err := r.check.Run(ctx)
			if err != nil && ctx.Err() != nil {
				err = r.check.explainTimeout()
			}

			ended <- err
		}()
	}

	select {
	case err := <-r.ended:
		r.ended = nil
		return err
	case <-ctx.Done():
		return r.check.explainTimeout()
	}
}

// explainTimeout returns the result of a run that takes too long.
func (c Check) explainTimeout() error {
	switch {
	case c.NeedsEvidence:
		return ErrInconclusive
	case c.TimeoutMessage != "":
		return errors.New(c.TimeoutMessage)
	}

	return fmt.Errorf("the check for %s did not end within %s: a disk or service of the node may hang",
		c.Reason, checkTimeout)
}

// report stores the result of a check.
func (c *checks) report(reason api.Reason, err error) {
	c.mu.Lock()
	before := c.found[reason]

	if err != nil {
		c.found[reason] = err.Error()
	} else {
		delete(c.found, reason)
	}

	hasChanged := c.found[reason] != before
	c.mu.Unlock()

	if !hasChanged {
		return
	}

	if err != nil {
		c.log.Warn("node has a problem", "reason", reason, "error", err)
	} else {
		c.log.Info("problem of the node solved", "reason", reason)
	}

	c.changed()
}
