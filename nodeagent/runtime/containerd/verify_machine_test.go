//go:build linux && !short

package containerd_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
)

// Verify accepts a containerd only if it can run containers with clusterd-shim.
func TestVerify(t *testing.T) {
	p := newSerialPod(t) // finds what is left behind
	other := p.m.config
	other.External = true

	good, err := containerd.Open(other)
	if err != nil {
		t.Fatal(err)
	}
	defer good.Close()

	for range 2 {
		if err := good.Verify(t.Context()); err != nil {
			t.Error(err)
		}
	}

	if err := good.VerifyRunc(t.Context()); err != nil {
		t.Errorf("the runc that we ship: %v", err)
	}

	// A future containerd may not understand the shim.
	other.Shim = filepath.Join(t.TempDir(), "clusterd-shim")

	init, err := os.ReadFile(p.m.dir + "/bin/clusterd-init")
	if err != nil {
		t.Fatal(err)
	}

	for path, b := range map[string][]byte{
		other.Shim: []byte(
			"#!/bin/sh\necho '{\"version\": 99, \"address\": \"unix:///nowhere\", \"protocol\": \"ttrpc\"}'\n",
		),
		filepath.Join(filepath.Dir(other.Shim), "clusterd-init"): init,
		filepath.Join(filepath.Dir(other.Shim), "clusterd-runc"): nil,
	} {
		if err := os.WriteFile(path, b, 0o755); err != nil {
			t.Fatal(err)
		}
	}

	r, err := containerd.Open(other)
	if err != nil {
		t.Fatal(err)
	}
	defer r.Close()

	err = r.Verify(t.Context())
	wantError(t, "a shim that containerd does not understand", err, "cannot run a container of nodeagent")
}
