//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/mount"
	"github.com/containerd/containerd/v2/pkg/cio"
	"github.com/containerd/containerd/v2/pkg/oci"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// verifyID is the ID of the test container of Verify.
const verifyID = "clusterd-verify"

// Verify checks that an external containerd can run containers with clusterd-shim, which
// its version number does not prove. It runs a container that ends immediately. After a
// success, it only repeats that for another version. With any containerd, Verify checks that
// writable layers can be stored.
func (r *Runtime) Verify(ctx context.Context) error {
	if err := r.config.MountLayers(); err != nil {
		return err
	}

	if !r.config.External {
		return nil // the built-in containerd always fits the shim
	}

	version, err := r.askVersion(ctx)
	if err != nil {
		return err
	}

	if isTooOld(version) {
		return fmt.Errorf("containerd at %s has version %s, and 1.6 or later is needed: "+
			"upgrade it, or use --runtime builtin", r.config.Address, version)
	}

	// Only the error matters: it reports a snapshotter that is missing, broken or unreadable.
	if _, err := r.findImageDir(ctx); err != nil {
		return err
	}

	if r.verified.Load() == version {
		return nil
	}

	if err := r.runTestContainer(ctx); err != nil {
		return fmt.Errorf("containerd %s at %s cannot run a container of nodeagent: %w: %s",
			version, r.config.Address, err, sharedFilesAdvice)
	}

	r.verified.Store(version)

	return nil
}

// runTestContainer runs clusterd-init in a container without other files. Without
// arguments it exits with code 2.
func (r *Runtime) runTestContainer(ctx context.Context) (err error) {
	defer r.pods.Lock(verifyID)()

	if err := r.removeTestContainer(ctx); err != nil { // remains of an agent that was killed
		return err
	}

	defer func() { err = errors.Join(err, r.removeTestContainer(context.WithoutCancel(ctx))) }()

	root := r.config.verifyRoot()
	if err := mountTestFiles(root, r.config.init()); err != nil {
		return err
	}

	c, err := r.client.NewContainer(ctx, verifyID,
		// The test has no user namespace, so the container's root user has UID 0 on the node, too.
		r.withRuntime(0),
		client.WithNewSpec(
			oci.WithProcessArgs("/clusterd-init"),
			oci.WithCgroup(r.config.podGroup(verifyID)),
			oci.WithAnnotations(map[string]string{journal.GroupAnnotation: verifyID}),
		))
	if err != nil {
		return err
	}

	rootfs := client.WithRootFS([]mount.Mount{{Type: "bind", Source: root, Options: []string{"rbind", "rw"}}})

	t, err := c.NewTask(ctx, cio.NullIO, rootfs)
	if err != nil {
		return err
	}

	exited, err := t.Wait(ctx)
	if err != nil {
		return err
	}

	if err := t.Start(ctx); err != nil {
		return err
	}

	code, _, err := (<-exited).Result()
	if err != nil {
		return fmt.Errorf("wait for the test container: %w", err)
	}

	const usage = 2
	if code != usage {
		return fmt.Errorf("the test container exited with code %d, want %d", code, usage)
	}

	return nil
}

// removeTestContainer removes the test container, if it exists.
func (r *Runtime) removeTestContainer(ctx context.Context) error {
	// Loading normally fails because there is no container. The cgroup and the mount may exist without one.
	var err error
	if c, loadErr := r.client.LoadContainer(ctx, verifyID); loadErr == nil {
		err = errors.Join(deleteTaskOf(ctx, c), c.Delete(ctx))
	}

	r.removeCgroup(verifyID)

	_, unmountErr := mounts.Unmount(r.config.verifyRoot())

	return errors.Join(err, unmountErr, os.RemoveAll(r.config.verifyRoot()))
}

func (c Config) verifyRoot() string { return filepath.Join(c.RunDir, "verify") }

// mountTestFiles mounts a tmpfs at root and copies the program into it. So the test container starts only if containerd
// sees mounts that the agent makes. Pods need that for their namespaces and volumes.
func mountTestFiles(root, program string) error {
	if err := os.MkdirAll(root, 0o755); err != nil {
		return err
	}

	if err := unix.Mount("verify", root, "tmpfs", 0, "mode=0755"); err != nil {
		return fmt.Errorf("mount tmpfs at %s: %w", root, err)
	}

	return copyProgram(program, filepath.Join(root, "clusterd-init"))
}

func copyProgram(from, to string) error {
	in, err := os.Open(from)
	if err != nil {
		return err
	}
	defer in.Close()

	out, err := os.OpenFile(to, os.O_CREATE|os.O_TRUNC|os.O_WRONLY, 0o755)
	if err != nil {
		return err
	}

	_, err = io.Copy(out, in)

	return errors.Join(err, out.Close())
}
