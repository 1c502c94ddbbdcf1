package admission

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A plan of an app or job stores the digests that it resolved. The next write of the object uses
// them, so an apply deploys the images that the plan showed.

const (
	// PlannedDigestsPrefix is the prefix of the keys of planned digests, by kind, namespace and
	// name of the object.
	PlannedDigestsPrefix = state.Root + ".planned/"
	// PlannedDigestsTTL is how long planned digests are valid.
	PlannedDigestsTTL = 24 * time.Hour
	// maxPlannedDigests limits the number of plans that are stored.
	maxPlannedDigests = 5000
)

// PlannedDigests contains the digests that a plan resolved.
type PlannedDigests struct {
	At     time.Time         `json:"at"`
	Images map[string]string `json:"images"` // digests by image reference
}

func plannedDigestsKey(ref api.Ref) string {
	return PlannedDigestsPrefix + strings.ToLower(ref.Kind) + "/" + ref.Namespace + "/" + ref.Name
}

// StorePlannedDigests stores the digests that a plan of ref resolved.
func (c *Controller) StorePlannedDigests(ctx context.Context, by state.Caller, ref api.Ref, p PlannedDigests) error {
	if len(p.Images) == 0 {
		return nil
	}

	_, err := c.Commit(ctx, by, func(t *Txn) error {
		key := plannedDigestsKey(ref)
		value := state.Marshal(p)

		if o := t.Read(key); o != nil && state.SameJSON(o.Value, value) {
			return nil
		}

		t.Set(key, value)
		deleteExpiredPlannedDigests(t)

		return nil
	})

	return err
}

// takePlannedDigests returns the digests of the last plan of ref, and deletes them from the
// store. They are empty if there was no plan or it has expired.
func takePlannedDigests(t *Txn, ref api.Ref) (p PlannedDigests, err error) {
	key := plannedDigestsKey(ref)

	o := t.Read(key)
	if o == nil {
		return p, nil
	}

	if err := json.Unmarshal(o.Value, &p); err != nil {
		return p, fmt.Errorf("decode %s: %w", key, err)
	}

	t.Remove(key)

	if t.Now.Sub(p.At) > PlannedDigestsTTL {
		return PlannedDigests{}, nil
	}

	return p, nil
}

// deleteExpiredPlannedDigests deletes planned digests that have expired, and the oldest if there
// are too many. It does so once in 64 calls, and deletes at most 100 entries.
func deleteExpiredPlannedDigests(t *Txn) {
	const (
		interval     = 64
		maxDeletions = 100
	)

	if t.Controller.storedPlans.Add(1)%interval != 1 {
		return
	}

	type entry struct {
		key string
		at  time.Time
	}

	var all []entry
	t.Snapshot().Each(PlannedDigestsPrefix, "", func(o *state.Object) bool {
		var p PlannedDigests
		_ = json.Unmarshal(o.Value, &p) // a damaged entry has no time, so it is deleted first
		all = append(all, entry{o.Key, p.At})

		return true
	})

	slices.SortFunc(all, func(a, b entry) int { return a.at.Compare(b.at) })

	for i, e := range all {
		isValid := t.Now.Sub(e.at) <= PlannedDigestsTTL && len(all)-i <= maxPlannedDigests
		if i == maxDeletions || isValid {
			return
		}

		if _, isStaged := t.Staged[e.key]; !isStaged {
			t.Read(e.key)
			t.Remove(e.key)
		}
	}
}
