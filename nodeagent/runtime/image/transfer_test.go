package image_test

import (
	"bytes"
	"context"
	"errors"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/image"
)

// peer is a cluster with one other node.
type peer struct {
	*image.Store
	images []*api.Image
}

func (p peer) ListUsableImages(context.Context, string) ([]*api.Image, error) { return p.images, nil }
func (p peer) ReportCopy(context.Context, *api.Image, bool) error             { return nil }

func (p peer) OpenLoaded(ctx context.Context, i *api.Image, _ string, omit []string) (io.ReadCloser, error) {
	return p.OpenPulled(ctx, runtime.Fetch{Reference: api.NameOnNodes(i)}, omit)
}

func (p peer) OpenPulled(ctx context.Context, f runtime.Fetch, omit []string) (io.ReadCloser, error) {
	var archive bytes.Buffer

	err := p.Export(ctx, f.Reference, []string{f.Grant, f.DefaultGrant}, omit, func() io.Writer { return &archive })

	return io.NopCloser(&archive), err
}

// load gives a store an image of the namespace shop, and returns its object.
func load(t *testing.T, s *image.Store, name string) *api.Image {
	t.Helper()

	return loadInto(t, s, "shop", name)
}

func loadInto(t *testing.T, s *image.Store, namespace, name string) *api.Image {
	t.Helper()

	archive := archivetest.Build(name, "base", "layer of "+name)

	found, err := imagearchive.Read(bytes.NewReader(archive), int64(len(archive)), nil)
	if err != nil {
		t.Fatal(err)
	}

	object := &api.Image{Meta: api.Meta{Namespace: namespace}, Spec: found[0].Spec}
	if _, err := s.Receive(t.Context(), api.NameOnNodes(object), nil, bytes.NewReader(archive)); err != nil {
		t.Fatal(err)
	}

	return object
}

func TestLoadedNameNeverReachesARegistry(t *testing.T) {
	other := image.New(image.Config{Runtime: fake.New()})
	web := load(t, other, "web:1")

	rt := newCounting()
	rt.SetDelays(0, 0)

	s := image.New(image.Config{Runtime: rt, Cluster: peer{other, []*api.Image{web}}})

	for _, policy := range []string{image.Never, image.IfAbsent, image.Always} {
		img, err := s.Ensure(t.Context(), runtime.Fetch{Namespace: "shop", Reference: "web:1"}, policy)
		if err != nil || img.Digest != web.Spec.Digest {
			t.Errorf("pull = %s: got %+v (%v), want the loaded image", policy, img, err)
		}
	}

	unknown := "web@" + fake.Digest("web", fake.Serve())
	for _, reference := range []string{"web:2", unknown, api.NameOnNodes(web)} {
		_, err := s.Ensure(t.Context(), runtime.Fetch{Namespace: "shop", Reference: reference}, image.IfAbsent)
		if !errors.Is(err, runtime.ErrUnavailable) || rt.pulls.Load() > 0 {
			t.Errorf("%s: got %v after %d pulls, want it unavailable without any", reference, err, rt.pulls.Load())
		}

		if reference == "web:2" && !errors.Is(err, runtime.ErrNotLoaded) {
			t.Errorf("%s: got %v, want %v", reference, err, runtime.ErrNotLoaded)
		}
	}

	for _, reference := range []string{web.Spec.Reference(), api.NameOnNodes(web)} {
		if img, err := s.Ensure(t.Context(), runtime.Fetch{Namespace: "other", Reference: reference}, ""); err == nil {
			t.Errorf("another namespace gets %+v as %s", img, reference)
		}
	}
}

func TestLoadKeepsTheRegistryOfEarlierReleases(t *testing.T) {
	other := image.New(image.Config{Runtime: fake.New()})
	s := image.New(image.Config{Runtime: fake.New(), Cluster: peer{other, []*api.Image{load(t, other, "web:2")}}})

	earlier := runtime.Fetch{Namespace: "shop", Reference: "web:1@" + fake.Digest("web:1", fake.Serve())}
	if _, err := s.Ensure(t.Context(), earlier, image.IfAbsent); err != nil {
		t.Errorf("got %v, want the image from its registry", err)
	}
}

func TestFullDiskTakesOnlySpareLoadedImages(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var inUse []string

		s := image.New(image.Config{
			Runtime: fake.New(),
			Node:    "w1",
			InUse:   func() []string { return inUse },
			Disk:    func() (int64, int64, error) { return 1 << 40, 1 << 40, nil },
		})

		here, elsewhere := []string{"w1"}, []string{"w2", "w3", "w4"}

		var objects []*api.Image

		for name, status := range map[string]api.ImageStatus{
			"kept-for-rollback": {Use: api.ImageInHistory, Nodes: here},
			"kept-for-pod":      {Use: api.ImageInUse, Nodes: elsewhere},
			"surplus":           {Use: api.ImageInUse, Nodes: elsewhere},
			"unused":            {UnusedSince: time.Now(), Nodes: here},
		} {
			object := load(t, s, name+":1")
			object.Status = status
			objects = append(objects, object)

			if name == "kept-for-pod" {
				inUse = []string{object.Spec.Reference()}
			}
		}

		s.SetLoaded(objects)
		time.Sleep(time.Hour)

		if err := s.Collect(t.Context()); err != nil {
			t.Fatal(err)
		}

		left, err := s.List(t.Context())
		isSpare := func(img runtime.Image) bool { return !strings.Contains(img.Reference, "/kept-") }

		if len(left) != 2 || slices.ContainsFunc(left, isSpare) {
			t.Errorf("got the images %+v (%v), want the two to keep", left, err)
		}
	})
}

func TestPrivateImageIsCopiedOnlyForItsGrant(t *testing.T) {
	private, _ := fake.Named("private:1")
	owner := runtime.Fetch{
		Reference:   "private:1@" + fake.Digest("private:1", private),
		Credentials: runtime.Credentials{Username: "shop", Password: "sesame"},
		Grant:       "shop/pull/1",
	}

	other := image.New(image.Config{Runtime: fake.New()})
	if _, err := other.Ensure(t.Context(), owner, ""); err != nil {
		t.Fatal(err)
	}

	rt := fake.New()
	rt.SetRegistry(func(string) (fake.Image, bool) { return fake.Image{}, false })

	s := image.New(image.Config{Runtime: rt, Cluster: peer{Store: other}})

	for range 2 { // without and with a copy on the node
		for _, grant := range []string{"", "other/pull/1"} {
			stranger := runtime.Fetch{Reference: owner.Reference, Grant: grant}
			if img, err := s.Ensure(t.Context(), stranger, ""); err == nil {
				t.Errorf("the grant %q gets %+v", grant, img)
			}
		}

		if _, err := s.Ensure(t.Context(), owner, ""); err != nil {
			t.Errorf("with the credentials: %v", err)
		}
	}
}

// The default pull secret has got a new password since the image was pulled, and the registry refuses that.
func TestRefusedImageIsCopiedAndStaysPrivate(t *testing.T) {
	private, _ := fake.Named("private:1")
	first := runtime.Fetch{
		Reference:    "private:1@" + fake.Digest("private:1", private),
		Credentials:  runtime.Credentials{Username: "shop", Password: "sesame"},
		Grant:        "shop/pull/1",
		DefaultGrant: "shop/uid",
	}

	for name, test := range map[string]struct {
		login   runtime.Credentials
		hasCopy bool
	}{
		"expired password":             {login: runtime.Credentials{Username: "shop", Password: "expired"}},
		"secret for another registry":  {},
		"only this node has the image": {hasCopy: true},
	} {
		t.Run(name, func(t *testing.T) {
			other := image.New(image.Config{Runtime: fake.New()})
			s := image.New(image.Config{Runtime: fake.New(), Cluster: peer{Store: other}})

			holder := other
			if test.hasCopy {
				holder = s
			}

			if _, err := holder.Ensure(t.Context(), first, ""); err != nil {
				t.Fatal(err)
			}

			f := first
			f.Credentials = test.login
			f.Grant = "shop/pull/2"

			if _, err := s.Ensure(t.Context(), f, image.Always); !errors.Is(err, runtime.ErrRefused) {
				t.Errorf("pull = always: got %v, want %v", err, runtime.ErrRefused)
			}

			_, copyErr := s.Ensure(t.Context(), f, "")
			if _, err := s.Lookup(t.Context(), f, ""); copyErr != nil || err != nil {
				t.Errorf("the replacement: got %v, and then %v, want the image", copyErr, err)
			}

			// These are pods without a secret, of another namespace, and with a secret that was created again.
			for grant, defaultGrant := range map[string]string{
				"": "", "bazaar/pull/2": "bazaar/uid", "shop/pull/3": "shop/new-uid",
			} {
				f.Grant, f.DefaultGrant = grant, defaultGrant

				if _, err := s.Ensure(t.Context(), f, ""); !errors.Is(err, runtime.ErrRefused) {
					t.Errorf("the same login with the grant %q: got %v, want %v", f.Grant, err, runtime.ErrRefused)
				}
			}
		})
	}
}

// After the restore of an older store, the node has images without an object.
func TestUnknownImagesStayForADayOrWhilePodsUseThem(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var inUse []string

		rt := fake.New()
		s := image.New(image.Config{Runtime: rt, Cluster: peer{}, InUse: func() []string { return inUse }})

		inUse = []string{load(t, s, "used:1").Spec.Reference()}
		load(t, s, "unknown:1")
		s.SetLoaded(nil)
		s.UpdateLoaded(api.WatchEvent[*api.Image]{Type: api.EventDelete, Object: load(t, s, "deleted:1")})

		go func() { _ = s.Run(t.Context()) }() // it ends with the test

		for _, want := range []int{2, 1, 1} {
			time.Sleep(api.ImageRetention - time.Hour)

			if got, err := rt.Images(t.Context()); len(got) != want {
				t.Errorf("got the images %+v (%v), want %d", got, err, want)
			}
		}
	})
}

func TestLoadedImageIsFoundWithoutAServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := image.Config{Runtime: fake.New(), Cluster: peer{}, Path: t.TempDir() + "/images.json"}

		s := image.New(cfg)
		web := load(t, s, "web:1")
		s.SetLoaded([]*api.Image{web})

		go func() { _ = s.Run(t.Context()) }() // it ends with the test

		synctest.Wait()

		img, err := image.New(cfg).Lookup(t.Context(), runtime.Fetch{Namespace: "shop", Reference: "web:1"}, "")
		if err != nil || img.Digest != web.Spec.Digest {
			t.Errorf("after a restart: got %+v (%v), want the loaded image", img, err)
		}
	})
}

func TestDeletedImageGoesAtOnceUnlessAPodNamesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var inUse []string

		rt := fake.New()
		s := image.New(image.Config{Runtime: rt, Cluster: peer{}, InUse: func() []string { return inUse }})
		s.SetLoaded(nil)

		used, renamed := load(t, s, "kept-for-pod:1"), load(t, s, "renamed:1")
		inUse = []string{used.Spec.Reference(), "other@" + renamed.Spec.Digest}

		for _, object := range []*api.Image{used, renamed, load(t, s, "kept-by-load:1")} {
			s.UpdateLoaded(api.WatchEvent[*api.Image]{Type: api.EventDelete, Object: object})
		}

		load(t, s, "kept-by-load:1")

		go func() { _ = s.Run(t.Context()) }() // it ends with the test

		synctest.Wait()

		left, err := rt.Images(t.Context())
		isSpare := func(img runtime.Image) bool { return !strings.Contains(img.Reference, "/kept-") }

		if len(left) != 2 || slices.ContainsFunc(left, isSpare) {
			t.Errorf("got the images %+v (%v), want the two to keep", left, err)
		}
	})
}

// recordingPeer records how many layers each copy omits.
type recordingPeer struct {
	peer
	omitted   []int
	failsThin bool
}

func (p *recordingPeer) OpenLoaded(ctx context.Context, i *api.Image, _ string, omit []string) (io.ReadCloser, error) {
	p.omitted = append(p.omitted, len(omit))

	if p.failsThin && len(omit) > 0 {
		omit = i.Spec.Layers
	}

	return p.peer.OpenLoaded(ctx, i, "", omit)
}

func TestCopyOmitsOnlyLayersOfItsNamespace(t *testing.T) {
	for name, test := range map[string]struct {
		owner     string // of the image with the same base that the node has
		failsThin bool
		want      []int
	}{
		"same namespace":     {owner: "shop", want: []int{1}},
		"other namespace":    {owner: "bank", want: []int{0}},
		"a layer is missing": {owner: "shop", failsThin: true, want: []int{1, 0}},
	} {
		t.Run(name, func(t *testing.T) {
			other := image.New(image.Config{Runtime: fake.New()})
			web := load(t, other, "web:2")
			source := &recordingPeer{peer: peer{other, []*api.Image{web}}, failsThin: test.failsThin}

			s := image.New(image.Config{Runtime: fake.New(), Cluster: source})
			s.SetLoaded([]*api.Image{web, loadInto(t, s, test.owner, "worker:1")})

			_, err := s.Ensure(t.Context(), runtime.Fetch{Namespace: "shop", Reference: "web:2"}, image.IfAbsent)
			if err != nil || !slices.Equal(source.omitted, test.want) {
				t.Errorf("the copies omit %v layers (%v), want %v", source.omitted, err, test.want)
			}
		})
	}
}
