package api

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"
)

// drawTemplate draws a declared template. References can repeat, and can have a digest.
func drawTemplate(t *rapid.T) PodTemplate {
	ref := rapid.Custom(func(t *rapid.T) string {
		r := rapid.SampledFrom([]string{
			"nginx", "nginx:1", "r.example:5000/a/b:2", strings.Repeat("long", 125),
		}).Draw(t, "reference")
		if rapid.IntRange(0, 3).Draw(t, "digest") == 0 && len(r) < 400 {
			r += "@" + testDigest(9)
		}

		return r
	})
	p := PodTemplate{
		Container: Container{Image: ref.Draw(t, "main")},
		Init:      []Init{},
		Sidecars:  map[string]Container{},
	}
	for i := range rapid.IntRange(0, 2).Draw(t, "init") {
		image := ""
		if rapid.Bool().Draw(t, "own") {
			image = ref.Draw(t, "init image")
		}

		p.Init = append(p.Init, Init{Name: fmt.Sprintf("i%d", i), Image: image})
	}

	for i := range rapid.IntRange(0, 2).Draw(t, "sidecars") {
		p.Sidecars[fmt.Sprintf("s%d", i)] = Container{Image: ref.Draw(t, "sidecar image")}
	}

	return p
}

func testDigest(n int) string { return fmt.Sprintf("sha256:%064x", n) }

// TestPinned requires that DigestsOf returns the digests that Pinned added, that only
// references with an unknown digest stay without one, that all references stay valid, and
// that a second call changes nothing.
func TestPinned(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		declared := drawTemplate(t)

		effective := Clone(declared).withDefaults()
		before := Clone(effective)
		images := map[string]string{}
		for i, ref := range effective.Floating() {
			if rapid.Bool().Draw(t, "known") {
				images[ref] = testDigest(i)
			}
		}

		pinned := effective.Pinned(images)
		if !reflect.DeepEqual(effective, before) {
			t.Fatal("Pinned changed the original template")
		}

		maps.DeleteFunc(images, func(ref, digest string) bool { return len(ref)+1+len(digest) > maxImage })

		if got := DigestsOf(declared, pinned); !maps.Equal(got, images) {
			t.Fatalf("DigestsOf returned %v, want %v", got, images)
		}

		for _, ref := range pinned.Floating() {
			if images[ref] != "" {
				t.Fatalf("%s has a known digest and was not pinned", ref)
			}
		}

		if again := pinned.Pinned(images); !reflect.DeepEqual(again, pinned) {
			t.Fatalf("a second call of Pinned changed the template to %+v, want %+v", again, pinned)
		}

		for _, c := range pinned.All() {
			if err := checkImage(c.Image); err != nil {
				t.Fatal(err)
			}
		}

		for _, at := range declared.ImagePaths() {
			if at.Reference == "" {
				t.Fatalf("ImagePaths returned %s without a reference", at.Path)
			}
		}
	})
}

// TestFloatingWithPullAlways requires that no references are pinned with pull = "always",
// because each start resolves the tag again.
func TestFloatingWithPullAlways(t *testing.T) {
	p := PodTemplate{
		Container: Container{Image: "nginx:1"},
		Init:      []Init{{Name: "a"}},
		Sidecars:  map[string]Container{"log": {Image: "log"}},
	}.withDefaults()
	if got := p.Floating(); !slices.Equal(got, []string{"log", "nginx:1"}) {
		t.Errorf("Floating returned %v, want log and nginx:1", got)
	}

	p.Pull = PullAlways
	if got := p.Floating(); got != nil {
		t.Errorf("Floating returned %v with pull = always, want none", got)
	}
}

func TestShortImage(t *testing.T) {
	for ref, want := range map[string]string{
		"nginx:1":                  "nginx:1",
		"nginx:1@" + testDigest(1): "nginx:1@sha256:000000000000",
	} {
		t.Run(ref, func(t *testing.T) {
			if got := ShortImage(ref); got != want {
				t.Errorf("ShortImage(%q) = %q, want %q", ref, got, want)
			}
		})
	}
}
