package dev

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestPlanCheck(t *testing.T) {
	for want, p := range map[string]Plan{
		"--name":    {Name: "Demo", Nodes: 3, Servers: 1},
		"--nodes":   {Name: "demo", Nodes: 0, Servers: 1},
		"got 101":   {Name: "demo", Nodes: 101, Servers: 1},
		"--servers": {Name: "demo", Nodes: 3, Servers: 8},
		"at most 8": {Name: "workloads", Nodes: 3, Servers: 1}, // socket paths would be too long
	} {
		t.Run(want, func(t *testing.T) {
			if err := p.Check(); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("check of %+v: got error %v, want one with %q", p, err, want)
			}
		})
	}

	if err := (Plan{Name: "demo", Nodes: 3, Servers: 1}).Check(); err != nil {
		t.Error(err)
	}
}

// TestAddresses checks that all members of several clusters have different addresses, inside
// the subnets of their clusters.
func TestAddresses(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		var taken []netip.Prefix
		seen := map[netip.Addr]string{}
		links := map[string]bool{}
		for _, name := range []string{"one", "two", "three"} {
			subnet, err := findFreeSubnet(taken)
			if err != nil {
				t.Fatal(err)
			}

			taken = append(taken, subnet)

			p := Plan{Name: name, Subnet: subnet, Servers: 1, Nodes: rapid.IntRange(1, MaxNodes).Draw(t, "nodes")}
			if links[p.rootLink()] || len(p.rootLink()) > 15 {
				t.Fatalf("got the link name %s, want a unique one of at most 15 bytes", p.rootLink())
			}

			links[p.rootLink()] = true
			for _, m := range append(p.Members(), Member{Name: "gateway", Addr: p.Gateway()}) {
				if other, dup := seen[m.Addr]; dup || !subnet.Contains(m.Addr) {
					t.Fatalf("%s/%s has %s: other %q, subnet %s", name, m.Name, m.Addr, other, subnet)
				}

				seen[m.Addr] = name + "/" + m.Name
			}
		}
	})
}

func TestFindFreeSubnet(t *testing.T) {
	var everySubnet []string
	for i := range 256 {
		everySubnet = append(everySubnet, fmt.Sprintf("10.89.%d.0/24", i))
	}

	for name, c := range map[string]struct {
		taken []string
		want  string
	}{
		"no routes":          {nil, "10.89.0.0/24"},
		"default route":      {[]string{"0.0.0.0/0", "192.168.1.0/24"}, "10.89.0.0/24"},
		"gap":                {[]string{"10.89.0.0/24", "10.89.2.0/24"}, "10.89.1.0/24"},
		"wider route":        {[]string{"10.89.0.0/23"}, "10.89.2.0/24"},
		"narrower route":     {[]string{"10.89.0.128/25"}, "10.89.1.0/24"},
		"VPN for everything": {[]string{"0.0.0.0/1", "128.0.0.0/1"}, "10.89.0.0/24"},
		"VPN for 10.0.0.0/8": {[]string{"10.0.0.0/8", "10.89.0.7/32"}, "10.89.1.0/24"},
		"all taken":          {everySubnet, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var taken []netip.Prefix
			for _, s := range c.taken {
				taken = append(taken, netip.MustParsePrefix(s))
			}

			got, err := findFreeSubnet(taken)
			if c.want == "" {
				if err == nil {
					t.Errorf("got %s, want an error", got)
				}
			} else if err != nil || got.String() != c.want {
				t.Errorf("used networks %v: got %s, %v; want %s", c.taken, got, err, c.want)
			}
		})
	}
}

func TestFindMember(t *testing.T) {
	p := Plan{Name: "demo", Subnet: netip.MustParsePrefix("10.89.0.0/24"), Servers: 1, Nodes: 12}
	for name, want := range map[string]string{
		"1":   "w1",
		"w12": "w12",
		"12":  "w12",
		"0":   "",
		"13":  "",
		"s1":  "",
		"w":   "",
		"":    "",
	} {
		t.Run("node "+name, func(t *testing.T) {
			m, err := p.findMember(kindNode, name)
			if m.Name != want || (err == nil) != (want != "") {
				t.Errorf("member = %q (%v), want %q", m.Name, err, want)
			}
		})
	}

	if m, err := p.findMember(kindServer, "1"); err != nil || m.Name != "s1" {
		t.Errorf("server 1: got %v (%v), want s1", m, err)
	}
}

func TestDivideResources(t *testing.T) {
	if cpu, mem := divideResources(2, 24<<30, 3); cpu != "666m" || mem != "8192Mi" {
		t.Errorf("got %s and %s, want 666m and 8192Mi", cpu, mem)
	}
}

// TestFormatExports checks that a shell gets values with special characters unchanged.
func TestFormatExports(t *testing.T) {
	value := `a 'b' "c" $d \e` + "\nf"
	out, err := exec.Command("sh", "-c", formatExports("CLUSTERD_X", value)+`printf %s "$CLUSTERD_X"`).Output()
	if err != nil || string(out) != value {
		t.Errorf("got %q, want %q (%v)", out, value, err)
	}
}

// TestLockFileStaysValid checks that a Terraform lock file, which contains the version and
// hash of the provider, stays valid for a new cluster and a new build of the provider.
// Terraform must run the newest build.
func TestLockFileStaysValid(t *testing.T) {
	testkit.Require(t, testkit.Program("terraform"))

	module := t.TempDir()

	err := os.WriteFile(
		filepath.Join(module, "main.tf"),
		[]byte("terraform {\n  required_providers {\n    clusterd = { source = \"clusterd/clusterd\" }\n  }\n}\n"),
		0o644,
	)
	if err != nil {
		t.Fatal(err)
	}

	for _, build := range []string{"first", "second"} {
		cluster := t.TempDir()
		provider := filepath.Join(cluster, build)
		mirror := filepath.Join(cluster, "mirror")
		config := filepath.Join(cluster, "terraform.tfrc")

		err := errors.Join(os.WriteFile(provider, []byte("#!/bin/sh\necho "+build+" $1"), 0o755),
			writeMirror(mirror, provider), writeMirror(mirror, provider),
			os.WriteFile(config, []byte(formatCLIConfig(mirror)), 0o644))
		if err != nil {
			t.Fatal(err)
		}

		init := exec.Command("terraform", "-chdir="+module, "init", "-input=false", "-no-color")
		init.Env = append(os.Environ(), "TF_CLI_CONFIG_FILE="+config)
		if out, err := init.CombinedOutput(); err != nil {
			t.Fatalf("init with the %s build: %v\n%s", build, err, out)
		}

		installed, _ := filepath.Glob(filepath.Join(module,
			".terraform/providers/registry.terraform.io/clusterd/clusterd/*/*/terraform-provider-clusterd*"))
		if len(installed) != 1 {
			t.Fatalf("got the installed providers %v, want one", installed)
		}

		out, err := exec.Command(installed[0], "argument").CombinedOutput()
		if err != nil || string(out) != build+" argument\n" {
			t.Errorf("the %s build: terraform runs %q (%v)", build, out, err)
		}

		if err := os.RemoveAll(cluster); err != nil { // as dev down does
			t.Fatal(err)
		}
	}

	lock, err := os.ReadFile(filepath.Join(module, ".terraform.lock.hcl"))
	// Changing this hash makes the lock file of every user of clusterd dev invalid.
	if err != nil || !strings.Contains(string(lock), "h1:tYK1x7j8XLrOnuxtL1ifx2CYggnVBzeHYelU5Vrp1KA=") {
		t.Errorf("lock file: got %v and\n%s\nwant the unchanged hash of the launcher", err, lock)
	}

	if err := writeMirror(t.TempDir(), "/nonexistent"); err == nil || !strings.Contains(err.Error(), "make build") {
		t.Errorf("no provider: got %v, want the advice to run make build", err)
	}
}
