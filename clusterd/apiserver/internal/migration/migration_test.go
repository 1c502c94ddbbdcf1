package migration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func newStore(t *testing.T, values map[string]string) *store.Memory {
	t.Helper()

	s := store.NewMemory()
	t.Cleanup(func() { s.Close() })

	for key, value := range values {
		put(t, s, key, value)
	}

	return s
}

func put(t *testing.T, s store.Store, key, value string) {
	t.Helper()

	if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Op{store.Put(key, []byte(value))}}); err != nil {
		t.Fatal(err)
	}
}

func dump(t *testing.T, s store.Store) map[string]string {
	t.Helper()

	page, err := s.List(t.Context(), store.Range{Prefix: state.Root})
	if err != nil {
		t.Fatal(err)
	}

	values := map[string]string{}
	for _, e := range page.Entries {
		values[e.Key] = string(e.Value)
	}

	return values
}

func newConfig(s store.Store) Config {
	return Config{Store: s, Version: "0.2.0", Log: hclog.NewNullLogger()}
}

// failingStore loses its power after a number of commits.
type failingStore struct {
	store.Store
	left int
}

var errPowerCut = errors.New("power cut")

func (s *failingStore) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	if s.left == 0 {
		return 0, errPowerCut
	}

	s.left--

	return s.Store.Commit(ctx, txn)
}

func TestMigrationContinuesAfterAPowerCut(t *testing.T) {
	stored := map[string]string{state.LevelKey: `{"level":5}`}
	for i := range 2*maxTxnOps + 1 {
		stored[fmt.Sprint("/c/tokens/t", i)] = fmt.Sprintf(`{"meta":{"name":"t%d"},"spec":{"role":"admin"}}`, i)
	}

	whole := newStore(t, stored)
	if err := Run(t.Context(), newConfig(whole)); err != nil {
		t.Fatal(err)
	}

	want := dump(t, whole)
	if !strings.Contains(want["/c/tokens/t0"], `"roles":["admin"]`) || !strings.Contains(want[state.LevelKey], `:1,`) {
		t.Fatalf("got the token %s and the level %s, want both migrated", want["/c/tokens/t0"], want[state.LevelKey])
	}

	interrupted := newStore(t, stored)
	starts := 1

	for errors.Is(Run(t.Context(), newConfig(&failingStore{interrupted, 1})), errPowerCut) {
		starts++
	}

	if got := dump(t, interrupted); starts != 4 || !maps.Equal(got, want) {
		t.Errorf("got another store after %d starts, want the same after 4", starts)
	}
}

func TestStoreOfThisLevelIsNotWritten(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		s := newStore(t, nil)
		frozen.FillStore(t, a, s.Commit)

		if err := Run(t.Context(), newConfig(&failingStore{s, 0})); err != nil {
			t.Errorf("got %v, want no write", err)
		}
	})
}

func TestUnreadableObjectIsRefusedBeforeTheFirstWrite(t *testing.T) {
	for name, c := range map[string]struct{ key, value, want string }{
		"other type":     {"/c/volumes/shop/db", `{"spec":{"size":[1]}}`, "decode volume/shop/db"},
		"other status":   {"/c/configs/shop/db", `{"spec":{},"status":{"keys":1}}`, "decode config/shop/db"},
		"unknown field":  {"/c/apps/shop/db", `{"spec":{"later":1}}`, "app/shop/db has the field spec.later"},
		"old and broken": {"/c/apps/shop/db", `{"spec":{"pull_auth":1}}`, "decode app/shop/db"},
		"no JSON":        {"/c/pods/shop/db", `{`, "decode pod/shop/db"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStore(t, map[string]string{
				"/c/servers/s1":   `{"meta":{"name":"s1"},"status":{"version":"0.3.0"}}`,
				"/c/tokens/admin": `{"meta":{"name":"admin"},"spec":{"role":"admin"}}`,
				c.key:             c.value,
			})

			err := Run(t.Context(), newConfig(&failingStore{s, 0}))

			for _, want := range []string{c.want, "(version 0.2.0)", "version 0.3.0", "Start the version"} {
				if err == nil || !strings.Contains(err.Error(), want) {
					t.Errorf("got %v, want %q", err, want)
				}
			}
		})
	}
}

func TestNodeCannotKeepServersFromStarting(t *testing.T) {
	s := newStore(t, map[string]string{"/c/nodes/w1": `{"meta":{"name":"w1"},"status":{"volumes":{"unknown":1}}}`})

	if err := Run(t.Context(), newConfig(s)); err != nil {
		t.Error(err)
	}
}

func TestNextLevelNeedsAGate(t *testing.T) {
	if api.Level > 1 {
		t.Error(
			"Run rewrites objects at the start of the first upgraded server, beside servers of the previous level: " +
				"let the conversions of the new level wait until the cluster has it, and then delete this test",
		)
	}
}

// BenchmarkStart compares the check of 10,000 pods with its floor: decoding them once, as the cache does.
func BenchmarkStart(b *testing.B) {
	pods := frozen.Of(b, "99eab551").ListEntries(b, state.Pods.Prefix(""))

	entries := make([]store.Entry, 10_000)
	for i := range entries {
		entries[i] = store.Entry(pods[i%len(pods)])
	}

	b.Run("check", func(b *testing.B) {
		for b.Loop() {
			if _, err := UpgradeAll(entries); err != nil {
				b.Fatal(err)
			}
		}
	})

	b.Run("decode on one core", func(b *testing.B) {
		for b.Loop() {
			for _, e := range entries {
				if _, err := state.Decode(e); err != nil {
					b.Fatal(err)
				}
			}
		}
	})
}
