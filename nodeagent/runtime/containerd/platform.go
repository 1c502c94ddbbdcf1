//go:build linux

package containerd

import (
	"context"
	"fmt"
	goruntime "runtime"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
)

// maxNamedPlatforms limits how much of a hostile index gets into a message.
const maxNamedPlatforms = 8

// selectManifest returns the manifest of an image for the platform of this node.
func selectManifest(ctx context.Context, blobs content.Provider, root ocispec.Descriptor) (ocispec.Manifest, error) {
	// Containers get their manifest from the same function, so an index cannot lead them to another one.
	matcher := &platformMatcher{MatchComparer: platforms.Default()}
	manifest, err := images.Manifest(ctx, blobs, root, matcher)

	// The library returns the same error as for a manifest that the registry lacks.
	if errdefs.IsNotFound(err) && !matcher.hasMatched && len(matcher.others) > 0 {
		return manifest, matcher.newError()
	}

	return manifest, err
}

// checkPlatform returns an error if the config of an image names a system or CPU that this node does not have.
// A config that names no CPU passes, because it does not show that the image cannot run here.
func checkPlatform(ctx context.Context, blobs content.Provider, config ocispec.Descriptor) error {
	platform, err := images.ConfigPlatform(ctx, blobs, config)
	if err != nil || platform.Architecture == "" {
		return err
	}

	platform.Variant = "" // the library does not detect that a CPU has amd64/v2 or later

	if matcher := (platformMatcher{MatchComparer: platforms.Default()}); !matcher.Match(platform) {
		return matcher.newError()
	}

	return nil
}

// platformMatcher remembers the platforms that it was offered.
type platformMatcher struct {
	platforms.MatchComparer
	hasMatched bool
	others     []string
}

func (m *platformMatcher) Match(platform ocispec.Platform) bool {
	if m.MatchComparer.Match(platform) {
		m.hasMatched = true
		return true
	}

	name := fmt.Sprintf("%.32s", platforms.Format(platform))
	isAttestation := platform.OS == "unknown"

	if !isAttestation && len(m.others) < maxNamedPlatforms && !slices.Contains(m.others, name) {
		m.others = append(m.others, name)
	}

	return false
}

func (m *platformMatcher) newError() error {
	const own = "linux/" + goruntime.GOARCH

	advice := "build it with docker build --platform " + own

	// The image may list any text, so only the architectures of our nodes get into the advice.
	for _, arch := range []string{"amd64", "arm64"} {
		isOffered := func(name string) bool { return strings.HasPrefix(name, "linux/"+arch) }
		if arch != goruntime.GOARCH && slices.ContainsFunc(m.others, isOffered) {
			advice += ", or " + api.AdviseArchitectures([]string{arch})
		}
	}

	return &registry.Error{
		Message: "the image is only for " + strings.Join(m.others, ", ") + ", and the node is " + own,
		Advice:  advice,
	}
}
