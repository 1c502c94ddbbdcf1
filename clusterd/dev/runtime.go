//go:build linux

package dev

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

// A node with another runtime than the built-in one gets daemons of its own, from the programs of the machine.
// They run in the node's network namespace, so they end with the node. Their sockets, settings and data are in
// the node's directories, so they do not meet the containerd or Docker of the machine.

// requirement is a program that a runtime needs, with the Debian package that has it.
type requirement struct{ program, debianPackage string }

var requirements = map[choice.Kind][]requirement{
	choice.Containerd: {{"containerd", "containerd"}},
	choice.Docker:     {{"dockerd", "docker.io"}, {"containerd", "containerd"}, {"iptables", "iptables"}},
	choice.CRI:        {{"containerd", "containerd"}, {"containerd-shim-runc-v2", "containerd"}},
}

// checkPrograms returns an error that names the package if the machine lacks a program for a runtime.
func checkPrograms(kinds ...choice.Kind) error {
	for _, kind := range kinds {
		for _, needed := range requirements[kind] {
			if _, isFound := findProgram(needed.program); !isFound {
				return fmt.Errorf("--runtime %s needs the program %s in the PATH of root: install the package %s",
					kind, needed.program, needed.debianPackage)
			}
		}
	}

	return nil
}

// findProgram returns the path of a program in the PATH of the cluster's members: its servers and nodes.
func findProgram(name string) (path string, isFound bool) {
	for _, dir := range filepath.SplitList(getSearchPath()) {
		if path, err := exec.LookPath(filepath.Join(dir, name)); err == nil && filepath.IsAbs(path) {
			return path, true
		}
	}

	return "", false
}

// newRuntimeFlags returns the flags of nodeagent that select the runtime of a node.
func (c *Cluster) newRuntimeFlags(node Member) []string {
	if node.Runtime == choice.Builtin {
		return nil
	}

	return []string{"--runtime", string(node.Runtime), "--runtime-address", c.containerdSocket(node)}
}

// runtimeDaemon is containerd or dockerd of one node.
type runtimeDaemon struct {
	program string
	// prepare writes its settings, and returns its arguments.
	prepare func(ctx context.Context, node Member) (args []string, err error)
	// probe returns nil once it serves.
	probe func(ctx context.Context, node Member) error
}

// listRuntimeDaemons returns the daemons of a member in the order in which they start.
func (c *Cluster) listRuntimeDaemons(m Member) []runtimeDaemon {
	containerd := runtimeDaemon{program: "containerd", prepare: c.prepareContainerd, probe: c.probeContainerd}
	dockerd := runtimeDaemon{program: "dockerd", prepare: c.prepareDockerd, probe: c.probeDockerd}

	switch m.Runtime {
	case choice.Containerd, choice.CRI:
		return []runtimeDaemon{containerd}
	case choice.Docker:
		return []runtimeDaemon{containerd, dockerd}
	default:
		return nil
	}
}

// startRuntime starts those daemons of a member that do not run, and waits until they serve.
func (c *Cluster) startRuntime(ctx context.Context, m Member) error {
	for _, daemon := range c.listRuntimeDaemons(m) {
		if _, isRunning := findProcess(c.daemonOf(m, daemon.program)); isRunning {
			continue
		}

		if err := c.startRuntimeDaemon(ctx, m, daemon); err != nil {
			return err
		}
	}

	return nil
}

func (c *Cluster) startRuntimeDaemon(ctx context.Context, node Member, daemon runtimeDaemon) error {
	if err := checkPrograms(node.Runtime); err != nil {
		return err
	}

	c.cfg.Printf("node %s: starting %s", node.Name, daemon.program)

	for _, dir := range []string{c.runtimeRunDir(node), c.runtimeDataDir(node)} {
		// A container in a user namespace is not root on the node, and must be able to traverse these directories.
		if err := os.MkdirAll(dir, 0o711); err != nil {
			return err
		}
	}

	// Keep the mounts in the run directory out of pods that mount a directory above it. nodeagent usually does that
	// itself, but cannot once the daemon has mounted something there.
	if err := mounts.Isolate(c.runDir(node)); err != nil {
		return err
	}

	args, err := daemon.prepare(ctx, node)
	if err != nil {
		return fmt.Errorf("write the settings of %s for %s: %w", daemon.program, node.Name, err)
	}

	// checkPrograms has made sure that the program exists.
	path, _ := findProgram(daemon.program)
	if err := c.startInNamespace(node, c.daemonOf(node, daemon.program), path, args); err != nil {
		return err
	}

	return c.awaitRuntimeDaemon(ctx, node, daemon)
}

func (c *Cluster) awaitRuntimeDaemon(ctx context.Context, node Member, daemon runtimeDaemon) error {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()

	files := c.daemonOf(node, daemon.program)
	name := daemon.program + " of " + node.Name

	for {
		if _, isRunning := findProcess(files); !isRunning {
			return newExitError(name, files.log)
		}

		err := daemon.probe(ctx, node)
		if err == nil {
			return nil
		}

		if wait.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("%s does not answer: %w; %s", name, err, quoteLog(files.log))
		}
	}
}

// Directories that no setting of containerd moves, so that nodes share them with the machine.
const (
	shimSocketDir = "/run/containerd/s"
	cniResultDir  = "/var/lib/cni/results"
)

// removeSharedFiles removes what the killed containers of a containerd have left in these directories. It finds them
// by their bundles in the state directory.
func removeSharedFiles(stateDir, socketDir, resultDir string) error {
	bundles, _ := filepath.Glob(filepath.Join(stateDir, "io.containerd.runtime.v2.task", "*", "*"))

	var failed []error

	for _, bundle := range bundles {
		files, _ := filepath.Glob(filepath.Join(resultDir, "*-"+filepath.Base(bundle)+"-*"))

		for _, name := range []string{"address", "bootstrap.json"} { // before and since containerd 2
			text, _ := os.ReadFile(filepath.Join(bundle, name))
			if socket := shimSocketName.FindSubmatch(text); socket != nil {
				files = append(files, filepath.Join(socketDir, string(socket[1])))
			}
		}

		for _, file := range files {
			failed = append(failed, removeFile(file))
		}
	}

	return errors.Join(failed...)
}

var shimSocketName = regexp.MustCompile(shimSocketDir + `/([0-9a-f]{64})`)

// containerdSettings keep containerd away from the directories and sockets of the machine. The timeouts are
// those of the built-in containerd, because all nodes share the CPUs.
const containerdSettings = `version = 2
root = %q
state = %q
imports = []
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri", %s]

[grpc]
address = %q

[timeouts]
"io.containerd.timeout.shim.load" = "1m"
"io.containerd.timeout.shim.shutdown" = "30s"
"io.containerd.timeout.shim.cleanup" = "30s"
`

// criSettings keep the network namespaces and the state of runc in the node's directory.
const criSettings = `
[plugins."io.containerd.grpc.v1.cri"]
netns_mounts_under_state_dir = true
containerd.runtimes.runc.options.Root = %q
`

func (c *Cluster) prepareContainerd(ctx context.Context, node Member) ([]string, error) {
	// etcDir also gets programs, so it is not under /run, which may be mounted with noexec.
	etcDir := filepath.Join(c.runtimeDataDir(node), "etc")
	file := filepath.Join(etcDir, "containerd", "config.toml")

	disabled := `"io.containerd.grpc.v1.cri"`
	if node.Runtime == choice.CRI {
		disabled = ""
	}

	root := filepath.Join(c.runtimeDataDir(node), "containerd")

	settings := fmt.Appendf(
		nil,
		containerdSettings,
		root,
		c.containerdStateDir(node),
		disabled,
		c.containerdSocket(node),
	)
	if node.Runtime == choice.CRI {
		settings = fmt.Appendf(settings, criSettings, filepath.Join(c.runtimeRunDir(node), "runc"))
	}

	if err := os.RemoveAll(etcDir); err != nil {
		return nil, err
	}

	if err := atomicfile.WriteVolatile(file, settings); err != nil {
		return nil, err
	}

	return []string{"--config", file}, c.setUpRuntime(ctx, node, etcDir)
}

// setUpRuntime lets nodeagent add what it needs to the settings of containerd. It turns systemd cgroups off: they would
// be outside the node's cgroup, so a simulated power failure of the node would not end its pods.
func (c *Cluster) setUpRuntime(ctx context.Context, node Member, etcDir string) error {
	args := []string{
		"runtime", "setup", "--write",
		"--name", node.Name,
		"--run-dir", c.runDir(node),
		"--etc-dir", etcDir,
		"--systemd-cgroups=false",
	}

	cmd := exec.CommandContext(ctx, filepath.Join(c.cfg.Bin, "nodeagent"), append(args, c.newRuntimeFlags(node)...)...)
	cmd.Env = newEnvironment()

	// The setup fails if it finds a kubelet in its network namespace. It runs in the node's namespace, so that a
	// kubelet on the machine does not count.
	return c.namespaceOf(node.Name).run(func() error {
		if out, err := cmd.CombinedOutput(); err != nil {
			return fmt.Errorf("nodeagent runtime setup: %w: %s", err, bytes.TrimSpace(out))
		}

		return nil
	})
}

func (c *Cluster) probeContainerd(ctx context.Context, node Member) error {
	conn, err := dialSocket(ctx, c.containerdSocket(node))
	if err != nil {
		return err
	}

	return conn.Close()
}

// prepareDockerd leaves the network settings at their defaults, so that the node has Docker's firewall rules.
func (c *Cluster) prepareDockerd(_ context.Context, node Member) ([]string, error) {
	file := filepath.Join(c.runtimeRunDir(node), "daemon.json")

	settings, err := json.Marshal(map[string]any{
		"hosts":               []string{"unix://" + c.dockerSocket(node)},
		"group":               "root",
		"containerd":          c.containerdSocket(node),
		"data-root":           filepath.Join(c.runtimeDataDir(node), "docker"),
		"exec-root":           filepath.Join(c.runtimeRunDir(node), "docker"),
		"pidfile":             filepath.Join(c.runtimeRunDir(node), "docker.pid"),
		"exec-opts":           []string{"native.cgroupdriver=cgroupfs"},
		"cgroup-parent":       c.cgroupOf(node.Name) + "/docker",
		"deprecated-key-path": filepath.Join(c.runtimeDataDir(node), "key.json"), // Docker 20 writes it to /etc
	})
	if err != nil {
		return nil, err
	}

	return []string{"--config-file", file}, os.WriteFile(file, settings, 0o600)
}

// probeDockerd sends a request, because dockerd listens long before it has set up the network.
func (c *Cluster) probeDockerd(ctx context.Context, node Member) error {
	request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://docker/_ping", nil)
	if err != nil {
		return err
	}

	transport := &http.Transport{
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
			return dialSocket(ctx, c.dockerSocket(node))
		},
	}

	response, err := transport.RoundTrip(request)
	if err != nil {
		return err
	}

	return response.Body.Close()
}

func dialSocket(ctx context.Context, path string) (net.Conn, error) {
	return (&net.Dialer{}).DialContext(ctx, "unix", path)
}
