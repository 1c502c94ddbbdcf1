package cri

import (
	"cmp"
	"fmt"
	"io/fs"
	"path"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri/cni"
)

// DefaultRegistry is the address at which the runtime pulls images from the agent. Only root can take a port
// below 1024. Clients of NFS and other RPC services take their source ports from 512 on.
const DefaultRegistry = "127.0.0.1:295"

// Programs that belong to nodeagent. They are in one directory.
const (
	initProgram = "clusterd-init"
	runcProgram = "clusterd-runc"
	// KeeperProgram runs beside each container.
	KeeperProgram = "clusterd-keeper"
)

// Product is a CRI runtime whose settings are known. Its value is also the name of its systemd unit.
type Product string

const (
	Containerd Product = "containerd"
	CRIO       Product = "crio"
)

// Setup describes the node for which Settings returns files.
type Setup struct {
	ProgramDir string // as in Config
	RunDir     string // as in Config
	Registry   string // as in Config
	// HasSystemd is whether systemd runs the machine. It then also creates the cgroups of containers.
	HasSystemd bool
	// EtcDir is the directory for all files. Empty: /etc.
	EtcDir string
	// Conmon is the path of CRI-O's program conmon. Empty: CRI-O looks for it in its PATH.
	Conmon string
}

// File is a file with settings.
type File struct {
	Path    string
	Mode    fs.FileMode
	Content string
}

const settingsHeader = "# Written by nodeagent runtime setup.\n"

// Settings returns the files that a runtime needs to run the pods of clusterd. It must be restarted after they
// have changed. The first file has its main settings. For containerd that is the whole config.toml, because an
// imported file would replace all settings of the CRI plugin, too.
func Settings(product Product, s Setup) []File {
	files := s.containerdFiles()
	if product == CRIO {
		files = s.crioFiles()
	}

	// Each CNI plugin is a script with only a shebang line, which runs the keeper. containerd calls a plugin with the
	// name loopback beside those of the conflist, so that file must exist, too.
	plugin := "#!" + path.Join(s.ProgramDir, KeeperProgram) + " cni\n"

	return append(files,
		File{Path: s.networkDir() + "/10-clusterd.conflist", Mode: 0o644, Content: cni.NewList(podsDir(s.RunDir))},
		File{Path: s.pluginDir() + "/" + cni.Plugin, Mode: 0o755, Content: plugin},
		File{Path: s.pluginDir() + "/loopback", Mode: 0o755, Content: plugin},
	)
}

func (s Setup) etc(name string) string { return path.Join(cmp.Or(s.EtcDir, "/etc"), name) }
func (s Setup) networkDir() string     { return s.etc("clusterd/cni/net.d") }
func (s Setup) pluginDir() string      { return s.etc("clusterd/cni/bin") }
func (s Setup) runc() string           { return path.Join(s.ProgramDir, runcProgram) }
func (s Setup) registry() string       { return cmp.Or(s.Registry, DefaultRegistry) }

func podsDir(runDir string) string      { return path.Join(runDir, "pods") }
func pauseImage(registry string) string { return registry + "/pause:1" }

// containerdSettings has version 2, which containerd 1.6 to 2 read.
// restrict_oom_score_adj lets containers start on machines where containerd lacks CAP_SYS_RESOURCE.
const containerdSettings = `version = 2

[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = %q
restrict_oom_score_adj = true
# nodeagent sets these for each pod, except for those with the network of the node.
enable_unprivileged_ports = false
enable_unprivileged_icmp = false

[plugins."io.containerd.grpc.v1.cri".cni]
conf_dir = %q
bin_dir = %q

[plugins."io.containerd.grpc.v1.cri".containerd]
default_runtime_name = "runc"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"

[plugins."io.containerd.grpc.v1.cri".containerd.runtimes.runc.options]
BinaryName = %q
SystemdCgroup = %t
`

func (s Setup) containerdFiles() []File {
	content := fmt.Sprintf(containerdSettings,
		pauseImage(s.registry()), s.networkDir(), s.pluginDir(), s.runc(), s.HasSystemd)

	return []File{{Path: s.etc("containerd/config.toml"), Mode: 0o644, Content: settingsHeader + content}}
}

// crioSettings is a drop-in file. The empty pause_command selects the entrypoint of the pause image, and the empty
// default_sysctls leaves the kernel parameters of pods to nodeagent.
const crioSettings = `[crio.image]
pause_image = %q
pause_command = ""

[crio.network]
network_dir = %q
plugin_dirs = [%q]

[crio.runtime]
cgroup_manager = %q
default_runtime = "clusterd"
default_sysctls = []

[crio.runtime.runtimes.clusterd]
runtime_path = %q
runtime_root = "/run/clusterd-runc"
monitor_path = %q
monitor_cgroup = %q
`

func (s Setup) crioFiles() []File {
	manager := "cgroupfs"
	monitorGroup := "pod" // the cgroup of conmon; CRI-O accepts a slice only with systemd

	if s.HasSystemd {
		manager = "systemd"
		monitorGroup = "system.slice"
	}

	main := fmt.Sprintf(crioSettings,
		pauseImage(s.registry()), s.networkDir(), s.pluginDir(), manager, s.runc(), s.Conmon, monitorGroup)
	registry := "[[registry]]\nlocation = " + strconv.Quote(s.registry()) + "\ninsecure = true\n"

	return []File{
		{Path: s.etc("crio/crio.conf.d/90-clusterd.conf"), Mode: 0o644, Content: settingsHeader + main},
		{Path: s.etc("containers/registries.conf.d/90-clusterd.conf"), Mode: 0o644, Content: settingsHeader + registry},
	}
}
