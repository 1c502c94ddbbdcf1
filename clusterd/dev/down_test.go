//go:build linux

package dev

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	testkit.Isolate()
	testkit.Main(m)
}

// inOwnNamespaces runs the test again in a process with its own network and mount
// namespaces, and reports whether this is that process.
func inOwnNamespaces(t *testing.T) bool {
	t.Helper()

	if os.Getenv("CLUSTERD_TEST_INSIDE") == t.Name() {
		if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
			t.Fatal(err)
		}

		return true
	}

	testkit.Require(t, testkit.Root)
	t.Parallel()

	cmd := exec.Command(os.Args[0], "-test.run", "^"+t.Name()+"$", "-test.v")
	cmd.Env = append(os.Environ(), "CLUSTERD_TEST_INSIDE="+t.Name())
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS}
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Errorf("the test failed inside its namespaces: %v\n%s", err, out)
	}

	return false
}

// TestClientOfRemovedCluster checks the error of a client whose local cluster was removed.
// Connections to its address then use the default route and get no answer. The client must
// report the removed cluster after one attempt.
func TestClientOfRemovedCluster(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}

	// A default route to a peer that does not answer.
	nowhere := &netlink.Veth{LinkAttrs: netlink.LinkAttrs{Name: "nowhere"}, PeerName: "end"}

	lo, err := netlink.LinkByName("lo")
	if err != nil {
		t.Fatal(err)
	}

	err = errors.Join(netlink.LinkSetUp(lo), netlink.LinkAdd(nowhere), netlink.LinkSetUp(nowhere),
		netlink.AddrAdd(nowhere, &netlink.Addr{
			IPNet: &net.IPNet{IP: net.IPv4(192, 0, 2, 1), Mask: net.CIDRMask(24, 32)},
		}),
		netlink.NeighAdd(&netlink.Neigh{
			LinkIndex:    nowhere.Index,
			State:        netlink.NUD_PERMANENT,
			IP:           net.IPv4(192, 0, 2, 2),
			HardwareAddr: net.HardwareAddr{2, 0, 0, 0, 0, 2},
		}),
		netlink.RouteAdd(&netlink.Route{LinkIndex: nowhere.Index, Gw: net.IPv4(192, 0, 2, 2)}))
	if err != nil {
		t.Fatal(err)
	}

	for _, c := range []struct {
		address, cluster string
		want             string
	}{
		{"https://10.89.0.11:7443", "demo", "clusterd dev up --name demo"},
		{"https://127.0.0.1:1", "demo", "clusterd dev up --simulated --name demo"},
		{"https://192.0.2.1:1", "demo", "cannot reach"}, // in a network of this machine
	} {
		cl, err := client.New(client.Config{
			Addresses:  []string{c.address},
			Token:      "t",
			TLS:        &tls.Config{MinVersion: tls.VersionTLS13},
			DevCluster: c.cluster,
		})
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithTimeout(context.Background(), testkit.Timeout)
		_, err = client.Of(cl, api.Apps).Get(ctx, "default", "web")
		cancel()
		cl.Close()

		if err == nil || !strings.Contains(err.Error(), c.want) {
			t.Errorf("%s: got %v, want %q", c.address, err, c.want)
		}
	}
}

// TestDownKeepsMountedDisk checks that Down works if the cluster's directory is a mounted
// disk, which it keeps, and if mounts in it cover each other.
func TestDownKeepsMountedDisk(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}

	tmpfs := func(dir string) {
		t.Helper()

		if err := errors.Join(os.MkdirAll(dir, 0o755), unix.Mount("tmpfs", dir, "tmpfs", 0, "")); err != nil {
			t.Fatal(err)
		}
	}
	tmpfs("/run")
	tmpfs("/var/lib")
	disk := t.TempDir()
	tmpfs(disk)

	c, err := Open(Config{Name: "mounts", Dir: disk, Printf: t.Logf})
	if err != nil {
		t.Fatal(err)
	}

	if err := saveNewPlan(c); err != nil {
		t.Fatal(err)
	}

	tmpfs(filepath.Join(disk, "w1/volumes/data"))
	tmpfs(filepath.Join(disk, "w1")) // covers the previous mount
	tmpfs(filepath.Join(c.run, "w1/pods"))

	if err := c.Down(t.Context(), false); err != nil {
		t.Fatal(err)
	}

	defer func() { _ = unix.Unmount(disk, unix.MNT_DETACH) }()

	left, err := mounts.Below(disk, c.run)
	if err != nil || len(left) != 1 || left[0].Mountpoint != disk {
		t.Errorf("mounts after Down = %v (%v), want only the disk", left, err)
	}

	if files, err := os.ReadDir(disk); err != nil || len(files) > 0 {
		t.Errorf("files on the disk = %v (%v), want none", files, err)
	}
}

// TestDownPurge checks that Down keeps the Terraform provider, and removes it with purge.
func TestDownPurge(t *testing.T) {
	if !inOwnNamespaces(t) {
		return
	}

	for _, dir := range []string{"/run", "/var/lib"} {
		if err := unix.Mount("tmpfs", dir, "tmpfs", 0, ""); err != nil {
			t.Fatal(err)
		}
	}

	c, err := Open(Config{Name: "purged", Printf: t.Logf})
	if err != nil {
		t.Fatal(err)
	}

	if err := saveNewPlan(c); err != nil {
		t.Fatal(err)
	}

	if err := writeMirror(c.terraformDir(), os.Args[0]); err != nil {
		t.Fatal(err)
	}

	for _, purge := range []bool{false, true} {
		if err := c.Down(t.Context(), purge); err != nil {
			t.Fatal(err)
		}

		if _, err := os.Stat(c.terraformDir()); errors.Is(err, os.ErrNotExist) != purge {
			t.Errorf("provider after Down(%t): got error %v, want it removed only with purge", purge, err)
		}
	}

	if left, err := os.ReadDir("/var/lib"); err != nil || len(left) > 0 {
		t.Errorf("files in /var/lib = %v (%v), want none", left, err)
	}
}

// TestNewClusterNeedsEmptyDir checks that a new cluster does not use a directory with files,
// which Down would remove.
func TestNewClusterNeedsEmptyDir(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "thesis.tex"), nil, 0o644); err != nil {
		t.Fatal(err)
	}

	c, err := Open(Config{Name: "files", Dir: dir})
	if err != nil {
		t.Fatal(err)
	}

	if err := saveNewPlan(c); err == nil || !strings.Contains(err.Error(), "thesis.tex") {
		t.Errorf("got error %v, want one that names the existing file", err)
	}
}

func TestParseRoutes(t *testing.T) {
	table := `Iface	Destination	Gateway 	Flags	RefCnt	Use	Metric	Mask		MTU	Window	IRTT
eth0	00000000	010200C0	0003	0	0	0	00000000	0	0	0
tun0	00000080	00000000	0001	0	0	0	00000080	0	0	0
clusterd0	0000590A	00000000	0001	0	0	0	00FFFFFF	0	0	0
*	0000590A	00000000	0201	0	0	0	0000FFFF	0	0	0
`
	want := "[0.0.0.0/0 128.0.0.0/1 10.89.0.0/24 10.89.0.0/16]"
	if got := fmt.Sprint(parseRoutes(table)); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

func saveNewPlan(c *Cluster) error {
	p, err := c.computePlan(Size{Nodes: 1, Servers: 1})
	if err != nil {
		return err
	}

	return c.savePlan(p)
}
