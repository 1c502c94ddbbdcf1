//go:build linux

package volume

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/blockcopy"
)

// copyTo copies the volume to another node while it is written, and seals it.
func (h *history) copyTo(target *node) Incoming {
	h.t.Helper()

	ctx := h.t.Context()

	in, err := target.OpenIncoming(copiedID, Label{Namespace: "default", Name: "data"}, 48<<20)
	must(h.t, err)
	h.t.Cleanup(in.Close)

	out, err := h.OpenOutgoing(copiedID, in, nil)
	must(h.t, err)

	defer out.Close()

	_, err = out.Round(ctx)
	must(h.t, err)
	must(h.t, out.Scrub(ctx))
	h.write(100)
	h.stopPod()
	must(h.t, out.Seal(ctx))

	return in
}

func (n *node) mustRefuseMount(what string) {
	n.t.Helper()

	if _, err := n.Mount(n.t.Context(), pod("b", map[string]api.Mount{"/data": {Volume: "data"}})); err == nil {
		n.t.Fatalf("a pod has mounted %s", what)
	}

	must(n.t, n.Unmount(n.t.Context(), "b"))
}

func TestMoveBetweenStores(t *testing.T) {
	h := newHistory(t)
	target := newNode(t)
	target.volume("data", "48Mi")

	received, err := h.copyTo(target).Finish(t.Context())
	must(t, err)

	for _, n := range []*node{h.node, target} {
		n.reboot()
		n.open()
		n.mustRefuseMount("a file of a move that is not decided")
	}

	must(t, target.Arrive(copiedID))

	dirs := target.mount(pod("a", map[string]api.Mount{"/data": {Volume: "data"}}))
	h.checkState(filepath.Join(dirs["volume:data"], "history"), h.written.Load())

	if got, err := h.DigestSealed(t.Context(), copiedID); err != nil || got != received {
		t.Errorf("got the digest %q (%v), want that of the target, %q", got, err, received)
	}

	overwrite(t, h.sealedImage(copiedID), 40<<20)

	if got, err := h.DigestSealed(t.Context(), copiedID); err != nil || got == received {
		t.Errorf("got the digest %q (%v) for a changed file, want another one", got, err)
	}

	must(t, h.Remove(t.Context(), copiedID))

	if left, err := h.ListVolumes(); err != nil || len(left) > 0 {
		t.Errorf("the source has the volumes %v (%v), want none", left, err)
	}
}

// TestDamagedCopyIsRefused also checks that the source goes on afterwards, and that the next attempt succeeds.
func TestDamagedCopyIsRefused(t *testing.T) {
	h := newHistory(t)
	target := newNode(t)
	target.fsckLimit = time.Minute // for a busy machine
	in := h.copyTo(target)

	for name, offset := range map[string]int64{"negative": -blockcopy.ChunkSize, "odd": 512, "too large": 48 << 20} {
		if err := in.Write(t.Context(), offset, make([]byte, blockcopy.ChunkSize)); err == nil {
			t.Errorf("a write at a %s offset was accepted", name)
		}
	}

	must(t, in.Write(t.Context(), 0, make([]byte, MaxWrite)))

	if _, err := in.Finish(t.Context()); err == nil || !strings.Contains(err.Error(), "e2fsck") {
		t.Errorf("got %v, want an error of e2fsck", err)
	}

	if err := run("e2fsck", "-f", "-n", h.sealedImage(copiedID)); err != nil {
		t.Errorf("the sealed file system is not clean: %v", err)
	}

	must(t, h.Unseal(copiedID))
	h.startPod()
	h.write(10)

	_, err := h.copyTo(target).Finish(t.Context())
	must(t, err)
}
