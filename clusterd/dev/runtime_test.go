//go:build linux

package dev

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

func TestRuntimesOfNodes(t *testing.T) {
	type kinds = []choice.Kind

	existing := Plan{
		Name:     "demo",
		Subnet:   netip.MustParsePrefix("10.89.0.0/24"),
		Nodes:    2,
		Runtimes: kinds{choice.Docker},
	}

	for name, test := range map[string]struct {
		plan Plan
		size Size
		want string // the runtimes, or a part of the error
	}{
		"one for all":      {Plan{}, Size{Nodes: 2, Runtimes: kinds{"cri"}}, "[cri cri]"},
		"one for each":     {Plan{}, Size{Nodes: 2, Runtimes: kinds{"cri", "docker"}}, "[cri docker]"},
		"too few":          {Plan{}, Size{Nodes: 3, Runtimes: kinds{"cri", "docker"}}, "each of the 3 nodes, got 2"},
		"unknown":          {Plan{}, Size{Nodes: 1, Runtimes: kinds{"podman"}}, `got "podman"`},
		"without the flag": {existing, Size{Nodes: 3}, "[docker]"},
		"a new node":       {existing, Size{Nodes: 3, Runtimes: kinds{"docker", "builtin", "cri"}}, "builtin cri]"},
		"a change":         {existing, Size{Nodes: 1, Runtimes: kinds{"docker"}}, "w2 was created with --runtime builtin"},
	} {
		t.Run(name, func(t *testing.T) {
			if got := fmt.Sprint(test.plan.listRuntimes(test.size)); !strings.Contains(got, test.want) {
				t.Errorf("got %s, want %s", got, test.want)
			}
		})
	}
}

func TestMissingProgramNamesItsPackage(t *testing.T) {
	dir := t.TempDir()
	t.Setenv("PATH", dir)

	if _, isFound := findProgram("containerd-shim-runc-v2"); isFound {
		t.Skip("this machine has containerd in a directory of system programs")
	}

	if err := os.WriteFile(filepath.Join(dir, "containerd"), nil, 0o755); err != nil {
		t.Fatal(err)
	}

	if err := checkPrograms(choice.Builtin, choice.Containerd); err != nil {
		t.Errorf("with containerd: %v", err)
	}

	err := checkPrograms(choice.CRI)
	if err == nil || !strings.Contains(err.Error(), "install the package containerd") {
		t.Errorf("without its shim: got %v, want an error that names the package", err)
	}
}

func TestOnlyOwnSharedFilesAreRemoved(t *testing.T) {
	const bundles = "state/io.containerd.runtime.v2.task/k8s.io/"

	dir := t.TempDir()
	socket := func(digit string) string { return "/s/" + strings.Repeat(digit, 64) }

	for name, content := range map[string]string{
		bundles + "old/address":        "unix:///run/containerd" + socket("1"),
		bundles + "new/bootstrap.json": `{"address":"unix:///run/containerd` + socket("2") + `"}`,
		socket("1"):                    "",
		socket("2"):                    "",
		socket("3"):                    "",
		"results/clusterd-old-eth0":    "",
		"results/cni-loopback-old-lo":  "",
		"results/bridge-other-eth0":    "",
	} {
		if err := atomicfile.WriteVolatile(filepath.Join(dir, name), []byte(content)); err != nil {
			t.Fatal(err)
		}
	}

	if err := removeSharedFiles(dir+"/state", dir+"/s", dir+"/results"); err != nil {
		t.Fatal(err)
	}

	sockets, _ := filepath.Glob(dir + "/s/*")
	results, _ := filepath.Glob(dir + "/results/*")

	want := []string{dir + socket("3"), dir + "/results/bridge-other-eth0"}
	if got := slices.Concat(sockets, results); !slices.Equal(got, want) {
		t.Errorf("got the files %v, want %v", got, want)
	}
}
