//go:build linux

package cri

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/opencontainers/runtime-spec/specs-go"
	"github.com/prometheus/procfs"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
)

// verifyID is the pod and the container with which Verify tests the runtime.
const verifyID = "clusterd-verify"

const setupAdvice = "run nodeagent runtime setup, and restart the runtime"

// Verify checks that nothing else manages the runtime, and that it runs a pod as this package needs it. After a
// success, it repeats the pod only for another version, or after a sandbox has failed.
func (r *Runtime) Verify(ctx context.Context) error {
	if err := CheckNoKubelet(); err != nil {
		return err
	}

	info, err := r.Info(ctx)
	if err != nil {
		return err
	}

	if valueOf(r.verified.Load()) == info.Version {
		return nil
	}

	// findLayersDisk stores the runtime's disks in r, and fails if the runtime reports none.
	err = cmp.Or(r.findLayersDisk(ctx), r.checkSettings(ctx))
	if err == nil {
		err = r.runTestPod(ctx)
	}

	if err != nil {
		return fmt.Errorf("%s at %s cannot run pods: %w", info.Version, r.config.Address, err)
	}

	r.verified.Store(&info.Version)

	return nil
}

// CheckNoKubelet returns an error with the way out if a kubelet runs on this machine.
func CheckNoKubelet() error {
	if pid := findKubelet(); pid != 0 {
		return fmt.Errorf("a kubelet runs on this machine as process %d, and would delete the pods of clusterd: "+
			"stop it, or use --runtime containerd or builtin", pid)
	}

	return nil
}

// kubelets are the names of the processes with a kubelet. K3s and MicroK8s have it built in.
var kubelets = []string{"kubelet", "k3s-server", "k3s-agent", "kubelite"}

// findKubelet returns the ID of a kubelet of this machine, or 0. It ignores containers, in which any program
// can take that name, and the processes of other users.
// A process that cannot be read, as when it has just ended, counts as no kubelet.
func findKubelet() int {
	all, _ := procfs.AllProcs()

	for _, process := range all {
		if name, _ := process.Comm(); !slices.Contains(kubelets, name) {
			continue
		}

		hasOurPIDs, _ := isSameFile(namespacePath(process.PID, "pid"), namespacePath(os.Getpid(), "pid"))
		hasOurNetwork, _ := isSameFile(namespacePath(process.PID, "net"), namespacePath(os.Getpid(), "net"))
		status, err := process.NewStatus()

		if hasOurPIDs && hasOurNetwork && err == nil && status.UIDs[0] == 0 {
			return process.PID
		}
	}

	return 0
}

// checkSettings returns the misconfigurations that the status of the runtime shows. It runs before the test pod, which
// would take long to fail without a pause image.
func (r *Runtime) checkSettings(ctx context.Context) error {
	status, err := r.client.Status(ctx, &criapi.StatusRequest{Verbose: true})
	if err != nil {
		return err
	}

	for _, condition := range status.GetStatus().GetConditions() {
		if condition.GetType() == criapi.NetworkReady && !condition.GetStatus() {
			return fmt.Errorf("it has no CNI configuration (%s): %s", condition.GetMessage(), setupAdvice)
		}
	}

	// The name is empty if the runtime does not show it as containerd does. Our own pause image need not be present
	// yet, because the agent supplies it.
	image := parseContainerdStatus(status).SandboxImage
	if image == "" || image == pauseImage(r.config.Registry) {
		return nil
	}

	if isPresent, err := r.hasImage(ctx, image); err != nil || isPresent {
		return err
	}

	return fmt.Errorf("it does not have its pause image %s: %s", image, setupAdvice)
}

// runTestPod starts a pod whose only container pauses.
func (r *Runtime) runTestPod(ctx context.Context) (err error) {
	defer r.pods.Lock(verifyID)()

	// changeContext replaces the caller's deadline by its own, so that the test can succeed on a slow machine. Verify
	// remembers the success for its next call.
	ctx, cancel := changeContext(ctx)
	defer cancel()

	if err := r.removePod(ctx, verifyID); err != nil { // an agent that was killed may have left its test pod
		return err
	}

	network, err := newNetwork()
	if err != nil {
		return fmt.Errorf("create a network namespace: %w", err)
	}
	defer network.Close()

	defer func() {
		cleanup, cancel := changeContext(ctx) // ctx may have expired
		defer cancel()

		err = errors.Join(err, r.removePod(cleanup, verifyID), checkLoopback(network))
	}()

	c := runtime.Container{
		ID:       verifyID,
		Pod:      verifyID,
		Sandbox:  runtime.Sandbox{Net: fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), network)},
		PIDLimit: 100,
	}
	spec := &specs.Spec{
		Process: &specs.Process{Args: []string{command.InitPath, "pause"}, Cwd: "/", NoNewPrivileges: true},
		Linux:   &specs.Linux{},
	}

	resolve := func() (*specs.Spec, string, error) { return spec, pauseImage(r.config.Registry), nil }

	// The test container has no image digest to record.
	if err := r.create(ctx, c, "", resolve); err != nil {
		return fmt.Errorf("its pause image, CNI plugin or runc may be wrong: %s: %w", setupAdvice, err)
	}

	// A container starts with a launcher process, which connects to the agent through a socket. If it does not, either
	// SELinux forbids it, or the runtime isolates containers as Kata and gVisor do. errNoProcess explains the latter.
	err = r.start(ctx, verifyID)
	if errors.Is(err, errNoLauncher) {
		return fmt.Errorf("%w; unless SELinux forbids the connection, %w", err, errNoProcess)
	}

	return err
}

// newNetwork returns a network namespace that ends with its handle. CRI-O requires that loopback is up.
func newNetwork() (handle netns.NsHandle, err error) {
	err = thread.Run(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return err
		}

		if err := netlink.LinkSetUp(&netlink.Device{LinkAttrs: netlink.LinkAttrs{Name: "lo"}}); err != nil {
			return err
		}

		handle, err = netns.Get()

		return err
	})

	return handle, err
}

// checkLoopback returns an error if the removal of a sandbox has turned off its loopback link, as the standard CNI
// plugin loopback does. For a pod with host_network, that would be the link of the node.
func checkLoopback(network netns.NsHandle) error {
	links, err := netlink.NewHandleAt(network, unix.NETLINK_ROUTE)
	if err != nil {
		return err
	}
	defer links.Close()

	loopback, err := links.LinkByName("lo")
	if err != nil || loopback.Attrs().RawFlags&unix.IFF_UP != 0 {
		return err
	}

	return errors.New("it calls another CNI plugin loopback than that of clusterd, " +
		"which would turn off the loopback link of the node: " + setupAdvice)
}
