//go:build linux && !short

package containerd_test

import (
	"testing"

	"github.com/containerd/containerd/v2/core/images"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// The store remembers where an image is unpacked. That changes if containerd loses the image and gets it again.
func TestComputeSpecFindsTheFilesOfAnImageThatWasUnpackedAgain(t *testing.T) {
	p := &pod{t: t, m: acquireBuiltinMachine(t)}
	passwd := regular("etc/passwd", "unpacked:x:41:42::/:/toolbox\n")

	for range 2 {
		c := runtime.Container{ID: "unpacked", Pod: "unpacked", Image: p.importImage("unpacked", passwd)}

		for range 2 {
			spec, err := p.m.runtime.ComputeSpec(t.Context(), c)
			must(t, err)

			if got := spec.Process.User.UID; got != 41 {
				t.Errorf("got user %d, want 41", got)
			}
		}

		image, err := p.m.runtime.Image(t.Context(), c.Image)
		must(t, err)
		must(t, bareClient(t, p.m).ImageService().Delete(t.Context(), image.Reference, images.SynchronousDelete()))
	}
}
