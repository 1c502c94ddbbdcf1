package state

import (
	"context"
	"encoding/json"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

// A server that is close to etcd's leader commits its writes faster than a distant one.
// If it writes a key all the time, each transaction of the distant server conflicts. So
// a server whose writes have conflicted several times reserves the keys: the other
// servers do not write them until it has committed, or the reservation expires.
//
// Each server has at most one reservation, which is an entry in the store:
//  1. reserve writes the entry, with the keys that have conflicted.
//  2. The other servers see it in reservedByOthers, and delay their writes of these keys.
//  3. The server retries its write, and release deletes the entry in the same transaction.

const (
	reservationPrefix = Root + ".reserved/" // by server; the value lists the keys
	// conflictsBeforeReservation is how often a write conflicts before its server
	// reserves the keys.
	conflictsBeforeReservation = 3
	reservationTime            = 2 * time.Second
	// reservationRetry is how often a server plans writes again that wait for reservations
	// of other servers.
	reservationRetry = 20 * time.Millisecond
)

// reservations are those of this server and of the others.
type reservations struct {
	key string // of this server's own reservation

	mu     sync.Mutex
	own    reservation
	others map[string]reservation // by the store key of their entry; only the committer's goroutine uses it
}

// reservation keeps other servers from writing keys.
type reservation struct {
	keys     map[string]bool
	revision int64     // revision that wrote the reservation
	expires  time.Time // by the clock of this server
}

// reservedByOthers returns the keys that this server must not write now. Of two servers
// with reservations, the one with the lower revision writes first.
func (r *reservations) reservedByOthers(s *Snapshot) map[string]bool {
	now := time.Now()
	own := r.getOwn()

	var keys map[string]bool
	s.Each(reservationPrefix, "", func(o *Object) bool {
		isOwnFirst := now.Before(own.expires) && own.revision < o.Meta.Revision
		if o.Key == r.key || isOwnFirst {
			return true
		}

		other := r.observe(o, now)
		if !now.Before(other.expires) {
			return true
		}

		if keys == nil {
			keys = map[string]bool{}
		}

		maps.Copy(keys, other.keys)

		return true
	})

	return keys
}

// getOwn returns the reservation of this server, which may have expired.
func (r *reservations) getOwn() reservation {
	r.mu.Lock()
	defer r.mu.Unlock()

	return r.own
}

// observe returns the reservation of another server. Its time starts when this server first sees it.
// So the clocks of servers need not agree.
func (r *reservations) observe(o *Object, now time.Time) reservation {
	if known := r.others[o.Key]; known.revision == o.Meta.Revision {
		return known
	}

	if r.others == nil {
		r.others = map[string]reservation{}
	}

	r.others[o.Key] = reservation{
		keys:     decodeKeys(o.Value),
		revision: o.Meta.Revision,
		expires:  now.Add(reservationTime),
	}

	return r.others[o.Key]
}

// decodeKeys returns the keys in the value of a reservation. A damaged one reserves nothing.
func decodeKeys(value []byte) map[string]bool {
	var list []string
	_ = json.Unmarshal(value, &list)

	keys := make(map[string]bool, len(list))
	for _, key := range list {
		keys[key] = true
	}

	return keys
}

// reserve adds the keys of failed comparisons to this server's reservation. It returns the
// revision of the reservation, or 0 if nothing was written: then the writes are just tried
// again.
func (r *reservations) reserve(ctx context.Context, st store.Store, failed []store.Compare) int64 {
	keys := map[string]bool{}
	if own := r.getOwn(); time.Now().Before(own.expires) {
		maps.Copy(keys, own.keys)
	}

	before := len(keys)
	for _, c := range failed {
		keys[c.Key] = true
	}

	if len(keys) == before {
		return 0
	}

	put := store.Put(r.key, Marshal(slices.Sorted(maps.Keys(keys))))

	revision, err := st.Commit(ctx, store.Txn{Then: []store.Op{put}})
	if err != nil {
		return 0
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if revision > r.own.revision { // otherwise a concurrent call has written a newer one
		r.own = reservation{keys: keys, revision: revision, expires: time.Now().Add(reservationTime)}
	}

	return revision
}

// release adds the deletion of this server's reservation to txn, if the reservation has served its purpose or expired.
// isContested means that txn reads keys with recent conflicts, so it counts as the retry that they were reserved for.
// The caller must call the returned function once txn is committed.
func (r *reservations) release(txn *store.Txn, isContested bool) (committed func()) {
	own := r.getOwn()
	isOver := isContested || !time.Now().Before(own.expires)

	// If txn is full, a later transaction deletes the reservation.
	if own.keys == nil || !isOver || len(txn.Then) >= store.MaxOps {
		return func() {}
	}

	txn.Then = append(txn.Then, store.Delete(r.key))

	return func() {
		r.mu.Lock()
		defer r.mu.Unlock()

		if r.own.revision == own.revision {
			r.own = reservation{}
		}
	}
}
