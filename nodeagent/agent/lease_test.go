package agent

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/lease"
)

// The lease is requested only while a pod needs it: immediately when the first one arrives,
// then before it expires. After a gap it has a new term.
func TestLeaseIsRenewedWhileNeeded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const length = 20 * time.Second
		begin := time.Now()
		var requests, woken atomic.Int64
		k := newLeaseKeeper(Lease{
			Clock: func() time.Duration { return time.Since(begin) },
		}, func(context.Context) (time.Duration, error) {
			requests.Add(1)
			return length, nil
		}, func() { woken.Add(1) }, hclog.NewNullLogger())
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go k.run(ctx)
		known := int64(0)

		pass := func(d time.Duration) (term int64, left time.Duration, n int64) {
			time.Sleep(d)
			synctest.Wait()
			term, left = k.Current()
			all := requests.Load()
			n = all - known
			known = all

			return term, left, n
		}
		if term, left, n := pass(time.Hour); term != 0 || left != 0 || n != 0 {
			t.Errorf("no pod needs it: %d requests, %s left in term %d, want none", n, left, term)
		}

		k.Need(true)

		first, left, n := pass(0)
		if first == 0 || left != length || n != 1 || woken.Load() == 0 {
			t.Errorf(
				"first pod: %d requests, %s left in term %d, pods woken %d times, want one request and a full lease",
				n,
				left,
				first,
				woken.Load(),
			)
		}

		if term, left, n := pass(time.Minute); term != first || left < length*4/5-time.Second || n != 15 {
			t.Errorf("within a minute: %d requests, %s left in term %d after %d, want 15 in the same term",
				n, left, term, first)
		}

		k.Need(false)

		if _, left, n := pass(time.Minute); left != 0 || n > 1 {
			t.Errorf("no longer needed: %d requests, %s left, want at most one, and no lease", n, left)
		}

		k.Need(true)

		if term, left, n := pass(0); term == first || left != length || n != 1 {
			t.Errorf("after a gap: %d requests, %s left in term %d after %d, want one in a new term",
				n, left, term, first)
		}
	})
}

// The leader counts from its grant, which may precede the answer by any time.
func TestLeaseStartsAtTheRequest(t *testing.T) {
	now := time.Hour
	answerLate := func(context.Context) (time.Duration, error) {
		now += 2 * time.Second
		return 20 * time.Second, nil
	}

	k := newLeaseKeeper(Lease{Clock: func() time.Duration { return now }}, answerLate, func() {}, hclog.NewNullLogger())
	_, err := k.renewOnce(t.Context())

	if _, left := k.Current(); err != nil || left != 18*time.Second {
		t.Errorf("got %s left (%v), want 18s", left, err)
	}
}

// The clock starts again at a reboot, so the old lease would last as long as the machine had been up.
func TestLeaseEndsAtAReboot(t *testing.T) {
	for boot, want := range map[string]time.Duration{lease.BootID(): time.Hour, "an earlier boot": 0} {
		cfg := Lease{Path: filepath.Join(t.TempDir(), "lease"), Clock: func() time.Duration { return 0 }}

		content := fmt.Appendf(nil, `{"boot":%q,"term":1,"until":%d}`, boot, time.Hour)
		if err := os.WriteFile(cfg.Path, content, 0o600); err != nil {
			t.Fatal(err)
		}

		if _, left := newLeaseKeeper(cfg, nil, nil, hclog.NewNullLogger()).Current(); left != want {
			t.Errorf("lease of %q: got %s left, want %s", boot, left, want)
		}
	}
}
