package state

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
)

func putForNodes(k *Kind, name, spec, status string) store.Op {
	return store.Put(k.Key("shop", name), fmt.Appendf(nil,
		`{"kind":%q,"meta":{"name":%q,"namespace":"shop"},"spec":%s,"status":%s}`, k.Info.Name, name, spec, status))
}

func commitEach(t *testing.T, st store.Store, ops ...store.Op) (revision int64) {
	for _, op := range ops {
		var err error
		if revision, err = st.Commit(t.Context(), store.Txn{Then: []store.Op{op}}); err != nil {
			t.Fatal(err)
		}
	}

	synctest.Wait()

	return revision
}

// takeForNode returns the changes that node w1 gets after a revision, or "list".
func takeForNode(t *testing.T, c *Cache, from int64) string {
	selectors := SelectForNode(c.Current(), "w1")

	w, ok := c.WatchForNode(t.Context(), selectors, from)
	if !ok {
		return "list"
	}

	defer w.Close()

	var got []string

	events, _, _ := w.Take()
	for _, e := range events[:len(events)-1] {
		got = append(got, fmt.Sprint(e.Kind, " ", e.Selector.NodeTopic, "/", e.Object.Meta.Name))
	}

	return strings.Join(got, ", ")
}

func TestNodesResumeAfterARestart(t *testing.T) {
	const changes = "put services/web, put pods/own, delete volumes/db, put images/app, delete services/web-2"

	for name, c := range map[string]struct {
		accident func(t *testing.T, restarted *Cache, revision int64)
		want     string
	}{
		"restart":          {func(*testing.T, *Cache, int64) {}, changes},
		"too many changes": {func(_ *testing.T, c *Cache, _ int64) { c.LimitWatches(3, defaultPending) }, "list"},
		"compaction": {func(t *testing.T, c *Cache, revision int64) {
			if err := c.store.Compact(t.Context(), revision); err != nil {
				t.Fatal(err)
			}
		}, "list"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				first, _, stop := runCache(t)
				defer stop()

				from := commitEach(t, first.store,
					putForNodes(Services, "web-2", "{}", "{}"),
					putForNodes(Volumes, "db", "{}", `{"node":"w1"}`),
					putForNodes(Images, "app", "{}", "{}"),
				)
				last := commitEach(t, first.store,
					putForNodes(Services, "web", "{}", "{}"),
					putForNodes(Services, "web", "{}", `{"endpoints":2}`),
					putForNodes(Pods, "own", `{"node":"w1"}`, "{}"),
					putForNodes(Pods, "other", `{"node":"w2"}`, "{}"),
					putForNodes(Configs, "unrelated", "{}", "{}"),
					putForNodes(Volumes, "db", "{}", `{"node":"w2"}`),
					putForNodes(Images, "app", "{}", `{"use":"in_use"}`),
					putForNodes(Images, "app", "{}", `{"use":"in_use","targets":["w1"]}`),
					store.Delete(Services.Key("shop", "web-2")),
				)

				if got := takeForNode(t, first, from); got != changes {
					t.Errorf("before the restart: got %q, want %q", got, changes)
				}

				restarted := NewCache(first.store, hclog.NewNullLogger())
				go func() { _ = restarted.Run(t.Context()) }()

				synctest.Wait()
				c.accident(t, restarted, last)
				takeForNode(t, restarted, last-1) // a node that is less behind comes first

				if got := takeForNode(t, restarted, from); got != c.want {
					t.Errorf("after the restart: got %q, want %q", got, c.want)
				}
			})
		})
	}
}
