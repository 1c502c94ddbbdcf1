package image_test

import (
	"context"
	"errors"
	"io"
	"reflect"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/image"
)

// An image that was loaded into another node is copied from there without asking a
// registry, unless the pod's policy requires that. An archive with another image is
// rejected.
func TestFromAnotherNode(t *testing.T) {
	other := image.New(image.Config{Runtime: fake.New()})

	imgs, err := other.Import(t.Context(), strings.NewReader("missing:2 forever"))
	if err != nil || len(imgs) != 1 {
		t.Fatalf("import: got %v (%v), want one image", imgs, err)
	}

	web := imgs[0]
	var archive strings.Builder
	if err := other.Export(t.Context(), web.Reference, web.Digest, func() io.Writer { return &archive }); err != nil {
		t.Fatal(err)
	}

	if err := other.Export(t.Context(), web.Reference, "sha256:0", nil); !errors.Is(err, runtime.ErrNotFound) {
		t.Errorf("another digest is exported: got %v, want %v", err, runtime.ErrNotFound)
	}

	rt := newCounting()
	sent := archive.String()
	answer := error(nil)
	s := image.New(image.Config{
		Runtime: rt,
		FetchLoaded: func(_ context.Context, reference string) (*image.Archive, error) {
			if reference != web.Reference || answer != nil {
				return nil, answer
			}

			return &image.Archive{
				Reference: web.Reference,
				Digest:    web.Digest,
				Size:      int64(len(sent)),
				Body:      io.NopCloser(strings.NewReader(sent)),
			}, nil
		},
	})
	rt.SetDelays(0, 0)
	var done, total int64
	f := runtime.Fetch{
		Reference: web.Reference,
		Progress: func(d, all int64) {
			done = d
			total = all
		},
	}

	sent = strings.Replace(archive.String(), "forever", "exit=0", 1)

	img, err := s.Ensure(t.Context(), f, "")
	if !errors.Is(err, runtime.ErrUnavailable) || !strings.Contains(err.Error(), "loaded by hand") {
		t.Errorf("archive with another image: got %+v (%v), want %v", img, err, runtime.ErrUnavailable)
	}

	sent = archive.String()
	answer = errors.New("none of w1, w2 is available now")

	_, err = s.Ensure(t.Context(), f, "")
	if !errors.Is(err, runtime.ErrUnavailable) || !strings.Contains(err.Error(), "none of w1, w2") {
		t.Errorf("no node sends the image: got %v, want %v with the names of the nodes", err, runtime.ErrUnavailable)
	}

	answer = nil

	if _, err := s.Ensure(t.Context(), f, image.Always); !errors.Is(err, runtime.ErrUnavailable) {
		t.Errorf("the registry is to be asked: got %v, want %v", err, runtime.ErrUnavailable)
	}

	asked := rt.pulls.Load()

	if img, err := s.Ensure(t.Context(), f, ""); err != nil || !reflect.DeepEqual(img, web) ||
		done != int64(len(sent)) || total != done {
		t.Errorf("got %+v after %d of %d, want %+v: %v", img, done, total, web, err)
	}

	if n := rt.pulls.Load(); n != asked {
		t.Errorf("the registry was asked %d more times", n-asked)
	}

	img, err = s.Ensure(t.Context(), runtime.Fetch{Reference: "nginx:1"}, "")
	if err != nil || rt.pulls.Load() != asked+1 {
		t.Errorf("image that no node has: got %+v (%v), want one pull from its registry", img, err)
	}
}
