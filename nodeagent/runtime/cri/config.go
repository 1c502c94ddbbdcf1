//go:build linux

package cri

import (
	"cmp"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	capabilities "github.com/containerd/containerd/v2/pkg/cap"
	"github.com/opencontainers/runtime-spec/specs-go"
	criapi "k8s.io/cri-api/pkg/apis/runtime/v1"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/launch"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/starterror"
)

// newContainerConfig translates the OCI spec of a container for CRI. The runtime starts the launcher (clusterd-init),
// which later starts the program. Settings that are not passed to CRI are in created, the agent's record of the
// container.
func (c Config) newContainerConfig(
	declared runtime.Container, spec *specs.Spec, created *record, image string,
) *criapi.ContainerConfig {
	config := &criapi.ContainerConfig{
		Metadata:   &criapi.ContainerMetadata{Name: declared.ID},
		Labels:     c.newLabels(declared.Pod, declared.ID),
		Image:      newImageSpec(image),
		Command:    newLauncherArgs(firstSocket, spec.Process.Args),
		WorkingDir: spec.Process.Cwd,
		LogPath:    filepath.Join(declared.ID, launcherLog),
		Linux: &criapi.LinuxContainerConfig{
			Resources:       newResources(spec),
			SecurityContext: newSecurityContext(spec, declared.Security, c.workPath(declared.ID, seccompFile)),
		},
	}

	for _, variable := range spec.Process.Env {
		name, value, _ := strings.Cut(variable, "=")

		// If the machine's default runtime is that of NVIDIA or AMD, these would give the container any GPU. CUDA
		// images set the first to "all". A privileged container has all devices anyway.
		if (name == "NVIDIA_VISIBLE_DEVICES" || name == "AMD_VISIBLE_DEVICES") && !declared.Security.Privileged {
			value = "void"
		}

		config.Envs = append(config.Envs, &criapi.KeyValue{Key: name, Value: []byte(value)})
	}

	for _, m := range created.Mounts {
		mount := &criapi.Mount{HostPath: m.Source, ContainerPath: m.Target, Readonly: m.ReadOnly}

		switch {
		case m.Shared:
			mount.Propagation = criapi.MountPropagation_PROPAGATION_BIDIRECTIONAL
		case m.Follow:
			mount.Propagation = criapi.MountPropagation_PROPAGATION_HOST_TO_CONTAINER
		}

		config.Mounts = append(config.Mounts, mount)
	}

	if !declared.Security.Privileged { // a privileged container has all devices
		for _, path := range declared.Security.Devices {
			device := &criapi.Device{HostPath: path, ContainerPath: path, Permissions: "rwm"}
			config.Devices = append(config.Devices, device)
		}
	}

	return config
}

func newResources(spec *specs.Spec) *criapi.LinuxContainerResources {
	limits := valueOf(spec.Linux.Resources)
	cpu := valueOf(limits.CPU)
	memory := valueOf(limits.Memory)

	return &criapi.LinuxContainerResources{
		CpuShares:              int64(valueOf(cpu.Shares)),
		CpuQuota:               valueOf(cpu.Quota),
		CpuPeriod:              int64(valueOf(cpu.Period)),
		MemoryLimitInBytes:     valueOf(memory.Limit),
		MemorySwapLimitInBytes: valueOf(memory.Swap),
		OomScoreAdj:            int64(valueOf(spec.Process.OOMScoreAdj)),
		Unified:                limits.Unified,
	}
}

// valueOf returns the zero value for nil.
func valueOf[T any](pointer *T) T { return *cmp.Or(pointer, new(T)) }

// newNamespaces gives each container its own PID namespace, which ends with its first process. By default, the
// containers of a pod would share one.
func newNamespaces() *criapi.NamespaceOption {
	return &criapi.NamespaceOption{Pid: criapi.NamespaceMode_CONTAINER}
}

// newSecurityContext leaves nothing to the defaults of the runtime. Without masked and read-only paths, for
// example, containerd would let the container write to /proc/sys.
func newSecurityContext(
	spec *specs.Spec,
	s runtime.Security,
	seccompPath string,
) *criapi.LinuxContainerSecurityContext {
	process := spec.Process
	user := process.User
	allowed := valueOf(process.Capabilities).Bounding

	if needsSwitch(process) {
		// The launcher (clusterd-init) starts as root, and needs these to become the user. It drops them before it runs
		// the program.
		user = specs.User{}
		allowed = slices.Concat(allowed, []string{"CAP_SETUID", "CAP_SETGID", "CAP_SETPCAP"})
	}

	if spec.Linux.Seccomp == nil {
		seccompPath = ""
	}

	security := &criapi.LinuxContainerSecurityContext{
		NamespaceOptions: newNamespaces(),
		Privileged:       s.Privileged,
		ReadonlyRootfs:   s.ReadOnlyRoot,
		NoNewPrivs:       process.NoNewPrivileges,
		MaskedPaths:      spec.Linux.MaskedPaths,
		ReadonlyPaths:    spec.Linux.ReadonlyPaths,
		Seccomp:          newProfile(seccompPath),
		Apparmor:         newProfile(process.ApparmorProfile),
		RunAsUser:        &criapi.Int64Value{Value: int64(user.UID)},
		RunAsGroup:       &criapi.Int64Value{Value: int64(user.GID)},

		SupplementalGroupsPolicy: criapi.SupplementalGroupsPolicy_Strict,
	}

	for _, group := range user.AdditionalGids {
		security.SupplementalGroups = append(security.SupplementalGroups, int64(group))
	}

	if !s.Privileged {
		security.Capabilities = &criapi.Capability{DropCapabilities: []string{"ALL"}}

		for _, name := range allowed {
			name = strings.TrimPrefix(name, "CAP_")
			security.Capabilities.AddCapabilities = append(security.Capabilities.AddCapabilities, name)
		}
	}

	return security
}

// newProfile returns the seccomp or AppArmor profile with a path or name. Empty: none.
func newProfile(reference string) *criapi.SecurityProfile {
	if reference == "" {
		return &criapi.SecurityProfile{ProfileType: criapi.SecurityProfile_Unconfined}
	}

	return &criapi.SecurityProfile{ProfileType: criapi.SecurityProfile_Localhost, LocalhostRef: reference}
}

// needsSwitch reports whether the launcher must start as root and switch to the user itself. That is the only way to
// give the user ambient capabilities: containerd 1 ignores them, and CRI-O clears them.
func needsSwitch(process *specs.Process) bool { return len(valueOf(process.Capabilities).Ambient) > 0 }

// newOrder returns the message that tells a launcher with which user, ulimits and capabilities to start its command.
func newOrder(process *specs.Process) (launch.Order, error) {
	order := launch.Order{UID: process.User.UID, GID: process.User.GID}

	for _, limit := range process.Rlimits {
		resource := starterror.FindUlimit(limit.Type)
		if resource < 0 {
			return order, fmt.Errorf("%w: Linux has no ulimit %s", runtime.ErrCannotStart, limit.Type)
		}

		order.Ulimits = append(order.Ulimits, launch.Ulimit{Resource: resource, Soft: limit.Soft, Hard: limit.Hard})
	}

	if !needsSwitch(process) {
		return order, nil
	}

	groups := process.User.AdditionalGids
	if len(groups) > launch.MaxGroups {
		return order, &runtime.SettingError{
			Field:   "security.user",
			Message: fmt.Sprintf("the user is in %d groups, and at most %d are allowed", len(groups), launch.MaxGroups),
			Advice:  "correct /etc/group of the image",
		}
	}

	order.Switch = &launch.Switch{
		Bounding: toMask(process.Capabilities.Bounding),
		Ambient:  toMask(process.Capabilities.Ambient),
	}
	for _, group := range groups {
		order.Switch.Groups = append(order.Switch.Groups, int(group))
	}

	return order, nil
}

// toMask returns a bit for each capability, such as CAP_CHOWN.
func toMask(names []string) (mask uint64) {
	for number, name := range capabilities.Known() {
		if slices.Contains(names, name) {
			mask |= 1 << number
		}
	}

	return mask
}
