//go:build linux

package cri

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"

	"google.golang.org/grpc/codes"
	grpcstatus "google.golang.org/grpc/status"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
)

// driver manages the cgroups of pods in the same way as the runtime does those of their containers.
type driver interface {
	// path returns the cgroup of a pod.
	path(pod string) string
	// create is called before the sandbox of a pod is started.
	create(ctx context.Context, pod string) error
	// limit sets the limits of all pods together, those of the pod of container c, and the process limit of group,
	// which is the container's own cgroup.
	limit(ctx context.Context, c *record, group string) error
	// remove removes the cgroup of a pod, if it exists.
	remove(ctx context.Context, pod string) error
}

func (c Config) newDriver(isSystemd bool) driver {
	if isSystemd {
		return systemdDriver{node: c.Cgroup, podsMemory: c.PodsMemory}
	}

	return cgroupfsDriver{node: c.Cgroup, podsMemory: c.PodsMemory}
}

// usesSystemd reports whether the cgroup driver of the runtime is systemd rather than cgroupfs.
func (r *Runtime) usesSystemd(ctx context.Context) (bool, error) {
	reply, err := r.client.RuntimeConfig(ctx, &criapi.RuntimeConfigRequest{})
	if err == nil && reply.GetLinux() != nil {
		return reply.GetLinux().GetCgroupDriver() == criapi.CgroupDriver_SYSTEMD, nil
	}

	if err != nil && grpcstatus.Code(err) != codes.Unimplemented {
		return false, fmt.Errorf("ask the CRI runtime for its cgroup driver: %w", err)
	}

	// Older versions of containerd lack RuntimeConfig, but show their settings in the verbose status.
	status, err := r.client.Status(ctx, &criapi.StatusRequest{Verbose: true})
	if err != nil {
		return false, fmt.Errorf("ask the CRI runtime for its cgroup driver: %w", err)
	}

	settings := parseContainerdStatus(status)
	if settings.Containerd.DefaultRuntimeName == "" {
		return false, errors.New("the CRI runtime does not report its cgroup driver: " +
			"use containerd 1.6, CRI-O 1.28 or a later version")
	}

	return settings.Containerd.Runtimes[settings.Containerd.DefaultRuntimeName].Options.SystemdCgroup, nil
}

// containerdStatus has some of the settings that containerd shows in its status.
type containerdStatus struct {
	SandboxImage string `json:"sandboxImage"`
	Containerd   struct {
		DefaultRuntimeName string `json:"defaultRuntimeName"`
		Runtimes           map[string]struct {
			Options struct{ SystemdCgroup bool } `json:"options"`
		} `json:"runtimes"`
	} `json:"containerd"`
}

// parseContainerdStatus returns the zero value for other runtimes.
func parseContainerdStatus(status *criapi.StatusResponse) (settings containerdStatus) {
	_ = json.Unmarshal([]byte(status.GetInfo()["config"]), &settings)
	return settings
}

// cgroupfsDriver writes to the files of cgroups. runc creates them as the parents of a sandbox.
type cgroupfsDriver struct {
	node       string // cgroup of the node, which contains those of its pods
	podsMemory int64
}

func (d cgroupfsDriver) path(pod string) string               { return podgroup.Path(d.node, pod) }
func (d cgroupfsDriver) create(context.Context, string) error { return nil }

func (d cgroupfsDriver) limit(_ context.Context, c *record, group string) error {
	err := errors.Join(
		podgroup.LimitAll(podgroup.Path(d.node), d.podsMemory),
		podgroup.Limit(d.path(c.Pod), c.PodCPU, c.PodMemory),
	)
	if err != nil || c.PIDLimit == 0 { // 0 means no limit
		return err
	}

	return cgroup.LimitProcesses(cgroup.Root, group, c.PIDLimit)
}

func (d cgroupfsDriver) remove(_ context.Context, pod string) error {
	return podgroup.Remove(d.path(pod))
}
