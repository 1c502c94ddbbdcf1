// Package space monitors the disk space that the store uses. When the store uses 90 % of its quota,
// writes of specs are refused: a full store would refuse status updates, too, and deletions that write anything, such
// as their change record. A file with much unused space is defragmented by one server at a time, and never by the
// leader.
package space

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	interval = 5 * time.Second
	// defragmentPause is the minimum time between two defragmentations in the cluster. The store
	// does not answer while it is defragmented, and has to catch up afterwards.
	defragmentPause = 5 * time.Minute
	defragmentKey   = state.Root + ".defragmentation" // last defragmentation
)

// Exhausted is the code of the error for writes that are refused because the store is nearly full.
const Exhausted api.Code = http.StatusInsufficientStorage

// Monitor measures the space of this server's store.
type Monitor struct {
	Server    string // name of this server
	Store     store.Store
	Committer *state.Committer
	// StepDown makes another server the leader if this one is. It returns whether this server may
	// be unavailable for a moment.
	StepDown func(context.Context) (bool, error)
	Log      hclog.Logger

	last    atomic.Pointer[store.Space]
	full    atomic.Bool  // set by RetryAsFull, and overwritten by each Measure
	retries atomic.Int32 // number of running calls of RetryAsFull
	// A store that reaches its quota raises an alarm. Until that is disarmed, it accepts only deletions that write
	// nothing else, even if it has space again. disarmed is true if Measure has done so since the store was last full.
	disarmed atomic.Bool
}

// Last returns the last measurement, or nil before the first one.
func (m *Monitor) Last() *store.Space { return m.last.Load() }

// IsFull reports whether the store is nearly full. Then only deletions and status updates are
// accepted.
func (m *Monitor) IsFull() bool { return m.full.Load() || m.retries.Load() > 0 }

// RetryAsFull marks the store as nearly full after it has refused a write, and calls retry. While IsFull is true,
// writes omit their change record and idempotency key, so the store may now accept a deletion. IsFull stays true until
// retry returns, even if a measurement finds space. RetryAsFull does nothing if the store cannot be measured.
func (m *Monitor) RetryAsFull(ctx context.Context, retry func()) {
	manager, ok := m.Store.(store.SpaceManager)
	if !ok {
		return
	}

	// Check quotes the last measurement, so there must be one before the store counts as full.
	if !m.full.Load() {
		usage, err := manager.Space(ctx)
		if err != nil {
			return
		}

		m.last.Store(&usage)
		m.full.Store(true)
	}

	m.disarmed.Store(false) // the refusal means that the store has an alarm

	m.retries.Add(1)
	defer m.retries.Add(-1)

	retry()
}

// isNearlyFull reports whether the store uses more than 90 % of its quota. The quota limits the
// size of the file, including unused space.
func isNearlyFull(s store.Space) bool { return s.Quota > 0 && s.Size > s.Quota/10*9 }

// isFragmented reports whether the file should be defragmented: it uses a quarter of the quota and
// half of it is unused space, or it uses three quarters and a tenth of it is unused space.
func isFragmented(s store.Space) bool {
	isHalfUnused := s.Size > s.Quota/4 && s.InUse < s.Size/2
	isLargeWithUnused := s.Size > s.Quota/4*3 && s.InUse < s.Size/10*9

	return isHalfUnused || isLargeWithUnused
}

// Check returns an error for the write of a spec if the store is nearly full.
func (m *Monitor) Check(ref api.Ref) error {
	if !m.IsFull() {
		return nil
	}

	usage := m.Last()

	return state.Conflict(Exhausted, ref,
		"the store is nearly full (%s of %s): only deletions and status updates are accepted; "+
			"delete objects that you do not need, and look for their source with clusterd get events -A",
		human.Size(usage.Size), human.Size(usage.Quota))
}

// Used returns the used share of the quota in tenths, or 0 if it is unknown.
func (m *Monitor) Used() int {
	if usage := m.Last(); usage != nil && usage.Quota > 0 {
		return int(usage.Size * 10 / usage.Quota)
	}

	return 0
}

// Run measures the space until ctx ends.
func (m *Monitor) Run(ctx context.Context) {
	manager, ok := m.Store.(store.SpaceManager)
	if !ok {
		return
	}

	for ctx.Err() == nil {
		if err := m.Measure(ctx, manager); err != nil && ctx.Err() == nil {
			m.Log.Warn("measuring the space of the store failed", "error", err)
		}

		_ = wait.SleepUntilTick(ctx, interval) // the loop checks the context
	}
}

// Measure measures the space once, and defragments the store if necessary.
func (m *Monitor) Measure(ctx context.Context, manager store.SpaceManager) error {
	usage, err := manager.Space(ctx)
	if err != nil {
		return err
	}

	m.record(usage)

	if !isNearlyFull(usage) && !m.disarmed.Load() {
		if err := manager.DisarmAlarms(ctx); err != nil {
			return err
		}

		m.disarmed.Store(true)
	}

	if !isFragmented(usage) {
		return nil
	}

	acquired, err := m.acquireDefragmentation(ctx)
	if err != nil || !acquired {
		return err
	}

	m.Log.Info("defragmenting the store", "size", usage.Size, "in_use", usage.InUse)

	if err := manager.Defragment(ctx); err != nil {
		return err
	}

	return manager.DisarmAlarms(ctx)
}

// record keeps a measurement, and logs when the store becomes nearly full or has space again.
func (m *Monitor) record(usage store.Space) {
	m.last.Store(&usage)

	isFull := isNearlyFull(usage)
	wasFull := m.full.Swap(isFull)

	switch {
	case isFull && !wasFull:
		m.disarmed.Store(false)
		m.Log.Error("store nearly full; accepting only deletions and status updates",
			"size", usage.Size, "in_use", usage.InUse, "quota", usage.Quota)
	case !isFull && wasFull:
		m.Log.Info("store has free space again", "size", usage.Size, "in_use", usage.InUse, "quota", usage.Quota)
	}
}

// defragmentation records the last defragmentation.
type defragmentation struct {
	Server string    `json:"server"`
	At     time.Time `json:"at"`
}

// acquireDefragmentation returns whether this server may defragment its store now. If so, it records
// that for the other servers, which then wait for defragmentPause.
func (m *Monitor) acquireDefragmentation(ctx context.Context) (acquired bool, err error) {
	// StepDown comes first, so that a server which may not pause does not use up the turn of the others.
	mayPause, err := m.StepDown(ctx)
	if err != nil || !mayPause {
		return false, err
	}

	by := state.SystemCaller("store")

	_, err = m.Committer.Commit(ctx, by, func(t *state.Txn) error {
		// The function runs again after a conflict, in which another server may have won.
		acquired = false

		if o := t.Read(defragmentKey); o != nil {
			var last defragmentation
			if err := json.Unmarshal(o.Value, &last); err != nil {
				return fmt.Errorf("decode %s: %w", defragmentKey, err)
			}

			if clock.Since(last.At, t.Now) < defragmentPause {
				return nil
			}
		}

		t.Set(defragmentKey, state.Marshal(defragmentation{Server: m.Server, At: t.Now}))
		acquired = true

		return nil
	})
	if errors.Is(err, store.ErrFull) {
		return true, nil // a full store must be defragmented before it accepts the record
	}

	return acquired, err
}
