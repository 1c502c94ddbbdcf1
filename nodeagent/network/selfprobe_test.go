//go:build linux

package network

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

func TestOnlyEvidenceMakesTrafficBlocked(t *testing.T) {
	type exchange = func(context.Context) error

	after := func(d time.Duration) exchange {
		return func(ctx context.Context) error { return wait.Sleep(ctx, d) }
	}
	fail := func(err error) exchange { return func(context.Context) error { return err } }

	// stalled succeeds too late, like a call in the kernel that no context interrupts.
	stalled := func(context.Context) error {
		time.Sleep(10 * time.Second)
		return nil
	}

	lost := 0
	lossy := func(context.Context) error {
		if lost++; lost < selfProbeAttempts {
			return unix.ETIMEDOUT
		}

		return nil
	}

	for name, test := range map[string]struct {
		send, control                 exchange
		wantBlocked, wantInconclusive bool
	}{
		"passes":          {send: after(0)},
		"passes late":     {send: stalled},
		"loses a few":     {send: lossy, control: after(0)},
		"dropped":         {send: after(time.Hour), control: after(0), wantBlocked: true},
		"rejected":        {send: fail(unix.EHOSTUNREACH), control: after(0), wantBlocked: true},
		"slow machine":    {send: after(2 * time.Second), control: after(time.Second / 2), wantInconclusive: true},
		"stalled control": {send: after(time.Hour), control: stalled, wantInconclusive: true},
		"no resolver":     {send: fail(unix.ECONNREFUSED), control: fail(unix.ECONNREFUSED), wantInconclusive: true},
		"out of files":    {send: fail(unix.EMFILE), control: after(0), wantInconclusive: true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				isBlocked, err := selfProbe{send: test.send, control: test.control}.run(t.Context())
				if isBlocked != test.wantBlocked || (err != nil) != test.wantInconclusive {
					t.Errorf("got blocked: %t and the error %v, want blocked: %t and an error: %t",
						isBlocked, err, test.wantBlocked, test.wantInconclusive)
				}
			})
		})
	}
}
