//go:build linux

package containerd

import (
	"cmp"
	"errors"
	goruntime "runtime"
	"strings"
	"testing"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/plugins/content/local"
	"github.com/containerd/platforms"
	"github.com/opencontainers/go-digest"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
)

func TestOtherPlatformIsNamed(t *testing.T) {
	files := archivetest.Files{}
	listed := func(system, architecture string) ocispec.Descriptor {
		manifest := files.AddImage(system, architecture)
		manifest.Platform = &platforms.Platform{OS: system, Architecture: architecture}

		return manifest
	}

	own := listed("linux", goruntime.GOARCH)
	other := listed("linux", "s390x")
	missing := own
	missing.Digest = digest.FromString("missing")

	cases := map[string]struct {
		root ocispec.Descriptor
		want string
	}{
		"both":             {files.AddIndex(other, own), "accepted"},
		"with attestation": {files.AddIndex(other, listed("unknown", "unknown")), "only for linux/s390x, and"},
		"nested":           {files.AddIndex(files.AddIndex(other)), "only for linux/s390x, and"},
		"without index":    {files.AddImage("linux", "s390x"), "only for linux/s390x, and"},
		"Windows":          {files.AddImage("windows", goruntime.GOARCH), "only for windows/"},
		"no platform":      {files.AddImage("", ""), "accepted"},
		"missing manifest": {files.AddIndex(other, missing), "not found"},
	}

	store, err := local.NewStore(t.TempDir())
	for name, text := range files {
		blob := ocispec.Descriptor{Digest: digest.FromString(text), Size: int64(len(text))}
		err = cmp.Or(err, content.WriteBlob(t.Context(), store, name, strings.NewReader(text), blob))
	}

	if err != nil {
		t.Fatal(err)
	}

	for name, c := range cases {
		manifest, err := selectManifest(t.Context(), store, c.root)
		if err == nil {
			err = checkPlatform(t.Context(), store, manifest.Config)
		}

		if got := cmp.Or(err, errors.New("accepted")).Error(); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}

func TestOtherArchitectureGetsAPlacement(t *testing.T) {
	other := map[string]string{"amd64": "arm64", "arm64": "amd64"}[goruntime.GOARCH]

	for offered, want := range map[string]string{
		"linux/" + other:   `, or set placement = { require = { arch = "` + other + `" } }`,
		"windows/" + other: "",
		"linux/s390x":      "",
	} {
		matcher := platformMatcher{MatchComparer: platforms.Default()}
		matcher.Match(platforms.MustParse(offered))

		failure, _ := errors.AsType[*registry.Error](matcher.newError())
		if _, got, _ := strings.Cut(failure.Advice, "linux/"+goruntime.GOARCH); got != want {
			t.Errorf("%s: got the advice %q, want %q after the platform to build for", offered, failure.Advice, want)
		}
	}
}
