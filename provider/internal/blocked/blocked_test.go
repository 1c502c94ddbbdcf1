package blocked

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestRetry checks when a wait ends, in virtual time.
func TestRetry(t *testing.T) {
	const never = 24 * time.Hour

	rollout := func(d time.Duration) func(*Waiter, context.CancelFunc) {
		return func(w *Waiter, _ context.CancelFunc) {
			defer w.BeginWork()()

			time.Sleep(d)
		}
	}

	for name, test := range map[string]struct {
		timeout  time.Duration
		beside   func(*Waiter, context.CancelFunc)
		resolved time.Duration // when the cluster accepts the request
		want     time.Duration // when Retry returns, apart from its last delay
	}{
		"resolved":            {timeout: time.Minute, resolved: 40 * time.Second, want: 40 * time.Second},
		"a mistake":           {timeout: time.Minute, resolved: never, want: time.Minute},
		"no wait":             {beside: rollout(time.Minute), resolved: never},
		"after a rollout":     {time.Minute, rollout(9 * time.Minute), 570 * time.Second, 570 * time.Second},
		"beside a rollout":    {time.Minute, rollout(9 * time.Minute), never, 10 * time.Minute},
		"beside endless work": {time.Minute, rollout(time.Hour), never, 30 * time.Minute},
		"after another write": {time.Minute, func(w *Waiter, _ context.CancelFunc) {
			time.Sleep(50 * time.Second)
			_ = w.Retry(t.Context(), never, func() error { return nil })
		}, never, 110 * time.Second},
		"beside another mistake": {time.Minute, func(w *Waiter, _ context.CancelFunc) {
			_ = w.Retry(context.Background(), 50*time.Second, reject)
		}, never, time.Minute},
		"interrupted": {time.Minute, func(_ *Waiter, cancel context.CancelFunc) {
			time.Sleep(5 * time.Second)
			cancel()
		}, never, 5 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()

				w := &Waiter{Timeout: test.timeout}
				if test.beside != nil {
					go test.beside(w, cancel)
				}

				synctest.Wait()

				began := time.Now()
				err := w.Retry(ctx, 30*time.Minute, func() error {
					if time.Since(began) >= test.resolved {
						return nil
					}

					return reject()
				})

				if got := time.Since(began); got < test.want || got > test.want+3*time.Second {
					t.Errorf("the wait took %s, want %s", got, test.want)
				}

				if _, isBlocked := errors.AsType[*Error](err); isBlocked != (test.resolved == never) {
					t.Errorf("got the error %v, want a rejection only if it is never resolved", err)
				}

				time.Sleep(never) // until beside has returned
			})
		})
	}
}

// TestMistakeCostsOneTimeout checks requests that Terraform starts one after the other.
func TestMistakeCostsOneTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &Waiter{Timeout: time.Minute}

		for _, when := range []string{"at first", "after progress"} {
			began := time.Now()

			for range 20 {
				_ = w.Retry(t.Context(), time.Hour, reject)
			}

			if got := time.Since(began).Truncate(time.Minute); got != time.Minute {
				t.Errorf("%s, 20 rejections took %s, want 1m", when, got)
			}

			w.BeginWork()()
		}
	})
}

func TestSettingOfAWrittenObjectIsNotAwaited(t *testing.T) {
	volume := api.Volumes.Ref("shop", "data")

	// The quota of a namespace also becomes free when other objects change.
	waits := map[api.BlockerReason]time.Duration{api.BlockedWriters: 0, api.BlockedQuota: time.Minute}

	for reason, want := range waits {
		synctest.Test(t, func(t *testing.T) {
			w := &Waiter{Timeout: time.Minute}
			w.MarkWritten(volume)

			began := time.Now()
			err := w.Retry(t.Context(), time.Hour, func() error {
				return api.Errorf(api.Conflict, "refused").BlockedBy(reason, volume)
			})

			if got := time.Since(began).Truncate(10 * time.Second); err == nil || got != want {
				t.Errorf("%s: got %v after %s, want the rejection after %s", reason, err, got, want)
			}
		})
	}
}

func reject() error {
	return api.Errorf(api.Conflict, "exceeds the quota").BlockedBy(api.BlockedQuota, api.Namespaces.Ref("", "shop"))
}

func TestOtherErrorsAreNotRepeated(t *testing.T) {
	w := &Waiter{Timeout: time.Minute}
	calls := 0

	err := w.Retry(t.Context(), time.Minute, func() error {
		calls++
		return api.Errorf(api.Conflict, "already exists")
	})
	if calls != 1 || !api.Is(err, api.Conflict) {
		t.Errorf("got %d calls and the error %v, want one call and its error", calls, err)
	}
}
