package migration

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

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

func newConfig(s store.Store, server string) Config {
	return Config{
		Store:        s,
		Server:       server,
		Version:      "0.2.0",
		WhileWaiting: func(context.Context) {},
		Log:          hclog.NewNullLogger(),
	}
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
	if err := Run(t.Context(), newConfig(whole, "s1")); err != nil {
		t.Fatal(err)
	}

	want := dump(t, whole)
	if !strings.Contains(want["/c/tokens/t0"], `"roles":["admin"]`) || !strings.Contains(want[state.LevelKey], `:1,`) {
		t.Fatalf("got the token %s and the level %s, want both migrated", want["/c/tokens/t0"], want[state.LevelKey])
	}

	interrupted := newStore(t, stored)
	starts := 1

	for errors.Is(Run(t.Context(), newConfig(&failingStore{interrupted, 1}, "s1")), errPowerCut) {
		starts++
	}

	if got := dump(t, interrupted); starts != 4 || !maps.Equal(got, want) {
		t.Errorf("got another store after %d starts, want the same after 4", starts)
	}
}

func TestStoreOfTheBaselineIsNotWritten(t *testing.T) {
	s := newStore(t, nil)
	frozen.FillStore(t, frozen.Of(t, "99eab551"), s.Commit)

	if err := Run(t.Context(), newConfig(&failingStore{s, 0}, "s1")); err != nil {
		t.Errorf("got %v, want no write", err)
	}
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

			err := Run(t.Context(), newConfig(&failingStore{s, 0}, "s1"))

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

	if err := Run(t.Context(), newConfig(s, "s1")); err != nil {
		t.Error(err)
	}
}

func TestEarlyBuildsAreRecognized(t *testing.T) {
	const member = `"spec":{"peer":"a:1"},"status":{"version":"1","store_authorities":"a"}`

	for name, c := range map[string]struct {
		server, fields string
		want           bool
	}{
		"baseline":           {member, `{"App":{"pull_secret":null}}`, false},
		"external etcd":      {`"status":{"version":"1"}`, `{}`, false},
		"joining":            {`"spec":{"peer":"a:1"}`, "", false},
		"without fields":     {member, "", true},
		"with earlier names": {member, `{"App":{"pull_auth":null}}`, true},
		"downgraded":         {`"spec":{"peer":"a:1"},"status":{"version":"1"}`, `{}`, true},
	} {
		s := newStore(t, map[string]string{"/c/servers/s2": `{"meta":{"name":"s2"},` + c.server + `}`})
		if c.fields != "" {
			put(t, s, "/c/.fields/s2", c.fields)
		}

		if early, err := listEarlyServers(t.Context(), newConfig(s, "s1")); (len(early) > 0) != c.want || err != nil {
			t.Errorf("%s: got %d early servers (error %v), want one: %t", name, len(early), err, c.want)
		}
	}
}

// leadingStore notes to which servers its leadership is offered.
type leadingStore struct {
	store.Store
	successors map[string]bool
}

func (s leadingStore) TransferLeadership(_ context.Context, successor string) error {
	s.successors[successor] = true
	return nil
}

func TestWaitingServerLeavesTheLeadershipToOneThatAnswers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := leadingStore{successors: map[string]bool{}, Store: newStore(t, map[string]string{
			"/c/servers/s2": `{"meta":{"name":"s2"},"spec":{"address":"down"},"status":{"version":"1"}}`,
			"/c/servers/s3": `{"meta":{"name":"s3"},"spec":{"address":"up"},"status":{"version":"1"}}`,
		})}

		cfg := newConfig(s, "s1")
		cfg.IsReachable = func(_ context.Context, address string) bool { return address == "up" }

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := Run(ctx, cfg); err == nil || !maps.Equal(s.successors, map[string]bool{"s3": true}) {
			t.Errorf("got the successors %v and the error %v, want only s3, and the end of the wait", s.successors, err)
		}
	})
}

func TestNextLevelNeedsAGate(t *testing.T) {
	if api.Level > 1 {
		t.Error(
			"Run rewrites objects at the start of the first upgraded server, beside servers of the previous level: " +
				"let the conversions of the new level wait until the cluster has it, and then delete this test",
		)
	}
}

func TestServersWaitUntilNoEarlyBuildCanReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const token = `{"meta":{"name":"ci"},"spec":{"role":"admin"}}`

		s := newStore(t, map[string]string{"/c/.fields/s3": "{}"}) // s3 has been downgraded

		startEarlyBuild := func(name string) {
			put(t, s, "/c/servers/"+name, fmt.Sprintf(`{"meta":{"name":%q},"spec":{"peer":"a:1"},`+
				`"status":{"version":"0.0.0","started_at":%q}}`, name, time.Now().Format(time.RFC3339)))
		}

		var started atomic.Int32

		upgrade := func(name string) (stop func()) {
			ctx, stop := context.WithCancel(t.Context())

			go func() {
				if Run(ctx, newConfig(s, name)) == nil {
					started.Add(1)
				}
			}()

			time.Sleep(time.Minute)

			return stop
		}

		for _, name := range []string{"s1", "s2", "s3"} {
			startEarlyBuild(name)
		}

		stop := upgrade("s1")
		stop()
		startEarlyBuild("s1") // a rollback

		upgrade("s2")
		upgrade("s3")
		put(t, s, "/c/tokens/ci", token)
		time.Sleep(time.Minute)

		if got := dump(t, s)["/c/tokens/ci"]; started.Load() != 0 || got != token {
			t.Fatalf("beside an early build: %d servers have started, and the token is %s", started.Load(), got)
		}

		upgrade("s1")

		if got := dump(t, s)["/c/tokens/ci"]; started.Load() != 3 || got == token {
			t.Errorf("%d servers have started, and the token is %s: want 3, and a migrated token", started.Load(), got)
		}
	})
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
