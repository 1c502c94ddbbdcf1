package apiserver

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestOpenStoreAtLevel checks that a server opens the store of a cluster at its own level or one
// level below.
func TestOpenStoreAtLevel(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()

	set, err := keys.New("test")
	if err != nil {
		t.Fatal(err)
	}

	open := func(level int) error {
		conf := etcdConfig(t, filepath.Join(dir, "store"))
		conf.NoSync = true

		s, err := Open(t.Context(), Config{Name: "s1", Version: "0.9", Level: level, Store: openEtcd(t, conf), Keys: set})
		if err != nil {
			return err
		}

		return s.Close()
	}
	for _, tc := range []struct {
		level int
		want  string
	}{
		{3, ""}, {3, ""}, {4, ""},
		{
			2,
			"the cluster is at level 3 (set by server s1, version 0.9), but this server (version 0.9) supports level 2: this server's version is too old",
		},
		{5, "supports level 5: this server's version is too new for the cluster"},
	} {
		err := open(tc.level)
		if tc.want == "" && err != nil || tc.want != "" && (err == nil || !strings.Contains(err.Error(), tc.want)) {
			t.Errorf("open at level %d: got %v, want %q", tc.level, err, tc.want)
		}
	}
}

// TestJoinAtLevel checks that a server with an unsupported level cannot join, and does not use up
// its join token.
func TestJoinAtLevel(t *testing.T) {
	c := startTLS(t, Config{Level: 3})
	tok := c.token(t, api.TokenSpec{Role: api.RoleServer, MaxUses: 1})
	for level, want := range map[int]string{
		1: "supports level 1: this server's version is too old", 2: "version is too old", 5: "version is too new",
		// the level is accepted, and the next check fails
		3: "keeps its state in memory", 4: "keeps its state in memory",
	} {
		_, err := pki.Join(t.Context(), c.addr, tok, pki.JoinRequest{Role: pki.Server, Name: "s2", Level: level})
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("join at level %d: got %v, want %q", level, err, want)
		}
	}
}

// level1Store is a store as servers of level 1 use it. They only use the guard keys of nodes for
// binds, not the common one.
type level1Store struct{ store.Store }

func (b level1Store) Commit(ctx context.Context, t store.Txn) (int64, error) {
	t.If = slices.DeleteFunc(t.If, func(c store.Compare) bool { return c.Key == admission.BindGuard })
	t.Then = slices.DeleteFunc(t.Then, func(o store.Op) bool { return o.Key == admission.BindGuard })

	return b.Store.Commit(ctx, t)
}

// TestConcurrentBindsConflict checks that two servers cannot bind pods to the same free space of a
// node, even if one of them runs the previous version. The second transaction fails.
func TestConcurrentBindsConflict(t *testing.T) {
	set := must(keys.New("test"))(t)
	for _, tc := range []struct {
		level int      // of the cluster
		old   bool     // s1 runs the previous version
		keeps []string // guard keys in the store after a bind to w1
	}{
		{1, true, []string{admission.BindGuard, admission.NodeGuard("w1")}},
		{1, false, []string{admission.BindGuard, admission.NodeGuard("w1")}},
		{2, false, []string{admission.BindGuard}},
	} {
		t.Run(fmt.Sprintf("level %d, old server %t", tc.level, tc.old), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				memory := store.NewMemory()
				config1 := Config{Name: "s1", Level: tc.level, Keys: set, Store: memory}
				if tc.old {
					config1.Store = level1Store{memory}
				}

				s1, stop := run(t, config1)
				defer stop()
				s2, stop := run(t, Config{Name: "s2", Level: 2, Keys: set, Store: memory})
				defer stop()

				c := client.InProcess(s2.InProcess(system))
				for node, order := range map[string][]*Server{"w1": {s1, s2}, "w2": {s2, s1}} {
					makeNode(t, c, node, "1", "1Gi")

					binds := make([]*admission.Txn, len(order))
					for i := range order {
						makePod(t, c, fmt.Sprint(node, "-", i), "600m", "64Mi")
					}

					for i, s := range order {
						binds[i] = s.admission.Begin(
							must(s.cache.Latest(t.Context()))(t), state.Caller{Identity: system},
						)

						err := admission.BindPod(binds[i], api.Binding{
							Namespace: "default",
							Pod:       fmt.Sprint(node, "-", i),
							Node:      node,
						})
						if err != nil {
							t.Fatal(err)
						}
					}

					if _, err := order[0].store.Commit(t.Context(), binds[0].Transaction()); err != nil {
						t.Fatal(err)
					}

					_, err := order[1].store.Commit(t.Context(), binds[1].Transaction())
					if _, isConflict := errors.AsType[*store.ConflictError](err); !isConflict {
						t.Errorf("second bind to %s, through %s: got %v, want a conflict", node, order[1].cfg.Name, err)
					}
				}

				for _, guard := range []string{admission.BindGuard, admission.NodeGuard("w1")} {
					_, err := memory.Get(t.Context(), guard)
					if kept := err == nil; kept != slices.Contains(tc.keeps, guard) {
						t.Errorf("level %d: guard key %s exists: %t, want the opposite", tc.level, guard, kept)
					}
				}

				if err := client.Of(c, api.Nodes).Delete(t.Context(), "", "w1", ""); err != nil {
					t.Fatal(err)
				}

				if _, err := memory.Get(t.Context(), admission.NodeGuard("w1")); !errors.Is(err, store.ErrNotFound) {
					t.Errorf("guard key of a deleted node: got %v, want ErrNotFound", err)
				}
			})
		})
	}
}
