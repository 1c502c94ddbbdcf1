package apiserver

import (
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/space"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestFullStore checks that a store near its quota still accepts deletions and status updates, and
// accepts all writes again after space was freed.
func TestFullStore(t *testing.T) {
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

	if api.CodeOf(err) != space.Exhausted {
		t.Fatalf("error after %d configs: got %v, want one that the store is full", created, err)
	}

	for range 2 { // each of several writes that the store has refused at once must be planned again
		if !s.space.MarkFull(t.Context()) {
			t.Error("MarkFull() = false, want true")
		}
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
