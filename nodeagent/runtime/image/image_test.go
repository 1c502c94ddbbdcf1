package image_test

import (
	"context"
	"errors"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/image"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// counting counts pulls, and how many run in parallel.
type counting struct {
	*fake.Runtime

	pulls, now atomic.Int32

	mu   sync.Mutex
	most int32
}

func (c *counting) Pull(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	c.pulls.Add(1)

	c.mu.Lock()
	c.most = max(c.most, c.now.Add(1))
	c.mu.Unlock()

	defer c.now.Add(-1)

	return c.Runtime.Pull(ctx, f)
}

func newCounting() *counting {
	c := &counting{Runtime: fake.New()}
	c.SetDelays(10*time.Second, 0)

	return c
}

func TestFetchedOnceForAll(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := newCounting()

		s := image.New(image.Config{Runtime: rt})
		var wg sync.WaitGroup
		for range 20 {
			wg.Go(func() {
				img, err := s.Ensure(t.Context(), runtime.Fetch{Reference: "nginx:1"}, "")
				if err != nil || img.Reference != "docker.io/library/nginx:1" {
					t.Errorf("got %+v (%v), want nginx:1", img, err)
				}
			})
		}

		wg.Wait()

		if n := rt.pulls.Load(); n != 1 {
			t.Errorf("pulled %d times, want 1", n)
		}
	})
}

func TestFewAtATime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := newCounting()

		s := image.New(image.Config{Runtime: rt})
		var wg sync.WaitGroup
		for _, ref := range strings.Fields("a:1 b:1 c:1 d:1 e:1 f:1 g:1 h:1") {
			wg.Go(func() {
				if _, err := s.Ensure(t.Context(), runtime.Fetch{Reference: ref}, ""); err != nil {
					t.Error(err)
				}
			})
		}

		wg.Wait()

		if n := rt.most; n != 3 {
			t.Errorf("got %d pulls at a time, want 3", n)
		}
	})
}

// If the caller that pulls an image is cancelled, others that wait for the image still
// get it.
func TestCancelledPullDoesNotAffectOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := image.New(image.Config{Runtime: newCounting()})
		ctx, cancel := context.WithCancel(t.Context())
		var wg sync.WaitGroup
		wg.Go(func() {
			if _, err := s.Ensure(ctx, runtime.Fetch{Reference: "nginx:1"}, ""); !errors.Is(err, context.Canceled) {
				t.Errorf("the cancelled pull: got %v, want %v", err, context.Canceled)
			}
		})
		time.Sleep(time.Second)
		wg.Go(func() {
			if _, err := s.Ensure(t.Context(), runtime.Fetch{Reference: "nginx:1"}, ""); err != nil {
				t.Error(err)
			}
		})
		time.Sleep(time.Second)
		cancel()
		wg.Wait()
	})
}

func TestMissingImageIsUnavailable(t *testing.T) {
	s := image.New(image.Config{Runtime: fake.New()})

	_, err := s.Ensure(t.Context(), runtime.Fetch{Reference: "missing:1"}, "")
	if !errors.Is(err, runtime.ErrUnavailable) {
		t.Errorf("got %v, want %v", err, runtime.ErrUnavailable)
	}
}

// An image that was pulled with credentials is not available to pods without valid ones.
// Credentials that were accepted once need no registry again.
func TestPrivateStaysPrivate(t *testing.T) {
	good := runtime.Fetch{
		Reference:   "private:1",
		Credentials: runtime.Credentials{Username: "shop", Password: "sesame"},
	}
	other := runtime.Fetch{
		Reference:   "private:1",
		Credentials: runtime.Credentials{Username: "bazaar", Password: "sesame"},
	}
	nobody := runtime.Fetch{Reference: "private:1"}
	wrong := runtime.Fetch{
		Reference:   "private:1",
		Credentials: runtime.Credentials{Username: "shop", Password: "guess"},
	}
	rt := fake.New()
	path := t.TempDir() + "/images.json"
	s := image.New(image.Config{Runtime: rt, Path: path})
	ensure := func(f runtime.Fetch, want error) {
		t.Helper()

		if _, err := s.Ensure(t.Context(), f, ""); !errors.Is(err, want) {
			t.Errorf("%s gets %v, want %v", f.Credentials.Username, err, want)
		}
	}
	ensure(nobody, runtime.ErrRefused)
	ensure(good, nil)
	ensure(nobody, runtime.ErrRefused)
	ensure(wrong, runtime.ErrRefused)

	if _, err := s.Lookup(t.Context(), other, ""); !errors.Is(err, runtime.ErrNotFound) {
		t.Errorf("unproved credentials: got %v, want %v", err, runtime.ErrNotFound)
	}

	ensure(other, nil)
	rt.SetRegistry(func(string) (fake.Image, bool) { return fake.Image{}, false }) // cut off
	ensure(good, nil)
	ensure(nobody, runtime.ErrUnavailable)
	s = image.New(image.Config{Runtime: rt, Path: path}) // after a restart
	ensure(good, nil)
	ensure(other, nil)
	ensure(nobody, runtime.ErrUnavailable)
}

// recording remembers for which images a registry has got a password.
type recording struct {
	*fake.Runtime

	logins []string
}

func (r *recording) record(f runtime.Fetch) runtime.Fetch {
	if f.Credentials.Password != "" {
		r.logins = append(r.logins, f.Reference)
	}

	return f
}

func (r *recording) Pull(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	return r.Runtime.Pull(ctx, r.record(f))
}

func (r *recording) Resolve(ctx context.Context, f runtime.Fetch) (string, error) {
	return r.Runtime.Resolve(ctx, r.record(f))
}

func TestAnonymousFirstSendsThePasswordOnlyOnDemand(t *testing.T) {
	rt := &recording{Runtime: fake.New()}
	s := image.New(image.Config{Runtime: rt})
	login := runtime.Credentials{Username: "shop", Password: "sesame"}

	for _, ref := range []string{"nginx:1", "private:1", "nginx:1", "private:1"} { // pulled, and then confirmed
		f := runtime.Fetch{Reference: ref, Credentials: login, AnonymousFirst: true}
		if _, err := s.Ensure(t.Context(), f, image.Always); err != nil {
			t.Fatalf("%s: %v", ref, err)
		}
	}

	if want := []string{"private:1", "private:1"}; !slices.Equal(rt.logins, want) {
		t.Errorf("got the password sent for %q, want %q", rt.logins, want)
	}

	if _, err := s.Lookup(
		t.Context(),
		runtime.Fetch{Reference: "private:1"},
		"",
	); !errors.Is(
		err,
		runtime.ErrNotFound,
	) {
		t.Errorf("without credentials: got %v, want %v", err, runtime.ErrNotFound)
	}
}

func TestPolicies(t *testing.T) {
	rt := newCounting()
	rt.SetDelays(0, 0)

	s := image.New(image.Config{Runtime: rt})
	f := runtime.Fetch{Reference: "nginx:1"}
	if _, err := s.Ensure(t.Context(), f, image.Never); !errors.Is(err, runtime.ErrUnavailable) {
		t.Errorf("never: got %v, want %v", err, runtime.ErrUnavailable)
	}

	old, err := s.Ensure(t.Context(), f, image.IfAbsent)
	if err != nil {
		t.Fatal(err)
	}

	if _, err := s.Ensure(t.Context(), f, image.Never); err != nil {
		t.Errorf("policy never, image on the node: got %v, want no error", err)
	}

	// the tag moves
	rt.SetRegistry(func(string) (fake.Image, bool) {
		return fake.Image{Script: []string{"print=new", "forever"}}, true
	})

	if img, err := s.Ensure(t.Context(), f, image.IfAbsent); err != nil || img.Digest != old.Digest {
		t.Errorf("if_absent: got %+v (%v), want the old image", img, err)
	}

	if img, err := s.Ensure(t.Context(), f, image.Always); err != nil || img.Digest == old.Digest {
		t.Errorf("always: got %+v (%v), want the new image", img, err)
	}

	if n := rt.pulls.Load(); n != 2 {
		t.Errorf("pulled %d times, want 2", n)
	}

	if _, err := s.Ensure(t.Context(), f, image.Always); err != nil || rt.pulls.Load() != 2 {
		t.Errorf("policy always, unchanged image: got %d pulls (%v), want 2", rt.pulls.Load(), err)
	}
}

// If the disk is nearly full, unused images are removed, those that were unused for
// longest first.
func TestCollect(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		rt := fake.New()
		used := int64(50 << 20)
		needed := []string{"needed:1"}

		s := image.New(image.Config{
			Runtime: rt,
			InUse:   func() []string { return needed },
			Disk:    func() (int64, int64, error) { return used, 100 << 20, nil },
		})
		for _, ref := range []string{"needed:1", "old:1", "older:1", "recent:1"} {
			if _, err := s.Ensure(t.Context(), runtime.Fetch{Reference: ref}, ""); err != nil {
				t.Fatal(err)
			}
		}

		load(t, s, "loaded:1")

		time.Sleep(time.Hour)

		for _, ref := range []string{"old:1", "recent:1"} {
			if _, err := s.Ensure(t.Context(), runtime.Fetch{Reference: ref}, ""); err != nil {
				t.Fatal(err)
			}

			time.Sleep(10 * time.Minute)
		}

		left := func() string {
			t.Helper()

			if err := s.Collect(t.Context()); err != nil {
				t.Fatal(err)
			}

			all, err := s.List(t.Context())
			if err != nil {
				t.Fatal(err)
			}

			var names []string
			for _, i := range all {
				name, _, _ := strings.Cut(path.Base(i.Reference), ":")
				names = append(names, strings.TrimSuffix(name, "@sha256"))
			}

			slices.Sort(names)

			return strings.Join(names, " ")
		}
		if got := left(); got != "loaded needed old older recent" {
			t.Errorf("with room: got %q, want %q", got, "loaded needed old older recent")
		}

		used = 86 << 20 // each image is 1 MiB; 11 are too much

		if got := left(); got != "loaded needed" {
			t.Errorf("nearly full: got %q, want %q", got, "loaded needed")
		}
	})
}
