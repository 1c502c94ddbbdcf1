//go:build linux

package containerd

import (
	"context"
	"slices"
	"strconv"
	"strings"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/podgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/oomscore"
)

// Limits for open files of containers without ulimits.nofile. Programs start with the first and
// may raise it to the second. Both are lower if the limit of this process is.
const (
	openFiles    = 65_536
	maxOpenFiles = 1_048_576
)

// cpuPeriod is the period of the CPU limit in microseconds.
const cpuPeriod = 100_000

// newSpec returns the options for a container's OCI spec, which apply in order. containerd's default spec has
// no-new-privileges. Options for security follow the general ones, because the seccomp profile depends on the
// capabilities.
func (r *Runtime) newSpec(c runtime.Container, image client.Image) []oci.SpecOpts {
	opts := []oci.SpecOpts{
		oci.WithDefaultSpec(),
		oci.WithDefaultUnixDevices,
		oci.WithoutRunMount, // it would hide the image's own /run
		withCgroup(c.Security.Privileged),
	}
	if len(c.Command) > 0 {
		opts = append(opts, oci.WithImageConfig(image), oci.WithProcessArgs(slices.Concat(c.Command, c.Args)...))
	} else {
		opts = append(opts, oci.WithImageConfigArgs(image, c.Args))
	}

	if c.Dir != "" {
		opts = append(opts, oci.WithProcessCwd(c.Dir))
	}

	if c.Sandbox.Hostname != "" {
		opts = append(opts, withDefaultVariable("HOSTNAME", c.Sandbox.Hostname))

		// A namespace of the sandbox has its host name already.
		if c.Sandbox.UTS == "" {
			opts = append(opts, oci.WithHostname(c.Sandbox.Hostname))
		}
	}

	switch {
	// A held container idles until an exec starts its program.
	case c.Held:
		opts = append(opts, withInitProcess("hold"))
	case c.Init:
		opts = append(opts, withInitProcess("init"))
	}

	opts = append(opts,
		oci.WithEnv(c.Env),
		oci.WithMounts(newMounts(c.Mounts, c.Sandbox)),
		oci.WithMounts(r.config.initMount()),
		oci.WithRlimit(newFileLimit()),
		oci.WithCgroup(r.config.podGroup(c.Pod, c.ID)),
		oci.WithAnnotations(map[string]string{
			journal.GroupAnnotation:  c.Pod,
			journal.DirAnnotation:    r.config.journal(),
			journal.LogAnnotation:    c.LogPath,
			journal.CgroupAnnotation: r.shimGroup,
			journal.LeaseAnnotation:  c.Lease,
			journal.MemoryAnnotation: r.config.MemoryDir(),
			journal.LayerAnnotation:  r.config.layer(c.ID),
			journal.RootAnnotation:   strings.Join(c.Security.RootOptions(), ","),
		}),
	)

	for kind, file := range map[specs.LinuxNamespaceType]string{
		specs.NetworkNamespace: c.Sandbox.Net,
		specs.IPCNamespace:     c.Sandbox.IPC,
		specs.UTSNamespace:     c.Sandbox.UTS,
	} {
		if file != "" {
			opts = append(opts, oci.WithLinuxNamespace(specs.LinuxNamespace{Type: kind, Path: file}))
		}
	}

	for _, l := range c.Ulimits {
		opts = append(opts, oci.WithRlimit(&specs.POSIXRlimit{Type: l.Name, Soft: l.Soft, Hard: l.Hard}))
	}

	memory := oomscore.Memory{Reserved: c.Memory, Limit: c.MemoryLimit}
	opts = append(opts, withLimits(c), withSharedRoot(c.Mounts), r.config.withOOMScore(memory))
	opts = append(opts, securityOpts(c.Security, r.appArmor)...)
	opts = append(opts, r.config.withDevices(c))

	// These two need the container's user, which the options for security set.
	return append(opts, withUserNamespace(c.Sandbox), withMountOwners(c.Mounts, c.Sandbox))
}

// withCgroup shows a container its own cgroup in /sys/fs/cgroup, where programs such as Java
// find their limits. As in Kubernetes, containers have a cgroup namespace only with cgroup
// version 2, and privileged ones have none.
func withCgroup(isPrivileged bool) oci.SpecOpts {
	access := "ro"
	if isPrivileged {
		access = "rw"
	}

	opts := []oci.SpecOpts{
		oci.WithMounts([]specs.Mount{
			{
				Type:        "cgroup",
				Source:      "cgroup",
				Destination: cgroup.Root,
				Options:     []string{"nosuid", "noexec", "nodev", "relatime", access},
			},
		}),
	}
	if cgroup.IsUnified(cgroup.Root) && !isPrivileged {
		opts = append(opts, oci.WithLinuxNamespace(specs.LinuxNamespace{Type: specs.CgroupNamespace}))
	}

	return oci.Compose(opts...)
}

func newFileLimit() *specs.POSIXRlimit {
	hard := uint64(openFiles)

	var own unix.Rlimit
	if unix.Getrlimit(unix.RLIMIT_NOFILE, &own) == nil {
		hard = min(maxOpenFiles, own.Max)
	}

	return &specs.POSIXRlimit{Type: "RLIMIT_NOFILE", Soft: min(openFiles, hard), Hard: hard}
}

func newMounts(all []runtime.Mount, sandbox runtime.Sandbox) []specs.Mount {
	var out []specs.Mount
	for _, m := range all {
		options := []string{"rbind", "rprivate"}

		// Shared and Follow are for directories of the host, whose devices must work. In any other mount, a device file
		// or a setuid program could give the container more privileges.
		switch {
		case m.Shared:
			options[1] = "rshared"
		case m.Follow:
			options[1] = "rslave"
		default:
			options = append(options, "nodev", "nosuid") // runc clears the flags of the source when it sets others
		}

		if m.ReadOnly {
			options = append(options, "ro", "rro") // rro includes mounts below the source
		}

		if isIDMapped(m, sandbox) {
			options = append(options, journal.IDMapOption)
		}

		out = append(out, specs.Mount{Type: "bind", Source: m.Source, Destination: m.Target, Options: options})
	}

	return out
}

// withSharedRoot keeps runc from making all mounts slaves, if one must be shared with the node.
func withSharedRoot(mounts []runtime.Mount) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *specs.Spec) error {
		if slices.ContainsFunc(mounts, func(m runtime.Mount) bool { return m.Shared }) {
			s.Linux.RootfsPropagation = "rshared"
		}

		return nil
	}
}

// withLimits sets the CPU share and quota, the memory limit without swap, and the process
// limit.
func withLimits(c runtime.Container) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *specs.Spec) error {
		if s.Linux.Resources == nil {
			s.Linux.Resources = &specs.LinuxResources{}
		}

		resources := s.Linux.Resources
		if c.CPU > 0 || c.CPULimit > 0 {
			resources.CPU = &specs.LinuxCPU{}
		}

		// The weight is set directly, because runc's conversion from shares is not proportional for small values.
		if c.CPU > 0 && cgroup.IsUnified(cgroup.Root) {
			resources.Unified = map[string]string{"cpu.weight": strconv.FormatInt(cgroup.Weight(c.CPU), 10)}
		} else if c.CPU > 0 {
			resources.CPU.Shares = new(uint64(cgroup.Shares(c.CPU)))
		}

		if c.CPULimit > 0 {
			// The kernel refuses a quota below 1 ms.
			resources.CPU.Quota = new(max(1000, c.CPULimit*cpuPeriod/1000))
			resources.CPU.Period = new(uint64(cpuPeriod))
		}

		if c.MemoryLimit > 0 {
			limit := c.MemoryLimit
			resources.Memory = &specs.LinuxMemory{Limit: &limit}
			if podgroup.CanLimitSwap() {
				resources.Memory.Swap = &limit // for memory and swap together, so there is no swap
			}
		}

		if c.PIDLimit > 0 {
			resources.Pids = &specs.LinuxPids{Limit: new(c.PIDLimit)}
		}

		return nil
	}
}

// withDefaultVariable sets an environment variable unless the image has it. Docker does so with HOSTNAME, which
// some images set to the address that they listen on.
func withDefaultVariable(name, value string) oci.SpecOpts {
	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		if !slices.ContainsFunc(s.Process.Env, func(v string) bool { return strings.HasPrefix(v, name+"=") }) {
			s.Process.Env = append(s.Process.Env, name+"="+value)
		}

		return nil
	}
}
