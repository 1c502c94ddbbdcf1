package apiserver

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/etcdstore"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// etcdConfig returns the configuration of an embedded etcd with its data in dir.
func etcdConfig(t testing.TB, dir string) *etcdstore.Config {
	t.Helper()

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	id, err := ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}, "127.0.0.1")
	if err != nil {
		t.Fatal(err)
	}

	files := filepath.Join(t.TempDir(), "identity")
	if err := id.Save(files); err != nil {
		t.Fatal(err)
	}

	cert, key, pem := pki.FilePaths(files)

	return &etcdstore.Config{Dir: dir, Name: "s1", PeerCert: cert, PeerKey: key, PeerCA: pem}
}

func openEtcd(t testing.TB, conf *etcdstore.Config) Store {
	t.Helper()
	testkit.SkipIfShort(t, "it starts etcd")

	member, err := etcdstore.Open(t.Context(), *conf)
	if err != nil {
		t.Fatal(err)
	}

	return member
}

// runningServer is a server that runs until stop is called.
type runningServer struct {
	*Server
	c    *client.Client
	stop func()
}

func runEtcd(t testing.TB, dir string) *runningServer {
	return runEtcdWith(t, dir, func(*etcdstore.Config) {})
}

func runEtcdWith(t testing.TB, dir string, change func(*etcdstore.Config)) *runningServer {
	t.Helper()

	path := filepath.Join(dir, "keys.json")
	set, err := keys.Load(path)
	if errors.Is(err, os.ErrNotExist) {
		set, err = keys.New("test")
		if err == nil {
			err = set.Save(path)
		}
	}

	if err != nil {
		t.Fatal(err)
	}

	conf := etcdConfig(t, dir)
	conf.NoSync = true // on a busy disk, fsync can take longer than etcd allows for a request
	change(conf)

	s, err := Open(t.Context(), Config{Store: openEtcd(t, conf), Keys: set})
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	stop := sync.OnceFunc(func() {
		cancel()

		if err := errors.Join(<-done, s.Close()); err != nil {
			t.Error(err)
		}
	})
	t.Cleanup(stop)

	return &runningServer{s, client.InProcess(s.InProcess(system)), stop}
}

// TestEtcdRestart checks that all acknowledged writes survive a restart, and that the fence token
// grows. A watch continues without a gap, or ends with the error gone if its revision was
// compacted.
func TestEtcdRestart(t *testing.T) {
	t.Parallel()

	dir := t.TempDir()
	s := runEtcd(t, dir)

	ctx := t.Context()
	apps := client.Of(s.c, api.Apps)
	var fence int64
	for fence = range s.LeaderTerms(ctx) {
		break
	}

	var wg sync.WaitGroup
	for w := range 4 {
		wg.Go(func() {
			for i := range 25 {
				a := newApp(fmt.Sprintf("w%d-%d", w, i))
				if _, err := apps.Create(ctx, a); err != nil {
					t.Error(err)
				}
			}
		})
	}

	wg.Wait()

	before, rev, err := apps.List(ctx, "", nil)
	if err != nil || len(before) != 100 {
		t.Fatalf("got %d apps, want 100: %v", len(before), err)
	}

	s.stop()
	s = runEtcd(t, dir)
	apps = client.Of(s.c, api.Apps)

	after, rev2, err := apps.List(ctx, "", nil)
	if err != nil || len(after) != 100 || rev2 < rev {
		t.Fatalf("after the restart: got %d apps at revision %d, want 100 at %d or later: %v",
			len(after), rev2, rev, err)
	}

	for i := range after {
		if after[i].Meta.UID != before[i].Meta.UID || after[i].Meta.Revision != before[i].Meta.Revision {
			t.Errorf("%s changed during the restart: %+v", before[i].Meta.Name, after[i].Meta)
		}
	}

	for newFence := range s.LeaderTerms(ctx) {
		if newFence <= fence {
			t.Errorf("fence token after the restart: got %d, want more than %d", newFence, fence)
		}

		break
	}

	_, err = client.Of(s.c.WithFence(func() int64 { return fence }), api.Apps).Create(ctx, newApp("late"))
	wantCode(t, err, api.Precondition)

	for _, err := range client.Watch(ctx, apps, "", nil, 1) {
		wantCode(t, err, api.Gone)
		break
	}

	must(apps.Create(ctx, newApp("new")))(t)

	for ev, err := range client.Watch(ctx, apps, "", nil, rev2) {
		if err != nil {
			t.Fatal(err)
		}

		if ev.Type == api.EventPut {
			if ev.Object.Meta.Name != "new" {
				t.Errorf("first event is for %+v, want app new", ev.Object.Meta)
			}

			break
		}
	}
}

// TestEtcdConcurrency checks concurrent binds and reads with etcd. Other tests do so with the store
// in memory.
func TestEtcdConcurrency(t *testing.T) {
	t.Parallel()

	s := runEtcd(t, t.TempDir())
	ctx := t.Context()
	makeNode(t, s.c, "w1", "1", "10Gi")

	for i := range 40 {
		makePod(t, s.c, fmt.Sprint("p", i), "100m", "16Mi")
	}

	var wg sync.WaitGroup
	var mu sync.Mutex
	bound := 0
	for i := range 40 {
		wg.Go(func() {
			err := tryBind(t, s.c, fmt.Sprint("p", i), "w1")
			if err == nil {
				mu.Lock()
				bound++
				mu.Unlock()
			} else if !api.Is(err, api.Conflict) || !strings.Contains(err.Error(), "does not fit") {
				t.Error(err)
			}
		})
	}

	wg.Wait()

	if bound != 10 {
		t.Errorf("%d pods with 100m were bound to a node with 1 CPU, want 10", bound)
	}

	// A read returns every write that was acknowledged before.
	apps := client.Of(s.c, api.Apps)
	for w := range 4 {
		wg.Go(func() {
			a := newApp(fmt.Sprint("w", w))
			for i := range 50 {
				a.Spec.Image = fmt.Sprint("n:", i)

				put, err := apps.Put(ctx, a)
				if err != nil {
					t.Error(err)
					return
				}

				got, err := apps.Get(ctx, "default", a.Meta.Name)
				if err != nil || got.Meta.Revision < put.Meta.Revision {
					t.Errorf("read returned %+v after the write %+v: %v", got, put.Meta, err)
				}
			}
		})
	}

	wg.Wait()
}
