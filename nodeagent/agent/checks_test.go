package agent

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/devices"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/plugins"
)

// The first result of a check counts immediately, later changes only after several equal
// results. A check that hangs has failed.
func TestChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		var broken, hangs atomic.Bool
		var changes atomic.Int64
		broken.Store(true)
		c := newChecks([]Check{{
			Reason: api.ReasonRuntimeUnavailable,
			Run: func(ctx context.Context) error {
				if hangs.Load() {
					<-ctx.Done()
					return ctx.Err()
				}

				if broken.Load() {
					return errors.New("containerd does not answer")
				}

				return nil
			},
		}}, func() { changes.Add(1) }, hclog.NewNullLogger())
		go c.run(ctx)
		expect := func(when string, after time.Duration, problems int, writes int64) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()

			if got := c.problems(); len(got) != problems || changes.Load() != writes {
				t.Errorf(
					"%s: problems %v after %d changes, want %d after %d",
					when,
					got,
					changes.Load(),
					problems,
					writes,
				)
			}
		}
		expect("it starts with a problem", 0, 1, 1)
		broken.Store(false)
		expect("it has passed once", checkInterval, 1, 1)
		expect("it has passed three times", 2*checkRetry, 0, 2)
		broken.Store(true)
		expect("it has failed once", checkInterval, 0, 2)
		broken.Store(false)
		expect("that was an exception", time.Hour, 0, 2)
		hangs.Store(true)
		expect("it hangs", time.Minute, 1, 3)
		cancel()
		synctest.Wait()
	})
}

// A check that the kernel blocks forever is a problem and runs only once.
func TestCheckThatNeverEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := make(chan struct{})
		var runs atomic.Int64
		c := newChecks([]Check{{
			Reason: api.ReasonDiskUnwritable,
			Run: func(context.Context) error {
				runs.Add(1)
				<-disk

				return nil
			},
		}}, func() {}, hclog.NewNullLogger())
		ctx, cancel := context.WithCancel(t.Context())
		go c.run(ctx)
		time.Sleep(time.Hour)

		if got := c.problems(); len(got) != 1 || runs.Load() != 1 {
			t.Errorf("problems %v after %d runs, want one of each", got, runs.Load())
		}

		close(disk)
		time.Sleep(time.Minute)

		if got := c.problems(); len(got) != 0 {
			t.Errorf("the disk works again, and the problems are %v, want none", got)
		}

		cancel()
		synctest.Wait()
	})
}

// The first status of a node waits for an awaited check, and has its problem.
func TestFirstStatusWaitsForAwaitedChecks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written api.Node

		server := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			_ = json.NewDecoder(r.Body).Decode(&written)
			fmt.Fprint(w, `{}`)
		})

		failAfter := func(delay time.Duration) func(context.Context) error {
			return func(ctx context.Context) error { return cmp.Or(wait.Sleep(ctx, delay), errors.New("broken")) }
		}

		a := &Agent{peers: &peerProbe{}, drivers: &plugins.Manager{}, devices: &devices.Allocator{}}
		a.cfg.Name = "w1"
		a.cfg.Client = client.InProcess(server)
		a.cfg.Stream = &stream.Stream{}
		a.checks = newChecks([]Check{
			{Reason: api.ReasonRuntimeIncompatible, Run: failAfter(time.Second), IsAwaited: true},
			{Reason: api.ReasonDiskFull, Run: failAfter(2 * time.Second)},
		}, func() {}, hclog.NewNullLogger())

		go a.checks.run(t.Context())

		a.writeStatus(t.Context())

		if got := written.Status.Problems; len(got) != 1 || got[0].Reason != api.ReasonRuntimeIncompatible {
			t.Errorf("got the problems %v, want only that of the awaited check", got)
		}
	})
}

// An operator who has removed one cause sees the next. Other numbers are not written.
func TestMessageFollowsTheCause(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var result atomic.Value

		result.Store("sandbox 3b83e has no network")

		c := newChecks([]Check{{
			Reason: api.ReasonRuntimeIncompatible,
			Run:    func(context.Context) error { return errors.New(result.Load().(string)) },
		}}, func() {}, hclog.NewNullLogger())

		go c.run(t.Context())

		synctest.Wait()

		for _, step := range []struct{ result, want string }{
			{result: "sandbox f0a19 has no network", want: "sandbox 3b83e has no network"},
			{result: "a kubelet runs", want: "a kubelet runs"},
		} {
			result.Store(step.result)
			time.Sleep(time.Minute)

			if got, _ := c.message(api.ReasonRuntimeIncompatible); got != step.want {
				t.Errorf("after %q: got %q, want %q", step.result, got, step.want)
			}
		}
	})
}

// hangingRuntime does not answer.
type hangingRuntime struct{ runtime.Runtime }

func (hangingRuntime) Info(ctx context.Context) (runtime.Info, error) {
	<-ctx.Done()
	return runtime.Info{}, ctx.Err()
}

func TestCommandDoesNotWaitForRuntimeThatIsDown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &Agent{checks: newChecks(nil, func() {}, hclog.NewNullLogger())}
		a.cfg.Runtime = hangingRuntime{}

		if err := a.checkRuntimeAnswers(t.Context()); err != nil {
			t.Errorf("a runtime that is only slow: got %v, want no error", err)
		}

		a.checks.report(api.ReasonRuntimeUnavailable, errors.New("restart it"))

		if err := a.checkRuntimeAnswers(t.Context()); err == nil || !strings.Contains(err.Error(), "restart it") {
			t.Errorf("got %v, want the problem of the node", err)
		}
	})
}

// Neither a hanging nor an inconclusive run starts or ends the problem of a check that needs evidence.
func TestCheckThatNeedsEvidence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var (
			result  atomic.Pointer[error] // nil: the check hangs
			changes atomic.Int64
		)

		c := newChecks([]Check{{
			Reason:         api.ReasonFirewallBlocking,
			NeedsEvidence:  true,
			UpdatesMessage: true,
			Run: func(context.Context) error {
				for result.Load() == nil && t.Context().Err() == nil {
					time.Sleep(time.Second)
				}

				return api.Deref(result.Load())
			},
		}}, func() { changes.Add(1) }, hclog.NewNullLogger())

		go c.run(t.Context())

		for _, step := range []struct {
			name        string
			result      *error
			want        string
			wantChanges int64
		}{
			{name: "it hangs at the start"},
			{name: "it is inconclusive", result: &ErrInconclusive},
			{name: "it fails", result: new(errors.New("ufw")), want: "ufw", wantChanges: 1},
			{name: "it is inconclusive again", result: &ErrInconclusive, want: "ufw", wantChanges: 1},
			{name: "it hangs again", want: "ufw", wantChanges: 1},
			{name: "the cause changes", result: new(errors.New("firewalld")), want: "firewalld", wantChanges: 2},
			{name: "it passes", result: new(error), wantChanges: 3},
		} {
			result.Store(step.result)
			time.Sleep(5 * time.Minute)

			got := ""
			for _, problem := range c.problems() {
				got += problem.Message
			}

			if got != step.want || changes.Load() != step.wantChanges {
				t.Errorf("%s: got %q after %d changes, want %q after %d",
					step.name, got, changes.Load(), step.want, step.wantChanges)
			}
		}
	})
}
