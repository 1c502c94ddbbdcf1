//go:build linux

package cri

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"path/filepath"
	"slices"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/cni"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/message"
)

// newSandboxConfig returns the sandbox of a container's pod. It never uses CRI's host network mode, which would also
// give the pod the node's host name. A pod with host_network gets the node's network from the CNI plugin instead.
// isSystemd selects the cgroup driver: systemd or cgroupfs.
func (c Config) newSandboxConfig(of runtime.Container, isSystemd bool) *criapi.PodSandboxConfig {
	return &criapi.PodSandboxConfig{
		Metadata: &criapi.PodSandboxMetadata{
			Name:      cmp.Or(of.Sandbox.Name, of.Pod),
			Uid:       of.Pod,
			Namespace: "clusterd",
		},
		Labels:       c.newLabels(of.Pod, ""),
		Hostname:     cmp.Or(of.Sandbox.Hostname, "localhost"),
		LogDirectory: c.workDirs(),
		Linux: &criapi.LinuxPodSandboxConfig{
			CgroupParent: c.newDriver(isSystemd).path(of.Pod),
			Sysctls:      of.Sandbox.Sysctls,
			SecurityContext: &criapi.LinuxSandboxSecurityContext{
				NamespaceOptions: newNamespaces(),
				Privileged:       of.Sandbox.Privileged || of.Security.Privileged,
				ReadonlyRootfs:   true,

				// No profile: the pause process runs no code of the pod, and a profile would slow its start.
				Seccomp: newProfile(""),
			},
		},
	}
}

// listSandboxes returns the sandboxes of a pod, or all of this node if pod is empty.
func (r *Runtime) listSandboxes(ctx context.Context, pod string) ([]*criapi.PodSandbox, error) {
	filter := &criapi.PodSandboxFilter{LabelSelector: r.config.newLabels(pod, "")}

	reply, err := r.client.ListPodSandbox(ctx, &criapi.ListPodSandboxRequest{Filter: filter})
	if err != nil {
		return nil, fmt.Errorf("list the sandboxes of the CRI runtime: %w", err)
	}

	return reply.GetItems(), nil
}

// ensureSandbox returns the ID of the running sandbox of a container's pod. It replaces a stopped one, unless
// containers still run in it: the new one would have another IPC namespace.
func (r *Runtime) ensureSandbox(
	ctx context.Context, c runtime.Container, config *criapi.PodSandboxConfig, isSystemd bool,
) (string, error) {
	all, err := r.listSandboxes(ctx, c.Pod)
	if err != nil {
		return "", err
	}

	for _, sandbox := range all {
		if sandbox.GetState() == criapi.PodSandboxState_SANDBOX_READY {
			return sandbox.GetId(), nil
		}
	}

	if len(all) > 0 {
		// list also saves the exits of the containers, which the runtime forgets when their sandbox is removed below.
		siblings, err := r.list(ctx, c.Pod)
		if err != nil {
			return "", err
		}

		if slices.ContainsFunc(siblings, func(s runtime.Status) bool { return s.State == runtime.Running }) {
			return "", fmt.Errorf("%w: the pause process of the pod has ended", runtime.ErrSandboxLost)
		}

		if err := r.removeSandboxes(ctx, all); err != nil {
			return "", err
		}
	}

	return r.runSandbox(ctx, c, config, isSystemd)
}

// runSandbox starts a new sandbox. changeContext lets the start finish even if ctx ends, because a cancelled one would
// leave processes and mounts behind.
func (r *Runtime) runSandbox(
	ctx context.Context, c runtime.Container, config *criapi.PodSandboxConfig, isSystemd bool,
) (string, error) {
	// The agent builds the pause image, and serves it from its own registry. Pull it now, because the implicit pull in
	// RunPodSandbox would lack that registry's password.
	if err := r.pull(ctx, pauseImage(r.config.Registry), r.config.offerPause); err != nil {
		return "", err
	}

	// Runtimes insist on an address, also for the test pod of Verify, which has none.
	network := cni.Pod{Net: c.Sandbox.Net, IP: netip.AddrFrom4([4]byte{192, 0, 2, 1})} // reserved for examples
	if ip, err := netip.ParseAddr(c.Sandbox.IP); err == nil {
		network.IP = ip
	}

	if err := message.Write(r.config.podFile(c.Pod), network); err != nil {
		return "", err
	}

	ctx, cancel := changeContext(ctx)
	defer cancel()

	if err := r.config.newDriver(isSystemd).create(ctx, c.Pod); err != nil {
		return "", err
	}

	reply, err := r.client.RunPodSandbox(ctx, &criapi.RunPodSandboxRequest{Config: config})
	if err != nil {
		r.verified.Store(nil) // make Verify test the runtime again, because its settings may have changed
		return "", fmt.Errorf("start the sandbox of the pod: %w", err)
	}

	return reply.GetPodSandboxId(), nil
}

// podFile is the file for the CNI plugin. It also shows that the pod may have a cgroup.
func (c Config) podFile(pod string) string { return filepath.Join(podsDir(c.RunDir), pod) }

func (r *Runtime) removeSandboxes(ctx context.Context, all []*criapi.PodSandbox) error {
	ctx, cancel := changeContext(ctx)
	defer cancel()

	for _, sandbox := range all {
		_, err := r.client.StopPodSandbox(ctx, &criapi.StopPodSandboxRequest{PodSandboxId: sandbox.GetId()})
		if err == nil {
			_, err = r.client.RemovePodSandbox(ctx, &criapi.RemovePodSandboxRequest{PodSandboxId: sandbox.GetId()})
		}

		if err != nil && grpcstatus.Code(err) != codes.NotFound {
			return fmt.Errorf("remove the sandbox of the pod: %w", err)
		}
	}

	return nil
}

// RemovePod removes the sandbox and the cgroup of a pod, and the remains of its containers.
func (r *Runtime) RemovePod(ctx context.Context, pod string) error {
	if pod == "" {
		return nil // it would stand for all pods
	}

	defer r.pods.Lock(pod)()

	if err := r.removePod(ctx, pod); err != nil {
		return fmt.Errorf("remove pod %s: %w", pod, err)
	}

	return nil
}

func (r *Runtime) removePod(ctx context.Context, pod string) error {
	records, err := r.config.listRecords(pod) // the agent keeps a record file for each container
	if err != nil {
		return err
	}

	for _, c := range records {
		if err := r.remove(ctx, c.ID); err != nil {
			return err
		}
	}

	sandboxes, err := r.listSandboxes(ctx, pod)
	if err != nil {
		return err
	}

	if err := r.removeSandboxes(ctx, sandboxes); err != nil {
		return err
	}

	for _, isSystemd := range []bool{true, false} { // the runtime may have had another driver
		if err := r.config.newDriver(isSystemd).remove(ctx, pod); err != nil {
			return err
		}
	}

	return atomicfile.Remove(r.config.podFile(pod))
}

// Pods returns the pods that have a sandbox, a container record or a podFile.
func (r *Runtime) Pods(ctx context.Context) ([]string, error) {
	sandboxes, sandboxErr := r.listSandboxes(ctx, "")
	records, recordErr := r.config.listRecords("")
	pods, fileErr := listNames(podsDir(r.config.RunDir))

	if err := cmp.Or(sandboxErr, recordErr, fileErr); err != nil {
		return nil, fmt.Errorf("list pods: %w", err)
	}

	for _, sandbox := range sandboxes {
		pods = append(pods, sandbox.GetLabels()[podLabel])
	}

	for _, c := range records {
		pods = append(pods, c.Pod)
	}

	slices.Sort(pods)

	// The test pod of Verify is internal to this package, which also removes it.
	return slices.DeleteFunc(slices.Compact(pods), func(pod string) bool { return pod == verifyID }), nil
}
