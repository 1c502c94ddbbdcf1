//go:build linux

package supervisor

import (
	"context"
	"errors"
	"net"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Each problem of a machine is found by exactly one check, and the message has a fix.
func TestNodeChecks(t *testing.T) {
	broken := errors.New("broken on purpose")
	disk := func(change func(*unix.Statfs_t)) func(*nodeParts) {
		return func(p *nodeParts) {
			p.disk = func(string) (unix.Statfs_t, error) {
				st := unix.Statfs_t{Bsize: 4096, Blocks: 1 << 20, Bavail: 1 << 19, Files: 1 << 20, Ffree: 1 << 19}
				change(&st)

				return st, nil
			}
		}
	}

	faults := map[api.Reason]struct {
		fault func(*nodeParts)
		fix   string // part of the message
	}{
		api.RuntimeUnavailable: {
			func(p *nodeParts) { p.listContainers = func(context.Context) error { return broken } },
			"journalctl",
		},
		api.RuntimeIncompatible: {
			func(p *nodeParts) { p.verifyRuntime = func(context.Context) error { return broken } },
			"",
		},
		api.DiskFull:            {disk(func(st *unix.Statfs_t) { st.Bavail = 10 }), "delete files"},
		api.InodesExhausted:     {disk(func(st *unix.Statfs_t) { st.Ffree = 3 }), "df -i"},
		api.DiskReadOnly:        {disk(func(st *unix.Statfs_t) { st.Flags |= unix.ST_RDONLY }), "dmesg"},
		api.CgroupsMissing:      {func(p *nodeParts) { p.cgroups = t.TempDir() }, "mount"},
		api.TunnelFailing:       {func(p *nodeParts) { p.tunnels = func() error { return broken } }, "vxlan"},
		api.ServiceRulesFailing: {func(p *nodeParts) { p.serviceRules = func() error { return broken } }, "nft"},
		api.DNSUnavailable:      {func(p *nodeParts) { p.lookup = newLookup(closedPort(t)) }, "port 53"},
		api.ClockSkew: {func(p *nodeParts) {
			p.serverTime = func(context.Context) (time.Time, error) { return time.Now().Add(-time.Hour), nil }
		}, "time synchronization"},
	}
	for _, check := range newNodeChecks(healthyParts(t)) {
		if _, tested := faults[check.Reason]; !tested {
			t.Errorf("no fault is tested for %s", check.Reason)
		}

		if err := check.Run(t.Context()); err != nil {
			t.Errorf("a healthy machine: %s: %v", check.Reason, err)
		}
	}

	for reason, f := range faults {
		parts := healthyParts(t)
		f.fault(&parts)

		for _, check := range newNodeChecks(parts) {
			err := check.Run(t.Context())
			if (err != nil) != (check.Reason == reason) {
				t.Errorf("%s: %s returns %v", reason, check.Reason, err)
			}

			if err != nil && !strings.Contains(err.Error(), f.fix) {
				t.Errorf("%s: %q does not contain %q", reason, err, f.fix)
			}
		}
	}
}

// healthyParts returns the parts of a machine without problems.
func healthyParts(t *testing.T) nodeParts {
	cgroups := t.TempDir()
	if err := os.WriteFile(filepath.Join(cgroups, "cgroup.procs"), nil, 0o644); err != nil {
		t.Fatal(err)
	}

	fine := func(context.Context) error { return nil }

	return nodeParts{
		dataDir:        "/var/lib/clusterd/agent",
		cgroups:        cgroups,
		listContainers: fine,
		verifyRuntime:  fine,
		disk: func(string) (unix.Statfs_t, error) {
			return unix.Statfs_t{Bsize: 4096, Blocks: 1 << 20, Bavail: 1 << 19, Files: 1 << 20, Ffree: 1 << 19}, nil
		},
		tunnels:      func() error { return nil },
		serviceRules: func() error { return nil },
		lookup:       func(context.Context, string) error { return &net.DNSError{IsNotFound: true} },
		serverTime:   func(context.Context) (time.Time, error) { return time.Now(), nil },
	}
}

// closedPort returns an address that nothing listens on.
func closedPort(t *testing.T) string {
	c, err := net.ListenPacket("udp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	return c.LocalAddr().String()
}
