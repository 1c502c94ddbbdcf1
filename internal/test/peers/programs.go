//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// Programs of the servers, the nodes and the command line, without runc.
var (
	clusterdPrograms   = []string{"clusterd", "nodeagent", "clusterd-shim", "clusterd-init"}
	kubernetesPrograms = []string{
		"kube-apiserver", "kube-controller-manager", "kube-scheduler", "kubelet", "kube-proxy", "kubectl",
		"etcd", "containerd", "containerd-shim-runc-v2", "bridge", "host-local", "loopback",
	}
)

const programSources = `Put these programs into one directory, and pass it as KUBERNETES=:
  kube-apiserver, kube-controller-manager, kube-scheduler, kubelet, kube-proxy, kubectl
      https://kubernetes.io/releases/download/
  etcd
      https://github.com/etcd-io/etcd/releases
  containerd, containerd-shim-runc-v2 (2.1 or later)
      https://github.com/containerd/containerd/releases
  bridge, host-local, loopback
      https://github.com/containernetworking/plugins/releases
  terraform-provider-kubernetes, for the rows size and terraform
      https://github.com/hashicorp/terraform-provider-kubernetes/releases
kube-proxy also needs the package iptables.`

// kernelLimits are the limits that a node of clusterd would raise for the whole machine.
var kernelLimits = map[string]int{
	"fs.inotify.max_user_instances": 65_536,
	"fs.inotify.max_user_watches":   1_048_576,
}

// check returns an error if something is missing for the measurements.
func (cfg config) check(selected []measurement) error {
	switch {
	case cfg.rounds < 1:
		return fmt.Errorf("ROUNDS must be at least 1, got %d", cfg.rounds)
	case cfg.needsKubernetes() && cfg.kubernetes == "":
		return errors.New("KUBERNETES is not set. " + programSources)
	}

	if missing := cfg.findMissingPrograms(selected); cfg.needsKubernetes() && len(missing) > 0 {
		return fmt.Errorf("%s lacks %s. %s", cfg.kubernetes, strings.Join(missing, ", "), programSources)
	}

	if err := testkit.Root(); err != nil {
		return fmt.Errorf("the comparison %w", err)
	}

	return checkKernelLimits()
}

func (cfg config) needsKubernetes() bool { return !slices.Equal(cfg.only, []system{clusterd}) }

func (cfg config) findMissingPrograms(selected []measurement) (missing []string) {
	isInDir := func(dir, name string) bool {
		_, err := exec.LookPath(dir + "/" + name)
		return err == nil
	}

	for _, name := range kubernetesPrograms {
		if !isInDir(cfg.kubernetes, name) {
			missing = append(missing, name)
		}
	}

	if !slices.ContainsFunc(cfg.listSearchPath(), func(dir string) bool { return isInDir(dir, "iptables") }) {
		missing = append(missing, "iptables")
	}

	needsProvider := slices.ContainsFunc(selected, func(m measurement) bool { return m.needsProvider })
	if needsProvider && !isInDir(cfg.kubernetes, filepath.Base(cfg.findProvider(kubernetes))) {
		missing = append(missing, "terraform-provider-kubernetes")
	}

	return missing
}

func checkKernelLimits() error {
	var low []string

	for name, least := range kernelLimits {
		text, err := os.ReadFile("/proc/sys/" + strings.ReplaceAll(name, ".", "/"))
		if err != nil {
			return err
		}

		if limit, _ := strconv.Atoi(strings.TrimSpace(string(text))); limit < least {
			low = append(low, fmt.Sprintf("%s=%d", name, least))
		}
	}

	if len(low) == 0 {
		return nil
	}

	return fmt.Errorf("the nodes need higher limits, and the benchmark changes no setting: run sysctl -w %s",
		strings.Join(low, " "))
}

// listSearchPath returns the directories in the PATH of the machines.
func (cfg config) listSearchPath() []string {
	return []string{cfg.kubernetes, "/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"}
}

// runc returns the OCI runtime of all systems.
func (cfg config) runc() string { return filepath.Join(cfg.bin, "clusterd-runc") }

// listImageArchives returns the files with the two versions of the app.
func (cfg config) listImageArchives() []string {
	return []string{filepath.Join(cfg.images, "nginx-1.0.tar"), filepath.Join(cfg.images, "nginx-2.0.tar")}
}

// listPrograms returns the files that a system needs.
func (cfg config) listPrograms(s system) (paths []string) {
	dir, names := cfg.kubernetes, kubernetesPrograms
	if s == clusterd {
		dir, names = cfg.bin, clusterdPrograms
	}

	for _, name := range names {
		paths = append(paths, filepath.Join(dir, name))
	}

	return paths
}

// findProvider returns the file of a system's Terraform provider. In a release, its name ends with the version.
func (cfg config) findProvider(s system) string {
	if s == clusterd {
		return filepath.Join(cfg.bin, "terraform-provider-clusterd")
	}

	path := filepath.Join(cfg.kubernetes, "terraform-provider-kubernetes")
	if versions, _ := filepath.Glob(path + "_v*"); len(versions) > 0 {
		return versions[0]
	}

	return path
}

// describeVersions returns a Markdown list with this machine and the versions of the programs.
func (cfg config) describeVersions(ctx context.Context) (string, error) {
	cgroupVersion := 1
	if cgroup.IsUnified(cgroup.Root) {
		cgroupVersion = 2
	}

	list := fmt.Sprintf("- %d cores, %s, cgroup v%d\n", runtime.NumCPU(), runtime.GOARCH, cgroupVersion)

	commands := [][]string{{"uname", "-sr"}, {filepath.Join(cfg.bin, "clusterd"), "version"}, {cfg.runc(), "--version"}}

	if cfg.needsKubernetes() {
		for _, program := range []string{"kubelet", "etcd", "containerd"} {
			commands = append(commands, []string{filepath.Join(cfg.kubernetes, program), "--version"})
		}
	}

	for _, command := range commands {
		output, err := runCommand(exec.CommandContext(ctx, command[0], command[1:]...))
		if err != nil {
			return "", err
		}

		firstLine, _, _ := strings.Cut(output, "\n")
		list += "- " + strings.TrimSpace(firstLine) + "\n"
	}

	return list, nil
}

// runCommand runs a command, and returns its output. An error contains the output, too.
func runCommand(cmd *exec.Cmd) (string, error) {
	output, err := cmd.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", cmd, err, output)
	}

	return string(output), nil
}
