//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
)

// nodeParts are the parts of a machine that pods depend on.
type nodeParts struct {
	dataDir string
	disk    func(path string) (unix.Statfs_t, error)
	cgroups string // where the control groups are mounted

	listContainers func(ctx context.Context) error
	verifyRuntime  func(ctx context.Context) error
	serviceRules   func() error // returns why the rules for services or access could not be programmed
	tunnels        func() error // returns why the tunnels to other nodes could not be configured
	lookup         func(ctx context.Context, name string) error
	serverTime     func(ctx context.Context) (time.Time, error)
}

const (
	// minFreeBytes and minFreeInodes are what the disk must have free to start a pod and
	// save its state.
	minFreeBytes  = 128 << 20
	minFreeInodes = 1000
	// maxClockSkew is the accepted difference between the clocks of the node and the
	// servers. For a machine that is further behind, new certificates and tokens are not
	// valid yet.
	maxClockSkew  = 5 * time.Minute
	clockInterval = 10 * time.Minute
)

// newNodeChecks returns the checks for problems that keep this machine from starting or
// serving pods.
func newNodeChecks(p nodeParts) []agent.Check {
	return []agent.Check{
		{
			Reason: api.RuntimeUnavailable,
			Run: func(ctx context.Context) error {
				if err := p.listContainers(ctx); err != nil {
					return fmt.Errorf("containerd does not answer (%w): see journalctl -u nodeagent on the node", err)
				}

				return nil
			},
		},
		{Reason: api.RuntimeIncompatible, Run: p.verifyRuntime},
		{Reason: api.DiskFull, Run: p.checkSpace},
		{Reason: api.InodesExhausted, Run: p.checkInodes},
		{Reason: api.DiskReadOnly, Run: p.checkWritable},
		{Reason: api.CgroupsMissing, Run: p.checkCgroups},
		{
			Reason: api.ServiceRulesFailing,
			Run: func(context.Context) error {
				if err := p.serviceRules(); err != nil {
					return fmt.Errorf(
						"the firewall rules for services or access cannot be programmed (%w), so pods on the node may not start or reach services: check the nf_tables kernel module and nft list ruleset on the node",
						err,
					)
				}

				return nil
			},
		},
		{
			Reason: api.TunnelFailing,
			Run: func(context.Context) error {
				if err := p.tunnels(); err != nil {
					return fmt.Errorf(
						"the network to other nodes cannot be configured (%w): check that no other program uses the port, and that the kernel has the modules vxlan, wireguard and nft_fib_inet",
						err,
					)
				}

				return nil
			},
		},
		{Reason: api.DNSUnavailable, Run: p.checkDNS},
		{Reason: api.ClockSkew, Interval: clockInterval, Run: p.checkClock},
	}
}

func (p nodeParts) checkSpace(context.Context) error {
	st, err := p.disk(p.dataDir)
	if free := int64(st.Bavail) * st.Bsize; err == nil && free < minFreeBytes {
		return fmt.Errorf(
			"the disk of %s has %d MiB free, but pods need %d MiB to start: delete files that do not belong to clusterd, or enlarge the disk",
			p.dataDir, free>>20, int64(minFreeBytes)>>20,
		)
	}

	return nil
}

func (p nodeParts) checkInodes(context.Context) error {
	st, err := p.disk(p.dataDir)
	if err == nil && st.Files > 0 && st.Ffree < minFreeInodes { // file systems without a fixed number report 0
		return fmt.Errorf("the file system of %s has only %d free inodes (see df -i): delete small files",
			p.dataDir, st.Ffree)
	}

	return nil
}

func (p nodeParts) checkWritable(context.Context) error {
	st, err := p.disk(p.dataDir)
	switch {
	case err != nil:
		return fmt.Errorf("the disk of %s does not work: %w", p.dataDir, err)
	case st.Flags&unix.ST_RDONLY != 0:
		return fmt.Errorf("the file system of %s is read-only, probably after a disk error: see dmesg on the node",
			p.dataDir)
	}

	return nil
}

func (p nodeParts) checkCgroups(context.Context) error {
	for _, at := range []string{"cgroup.procs", "memory/cgroup.procs"} { // version 2, version 1
		if _, err := os.Stat(filepath.Join(p.cgroups, at)); err == nil {
			return nil
		}
	}

	return fmt.Errorf("control groups are not mounted at %s, so no container can start: mount them, or reboot the node",
		p.cgroups)
}

// checkDNS queries the resolver for pods. The answer that the name does not exist shows
// that it works.
func (p nodeParts) checkDNS(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, 3*time.Second)
	defer cancel()

	err := p.lookup(ctx, "health.cluster.local.")
	if e, ok := errors.AsType[*net.DNSError](err); err == nil || ok && e.IsNotFound {
		return nil
	}

	return fmt.Errorf(
		"the resolver for pods does not answer (%w): check with ss -lnup whether another process uses port 53",
		err,
	)
}

func (p nodeParts) checkClock(ctx context.Context) error {
	serverTime, err := p.serverTime(ctx)
	if err != nil {
		return nil // an unreachable server does not mean that the clock is wrong
	}

	if skew := time.Since(serverTime).Round(time.Second); skew.Abs() > maxClockSkew {
		return fmt.Errorf(
			"the node's clock differs by %s from that of the servers: set up time synchronization, such as systemd-timesyncd",
			skew,
		)
	}

	return nil
}

func statfs(path string) (st unix.Statfs_t, err error) {
	err = unix.Statfs(path, &st)
	return st, err
}

// newLookup returns a function that queries the resolver at an address.
func newLookup(address string) func(ctx context.Context, name string) error {
	r := &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, network, address)
		},
	}

	return func(ctx context.Context, name string) error {
		_, err := r.LookupTXT(ctx, name)
		return err
	}
}

// newServerTime returns a function that returns the time of a server, in seconds.
func newServerTime(c *client.Client) func(ctx context.Context) (time.Time, error) {
	return func(ctx context.Context) (time.Time, error) {
		resp, err := c.Do(ctx, client.Request{Method: http.MethodGet, Path: "/healthz"})
		if err != nil {
			return time.Time{}, err
		}
		defer resp.Body.Close()

		return http.ParseTime(resp.Header.Get("Date"))
	}
}
