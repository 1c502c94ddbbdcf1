package etcd

import (
	"context"
	"encoding/json"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"go.etcd.io/bbolt"
	bbolterrors "go.etcd.io/bbolt/errors"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/boltfile"
)

// DatabasePath returns the database of the member with this data directory.
func DatabasePath(dir string) string { return datadir.ToBackendFileName(dir) }

// ReadDatabase returns the entries in the database of a snapshot or of a stopped member, in no order.
func ReadDatabase(path string) (page store.Page, err error) {
	entries := map[string]store.Entry{}

	err = boltfile.Read(path, func(tx *bbolt.Tx) error {
		return readHistory(tx, func(event store.Event) error {
			page.Revision = event.Revision

			if event.Deleted {
				delete(entries, event.Key)
			} else {
				entries[event.Key] = event.Entry
			}

			return nil
		})
	})

	page.Entries = slices.Collect(maps.Values(entries))

	return page, err
}

// readMembers returns the members in a database that has passed checkData, or boltfile.ErrInUse.
func readMembers(path string) (members []membership.Member, err error) {
	// A running member holds the lock of the file. A timeout of 0 would wait for it forever.
	db, err := bbolt.Open(path, 0, &bbolt.Options{ReadOnly: true, Timeout: time.Millisecond})
	if errors.Is(err, bbolterrors.ErrTimeout) {
		return nil, boltfile.ErrInUse
	}

	if err != nil {
		return nil, err
	}

	defer db.Close()

	err = db.View(func(tx *bbolt.Tx) error {
		bucket := tx.Bucket(schema.Members.Name())
		if bucket == nil {
			return nil
		}

		return bucket.ForEach(func(_, encoded []byte) error {
			members = append(members, membership.Member{})
			return json.Unmarshal(encoded, &members[len(members)-1])
		})
	})

	return members, err
}

// majorityDelay is how long a member waits for a majority before it calls Config.WithoutMajority.
// An election is usually over by then.
const majorityDelay = 3 * time.Second

// offerLocalData calls c.WithoutMajority with the data that the member has, unless the caller calls
// stop within majorityDelay. stop waits until it has returned.
func (s *Embedded) offerLocalData(ctx context.Context, c Config) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)

	var wg sync.WaitGroup

	wg.Go(func() {
		if wait.Sleep(ctx, majorityDelay) != nil {
			return
		}

		// A serializable read is answered from this member's data, so it needs no majority.
		resp, err := s.kv.Get(ctx, "", clientv3.WithPrefix(), clientv3.WithSerializable())
		if err != nil {
			c.logger().Warn("local data of the store not read", "error", err)
			return
		}

		page := store.Page{Revision: resp.Header.Revision}
		for _, kv := range resp.Kvs {
			entry, err := verifyChecksum(store.Entry{Key: string(kv.Key), Value: kv.Value, Revision: kv.ModRevision})
			if err != nil {
				c.logger().Warn("local data of the store not read", "error", err)
				return
			}

			page.Entries = append(page.Entries, entry)
		}

		c.WithoutMajority(ctx, page)
	})

	return func() {
		cancel()
		wg.Wait()
	}
}
