package apiserver

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestFullStore checks that a store near its quota still accepts deletions and status updates, and
// accepts all writes again after space was freed.
func TestFullStore(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")
	t.Parallel()
	dir := t.TempDir()
	s := runEtcdWith(t, dir, func(c *etcdstore.Config) { c.Quota = 16 << 20 })
	configs := client.Of(s.c, api.Configs)
	st := s.store.(store.SpaceManager)

	big := strings.Repeat("x", 500<<10)
	var err error
	created := 0
	for ; created < 60; created++ { // the monitor may notice it, or the store refuses a write
		c := &api.Config{
			Meta: api.Meta{Name: fmt.Sprint("c", created), Namespace: "default"},
			Spec: api.ConfigSpec{Data: map[string]string{"big": fmt.Sprint(created, big)}},
		}
		if _, err = configs.Create(t.Context(), c); err != nil {
			break
		}
	}

	if api.CodeOf(err) != space.Exhausted ||
		!strings.Contains(err.Error(), "only deletions and status updates are accepted") {
		t.Fatalf("error after %d configs: got %v, want one that the store is full", created, err)
	}

	me := &api.Server{Meta: api.Meta{Name: "s1"}}
	if _, err := client.Of(s.c, api.Servers).PutStatus(t.Context(), me); err != nil && !api.Is(err, api.NotFound) {
		t.Errorf("status update in a full store: %v", err)
	}

	for i := range created {
		if err := configs.Delete(t.Context(), "default", fmt.Sprint("c", i), ""); err != nil {
			t.Fatalf("delete: %v", err)
		}
	}

	contents, _, err := client.Of(s.c, api.Contents).List(t.Context(), "default", nil)
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range contents {
		if err := client.Of(s.c, api.Contents).Delete(t.Context(), "default", c.Meta.Name, ""); err != nil {
			t.Fatalf("delete: %v", err)
		}
	}

	rev, err := s.store.Revision(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	if err := s.store.Compact(t.Context(), rev); err != nil {
		t.Fatal(err)
	}

	// The compaction runs in the background, and the server itself may only defragment minutes later.
	testkit.EventuallyNoError(t, "the store accepts a config again", func() error {
		if err := st.Defragment(t.Context()); err != nil {
			return err
		}

		if err := s.space.Measure(t.Context(), st); err != nil {
			return err
		}

		_, err := configs.Put(t.Context(), &api.Config{
			Meta: api.Meta{Name: "small", Namespace: "default"},
			Spec: api.ConfigSpec{Data: map[string]string{"k": "v"}},
		})

		return err
	})
}

// measuredStore is a store whose measurements find a fixed size, in percent of its quota.
type measuredStore struct {
	store.Store
	size int64
}

func (m measuredStore) Space(context.Context) (store.Space, error) {
	return store.Space{Size: m.size, InUse: m.size, Quota: 100}, nil
}

func (measuredStore) Defragment(context.Context) error   { return nil }
func (measuredStore) DisarmAlarms(context.Context) error { return nil }

func TestRefusedWriteIsPlannedAgainForAFullStore(t *testing.T) {
	for name, size := range map[string]int64{"a measurement notices it first": 99, "a measurement finds space": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, stop := run(t, Config{Store: measuredStore{Store: store.NewMemory()}})
				defer s.Close()
				defer stop()

				synctest.Wait()

				attempts := 0

				_, err := s.admission.Commit(t.Context(), state.Caller{Identity: ann}, func(*admission.Txn) error {
					if err := s.space.Measure(t.Context(), measuredStore{size: size}); err != nil {
						return err
					}

					if attempts++; attempts == 1 || !s.space.IsFull() {
						return store.ErrFull
					}

					return nil
				})
				if err != nil {
					t.Errorf("got %v after %d attempts, want a second one that sees a full store", err, attempts)
				}
			})
		})
	}
}
