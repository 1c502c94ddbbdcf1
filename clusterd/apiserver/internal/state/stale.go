package state

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// How long LatestOrLast waits for the store.
const (
	firstPatience = 5 * time.Second        // longer than an election
	laterPatience = 250 * time.Millisecond // after a timeout, until the store answers again
	staleRetry    = 100 * time.Millisecond
)

// LatestOrLast is like Latest, but returns the last known state if the store does not answer. isStale
// is then true.
func (c *Cache) LatestOrLast(ctx context.Context) (snap *Snapshot, isStale bool, err error) {
	patience := firstPatience
	if c.isCutOff.Load() {
		patience = laterPatience
	}

	attempts, cancel := context.WithTimeout(ctx, patience)
	defer cancel()

	for attempts.Err() == nil {
		if snap, err := c.Latest(attempts); err == nil {
			return snap, false, nil
		}

		_ = wait.Sleep(attempts, staleRetry) // the loop checks the context
	}

	if ctx.Err() != nil {
		return nil, false, ctx.Err()
	}

	snap = c.Current()
	if snap == nil {
		return nil, false, ErrStoreTimeout
	}

	c.isCutOff.Store(true)

	return snap, true, nil
}

// Age returns how long ago the store last confirmed or changed the state of the cache.
func (c *Cache) Age() time.Duration { return max(0, time.Since(time.Unix(0, c.confirmedAt.Load()))) }

// confirm records that the cache is in contact with the store.
func (c *Cache) confirm() {
	c.confirmedAt.Store(time.Now().UnixNano())
	c.isCutOff.Store(false)
}

// LoadLastKnown fills a cache that does not run with the entries of a store that has no majority. They
// count as old as their last write.
func (c *Cache) LoadLastKnown(local store.Page) {
	building := NewSnapshot(local.Revision)

	var lastWrite time.Time

	for _, o := range c.decodeAll(local.Entries) {
		if o == nil { // the entry is unreadable
			continue
		}

		building.put(o)

		if o.Meta.WrittenAt.After(lastWrite) {
			lastWrite = o.Meta.WrittenAt
		}
	}

	c.current.Store(building.freeze())
	c.confirmedAt.Store(lastWrite.UnixNano())
	c.isCutOff.Store(true)
}

// CheckValue returns an error if the entry of an object has bytes that no server has written. The store
// has no checksums, and the cache would take such an object for deleted.
func CheckValue(e store.Entry) error {
	plural, _, _ := strings.Cut(strings.TrimPrefix(e.Key, Root), "/")
	if Kinds[plural] != nil && !json.Valid(e.Value) {
		return fmt.Errorf("the value of %q is unreadable", e.Key)
	}

	return nil
}
