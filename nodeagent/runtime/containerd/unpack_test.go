//go:build linux

package containerd

import (
	"context"
	"errors"
	"testing"

	"github.com/containerd/containerd/v2/core/diff"
	"github.com/containerd/containerd/v2/core/mount"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// recordingApplier remembers the mounts that it gets, and unpacks nothing.
type recordingApplier struct{ mounts []mount.Mount }

func (r *recordingApplier) Apply(
	_ context.Context, blob ocispec.Descriptor, mounts []mount.Mount, _ ...diff.ApplyOpt,
) (ocispec.Descriptor, error) {
	r.mounts = mounts
	return blob, errors.ErrUnsupported
}

// containerd would mount a bind mount, through which a guest agent could freeze the node's disk too early.
func TestBottomLayerIsUnpackedWithoutAMount(t *testing.T) {
	next := &recordingApplier{}
	applier := &durableApplier{next: next}

	_, _ = applier.Apply(t.Context(), ocispec.Descriptor{}, []mount.Mount{{Type: "bind", Source: "/snapshots/1/fs"}})

	if got := next.mounts; len(got) != 1 || got[0].Type != "overlay" || findUpperDir(got) != "/snapshots/1/fs" {
		t.Errorf("got %+v, want an overlay with the directory of the snapshot", got)
	}
}
