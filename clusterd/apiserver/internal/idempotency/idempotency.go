// Package idempotency executes each write of a user only once, although clients repeat requests
// whose response was lost.
package idempotency

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/leadership"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// Recorder records in the store which requests were executed.
//
// A client without a response repeats its write, perhaps on another server, while the first
// request may be finished or still in progress. The repeated request must not undo what somebody
// else wrote in between. So each write of a user stores a record in the same transaction, which
// fails if the record exists. Controllers and nodes need no records, because they compare the
// state of the cluster before they write again.
type Recorder struct {
	Store      store.Store
	Cache      *state.Cache
	Space      *space.Monitor
	Admission  *admission.Admission
	Leadership *leadership.Leadership
	Log        hclog.Logger
}

const (
	// Prefix is the prefix of the store keys of records.
	Prefix = state.Root + ".idempotency/"
	// retention is how long records are kept. It is much longer than any client retries. It
	// equals the time for which the store keeps old revisions, which Result reads.
	retention       = 5 * time.Minute
	cleanupInterval = time.Minute
	maxRemoved      = 500 // records that one transaction removes
)

// Record describes the response to an executed request. Its revision is the revision of the
// changes.
type Record struct {
	At     time.Time `json:"at"`
	Key    string    `json:"key,omitempty"`    // store key of the object in the response; empty for a batch
	Code   int       `json:"code"`             // HTTP status
	Delete bool      `json:"delete,omitempty"` // the request deleted the object
}

// Request is a write that is executed once.
type Request struct {
	recorder *Recorder
	key      string        // of its record; empty if the request may be executed again
	record   *state.Object // nil unless the request was executed before
}

// Begin returns the write of r.
func (c *Recorder) Begin(r *httpapi.Request) *Request {
	q := &Request{recorder: c}
	if r.By.Role == state.RoleUser && r.By.RequestID != "" && !r.IsDryRun {
		// With the caller and the URL in the key, a reused request ID never gets the response to another request.
		q.key = Prefix + pki.HashSecret(fmt.Sprintf("%s\n%s\n%s %s", r.By, r.By.RequestID, r.Method, r.URL))
	}

	return q
}

// IsRepeated reports whether Do found that the request was executed before.
func (q *Request) IsRepeated() bool { return q.record != nil }

// Revision returns the revision of the changes of a repeated request.
func (q *Request) Revision() int64 { return q.record.Meta.Revision }

// Do calls plan, which stages writes, unless the request was executed before.
func (q *Request) Do(t *admission.Txn, plan func() (Record, error)) error {
	if q.key == "" {
		_, err := plan()
		return err
	}

	q.record = t.Read(q.key)
	if q.record != nil {
		return nil
	}

	record, err := plan()
	if err != nil {
		return err
	}

	if len(t.Staged) > 0 && !q.recorder.Space.IsFull() { // a full store accepts only deletes
		record.At = t.Now
		t.Set(q.key, state.Marshal(record))
	}

	return nil
}

// Response is the result of a write.
type Response struct {
	Code     int           // HTTP status
	Revision int64         // revision of the changes
	Object   *state.Object // nil if the response has none
}

// Result returns the response to the first execution of a repeated request, with the object as
// it was then.
func (q *Request) Result(ctx context.Context) (Response, error) {
	var record Record
	if err := json.Unmarshal(q.record.Value, &record); err != nil {
		return Response{}, fmt.Errorf("decode %s: %w", q.record.Key, err)
	}

	response := Response{Code: record.Code, Revision: q.Revision()}
	if record.Key == "" {
		return response, nil
	}

	// This reads one key at a past revision. If the key did not exist then, the prefix may match a longer one.
	written := store.Range{Prefix: record.Key, Limit: 1, Revision: response.Revision}

	// The response to a deletion has the last version of the object.
	if record.Delete {
		written.Revision--
	}

	page, err := q.recorder.Store.List(ctx, written)
	switch {
	case errors.Is(err, store.ErrCompacted):
		return Response{}, api.Errorf(api.Conflict,
			"this request was already executed at revision %d, and its response is no longer available: "+
				"read the object instead",
			response.Revision)
	case err != nil:
		return Response{}, fmt.Errorf("read the result of a repeated request: %w", err)
	case len(page.Entries) == 0 || page.Entries[0].Key != record.Key:
		return Response{}, fmt.Errorf("store key %s does not exist at revision %d", record.Key, written.Revision)
	}

	response.Object, err = state.Decode(page.Entries[0])

	return response, err
}

// Run removes old records while this server is the leader, until ctx ends.
func (c *Recorder) Run(ctx context.Context) {
	for {
		if err := wait.Sleep(ctx, cleanupInterval); err != nil {
			return
		}

		snap := c.Cache.Current()
		if snap == nil || !c.Leadership.IsLeader() {
			continue
		}

		err := c.removeExpired(ctx, snap)
		if err != nil && ctx.Err() == nil {
			c.Log.Warn("cannot remove old idempotency records, retrying", "error", err)
		}
	}
}

// removeExpired removes the records in snap that are older than retention.
func (c *Recorder) removeExpired(ctx context.Context, snap *state.Snapshot) error {
	for expired := range slices.Chunk(listExpired(snap), maxRemoved) {
		_, err := c.Admission.Commit(ctx, state.SystemCaller("store"), func(t *admission.Txn) error {
			for _, key := range expired {
				t.RemoveIfExists(key)
			}

			return nil
		})
		if err != nil {
			return err
		}
	}

	return nil
}

// listExpired returns the store keys of records that are older than retention.
func listExpired(snap *state.Snapshot) (keys []string) {
	cutoff := api.Now().Add(-retention)
	snap.Each(Prefix, "", func(o *state.Object) bool {
		var record Record
		_ = json.Unmarshal(o.Value, &record) // an invalid record has no time, and is removed
		if record.At.Before(cutoff) {
			keys = append(keys, o.Key)
		}

		return true
	})

	return keys
}
