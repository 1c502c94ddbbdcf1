// Package store stores bytes under keys, with revisions, transactions and watches. It has the
// contract and an implementation in memory. Those with etcd are in package etcd below it.
//
// Invariants of all implementations, tested by storetest:
//   - Every change has a revision that is larger than all previous ones. The changes of a
//     transaction share one revision.
//   - After Commit has returned nil, the changes are as durable as the implementation
//     promises. After a *ConflictError nothing has changed. After any other error the
//     result is unknown.
//   - Get, List and Revision are linearizable: they include every Commit that returned
//     before they were called.
//   - Watch yields all changes after its start in order, complete revisions at a time, or
//     ends with an error. It never skips a change.
package store

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
)

var (
	// ErrNotFound means that the key has no value.
	ErrNotFound = errors.New("key not found")
	// ErrCompacted means that the requested history was deleted: list again.
	ErrCompacted = errors.New("revision is compacted")
	// ErrFull means that the quota is used up. Deletes still work.
	ErrFull = errors.New("the store is full: delete objects that you do not need")
	// ErrDiskFull means that the disk of the only member is nearly full. Nothing was written.
	ErrDiskFull = errors.New("the disk of the server is full, so it accepts no writes: " +
		"free space on the disk of its data directory, or enlarge it")
	// ErrTooManyOps means that a transaction exceeds MaxOps.
	ErrTooManyOps = errors.New("the transaction is too large")
	// ErrRemoved means that this member was removed from the store.
	ErrRemoved = errors.New("the member was removed")
	// ErrDamaged means that files of this member are unreadable, missing or changed.
	ErrDamaged = errors.New("the data of this server is damaged")
	// ErrLearner means that this member cannot execute the request until it may vote.
	ErrLearner = errors.New("the member is still a learner")
	// ErrNoLeader means that there is no connection to a majority of members.
	ErrNoLeader = errors.New("no leader")
	// ErrAuth means that an external etcd did not authenticate or authorize this server.
	ErrAuth = errors.New("etcd rejected this server")
	// ErrLimitsTooLow means that a valid transaction exceeds the configured limits of an external etcd.
	ErrLimitsTooLow = errors.New("the limits of etcd are too low for clusterd")
)

// IsTooLarge reports whether the store had no space for a transaction, or the transaction
// was too large. In both cases nothing was written, and smaller transactions may still succeed. That is not so after
// ErrDiskFull, which refuses all writes. ErrTooManyOps is left out because writes are grouped within MaxOps.
func IsTooLarge(err error) bool {
	return errors.Is(err, ErrFull) || errors.Is(err, ErrLimitsTooLow)
}

// Entry is a value with the revision of its last write.
type Entry struct {
	Key      string
	Value    []byte
	Revision int64
}

// Op is a change in a transaction. Create it with Put or Delete.
type Op struct {
	Key    string
	Value  []byte
	Delete bool
}

// Put returns an Op that sets the value of key.
func Put(key string, value []byte) Op { return Op{Key: key, Value: value} }

// Delete returns an Op that deletes key. Nothing happens if there is no such key.
func Delete(key string) Op { return Op{Key: key, Delete: true} }

// Compare requires that Key was last written at Revision. 0 requires that it does not
// exist.
type Compare struct {
	Key      string
	Revision int64
}

// Txn applies all changes in Then if all compares in If succeed, and nothing otherwise.
// Then can contain a key only once.
type Txn struct {
	If   []Compare
	Then []Op
}

// Validate returns an error for transactions that an implementation could not execute.
func (t Txn) Validate() error {
	if len(t.If) > MaxOps || len(t.Then) > MaxOps {
		return fmt.Errorf("%w: it may read and write at most %d keys each, got %d and %d",
			ErrTooManyOps, MaxOps, len(t.If), len(t.Then))
	}

	seen := make(map[string]bool, len(t.Then))
	for _, op := range t.Then {
		if seen[op.Key] {
			return errors.New("the transaction changes " + op.Key + " twice")
		}

		seen[op.Key] = true
	}

	return nil
}

// MaxOps is the maximum number of compares and of changes in a Txn. A batch of 500 configs needs
// two for each config, and a few more. It must be less than the limit of an external etcd, 1024.
const MaxOps = 1020

// ConflictError lists the failed compares of a Txn with the current revisions.
type ConflictError struct {
	Failed   []Compare // Revision is the current one, or 0 if there is no such key
	Revision int64     // revision at which the compares failed
}

func (e *ConflictError) Error() string {
	keys := make([]string, len(e.Failed))
	for i, c := range e.Failed {
		keys[i] = fmt.Sprintf("%s is at revision %d", c.Key, c.Revision)
	}

	return "revision conflict: " + strings.Join(keys, ", ")
}

// Range selects the keys for List.
type Range struct {
	Prefix   string
	After    string // return only keys greater than this one
	Limit    int    // 0 means no limit
	Revision int64  // 0 means the newest revision
}

// Page is the result of List, sorted by key.
type Page struct {
	Entries  []Entry
	Revision int64 // revision of the listed state
	More     bool  // there are more entries than Limit
}

// Event is a change of one key. A deleted key has no value.
type Event struct {
	Entry
	Deleted bool
}

// Batch contains the changes of complete revisions up to Revision. A batch without events
// means that nothing changed up to Revision.
type Batch struct {
	Revision int64
	Events   []Event
}

// Store is a transactional key-value store.
type Store interface {
	// Get returns the entry of key, or ErrNotFound.
	Get(ctx context.Context, key string) (Entry, error)
	// Revision returns the newest revision.
	Revision(ctx context.Context) (int64, error)
	// List returns entries sorted by key. It returns ErrCompacted if r.Revision was
	// deleted.
	List(ctx context.Context, r Range) (Page, error)
	// Commit applies t and returns its revision, or a *ConflictError if a compare failed.
	Commit(ctx context.Context, t Txn) (int64, error)
	// Watch yields all changes below prefix after revision from. It ends with one error
	// (ErrCompacted if from was deleted), or without an error when ctx ends.
	Watch(ctx context.Context, prefix string, from int64) iter.Seq2[Batch, error]
	// Compact deletes the history before revision: deleted and overwritten values.
	Compact(ctx context.Context, revision int64) error
	// WatchLeadership yields whether this member is the leader, first immediately and then
	// after every change, until ctx ends. For a short time two members may consider
	// themselves leaders. Writes that must not overlap need a Compare on a key that each
	// new leader changes.
	WatchLeadership(ctx context.Context) iter.Seq[bool]
	// Stopped returns a channel that is closed when the store has stopped, by Close or
	// because of a failure.
	Stopped() <-chan struct{}
	// Close releases all resources. Pending calls fail.
	Close() error
}

// Snapshotter is implemented by stores that can be saved to a file.
type Snapshotter interface {
	// Snapshot writes the whole store at one revision.
	Snapshot(ctx context.Context, w io.Writer) error
	// InspectSnapshot returns the revision and the number of keys of a file that Snapshot wrote. It returns
	// ErrDamaged if an entry has changed on the disk.
	InspectSnapshot(path string) (revision int64, keys int, err error)
}

// ExternalEtcd is the location of a store that its operator runs.
type ExternalEtcd struct {
	Endpoints []string // URLs of its members
	Prefix    string   // prefix of all keys of this cluster
}
