//go:build linux

package nft

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/networktest"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	testkit.Main(m)
}

func TestWatchReportsAtStartAndDuringConstantChanges(t *testing.T) {
	var ours, theirs *Table
	var oursErr, theirsErr error
	networktest.New(t, 1)[0].Do(func() {
		ours, oursErr = Open(IPv4.Table, "ours")
		theirs, theirsErr = Open(IPv4.Table, "theirs")
	})

	if err := errors.Join(oursErr, theirsErr); err != nil {
		t.Fatal(err)
	}

	defer ours.Close()
	defer theirs.Close()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	keepChanging := func() {
		for ; ctx.Err() == nil; time.Sleep(eventDelay / 10) {
			if err := theirs.Delete(); err != nil {
				t.Error(err)
				return
			}
		}
	}

	const want = 5
	calls := 0
	err := ours.Watch(ctx, func() {
		calls++

		switch calls {
		case 1:
			wg.Go(keepChanging)
		case want:
			cancel()
		}
	})
	if calls != want {
		t.Errorf("got %d calls (%v), want %d", calls, err, want)
	}
}
