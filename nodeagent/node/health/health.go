//go:build linux

// Package health has the checks for problems that keep a machine from starting or serving pods.
// The message of each problem says how to fix it.
package health

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
)

// Parts are the parts of a machine that pods depend on.
type Parts struct {
	DataDir string
	// OtherDirs are directories below DataDir that may have disks of their own.
	OtherDirs []string
	// Disk returns the state of the file system of a path. See Statfs.
	Disk func(path string) (unix.Statfs_t, error)
	// DescribeDiskUse returns what takes the disk of DataDir.
	DescribeDiskUse func(ctx context.Context) string
	// Cgroups is where the control groups are mounted.
	Cgroups string

	// Runtime names the container runtime, such as "cri at /run/crio/crio.sock".
	Runtime string
	// HasFirewalls is whether the machine has a firewall of another program.
	HasFirewalls bool

	// ListContainers returns an error with advice if the container runtime does not answer.
	ListContainers func(ctx context.Context) error
	// FindRuntimeDamage returns an error with advice if files of the container runtime are damaged.
	FindRuntimeDamage func() error
	// VerifyRuntime returns an error if the agent does not support the container runtime.
	VerifyRuntime func(ctx context.Context) error
	// VerifyRunc returns an error with advice if runc has known container escapes.
	VerifyRunc func(ctx context.Context) error
	// ServiceRules returns why the rules for services or access could not be programmed.
	ServiceRules func() error
	// Tunnels returns why the tunnels to other nodes could not be configured.
	Tunnels func() error
	// FindBlocked returns the traffic of pods that the machine blocks. With an error, the list may be incomplete.
	FindBlocked func(ctx context.Context) ([]network.Traffic, error)
	// ExplainBlocked names the firewalls that block traffic, and the commands that open them.
	ExplainBlocked func([]network.Traffic) string
	// IsTableFull reports whether the kernel's connection table is full.
	IsTableFull func() bool
	// ExplainFullTable names what fills that table, and the way out.
	ExplainFullTable func() string
	// Lookup queries the resolver for pods. See NewLookup.
	Lookup func(ctx context.Context, name string) error
	// KnowsServices reports whether that resolver has got the services of the cluster.
	KnowsServices func() bool
	// ServerTime returns the time of a server. See NewServerTime.
	ServerTime func(ctx context.Context) (time.Time, error)
}

const (
	// minFreeBytes and minFreeInodes are what the disk must have free to start a pod and
	// save its state.
	minFreeBytes  = 128 << 20
	minFreeInodes = 1000
	// clockInterval is how often the clock is compared with that of a server.
	clockInterval = 30 * time.Second
	// firewallInterval is how often the node probes its own pod network.
	firewallInterval = 10 * time.Second
	// damageInterval is how often the files of a runtime are checked while a request to it blocks.
	damageInterval = 2 * time.Second
	// answerTimeout is how long checkCompatibility waits for the runtime to answer. It is half the time of a check.
	answerTimeout = 5 * time.Second
)

// NewChecks returns the checks of a machine with these parts. With IsAwaited, a node that starts is not ready before
// the first result. With NeedsEvidence, a timeout does not count as the problem. With UpdatesMessage, a message is
// reported again even if only its numbers, such as ports, have changed.
func NewChecks(p Parts) []agent.Check {
	return []agent.Check{
		{
			Reason:    api.ReasonRuntimeUnavailable,
			Run:       p.checkRuntime,
			IsAwaited: true,
			TimeoutMessage: "the container runtime (" + p.Runtime + ") does not answer: " +
				"see its log on the node, and restart it if it hangs or has ended",
		},
		{
			Reason:    api.ReasonRuntimeIncompatible,
			Run:       combine(p.checkCgroups, p.VerifyRunc, p.checkCompatibility),
			IsAwaited: true,
			TimeoutMessage: "the container runtime (" + p.Runtime + ") has not finished the test container yet: " +
				"if the node is not overloaded, see the log of the runtime",
		},
		{Reason: api.ReasonDiskFull, Run: p.checkSpace},
		{
			Reason: api.ReasonDiskUnwritable,
			Run:    newDiskCheck(append([]string{p.DataDir}, p.OtherDirs...)),
			TimeoutMessage: "a disk of " + p.DataDir + " hangs: see dmesg on the node, " +
				"and check whether its file system is frozen, such as for a snapshot",
		},
		{Reason: api.ReasonNetworkUnavailable, Run: combine(p.checkServiceRules, p.checkTunnels, p.checkDNS)},
		{
			Reason:         api.ReasonFirewallBlocking,
			Interval:       firewallInterval,
			Run:            p.checkFirewalls,
			NeedsEvidence:  true,
			UpdatesMessage: true,
			IsAwaited:      p.HasFirewalls,
		},
		{Reason: api.ReasonConnectionTableFull, Interval: firewallInterval, Run: p.checkTable, NeedsEvidence: true},
		{Reason: api.ReasonClockSkew, Interval: clockInterval, Run: p.checkClock, NeedsEvidence: true},
	}
}

// combine returns a check that reports the first problem of several checks with one reason.
func combine(checks ...func(context.Context) error) func(context.Context) error {
	return func(ctx context.Context) error {
		for _, check := range checks {
			if err := check(ctx); err != nil {
				return err
			}
		}

		return nil
	}
}

func (p Parts) checkRuntime(ctx context.Context) error {
	return AskRuntime(ctx, p.FindRuntimeDamage, p.ListContainers)
}

// checkCompatibility judges only a runtime that answers. One that is down has another problem, with another fix.
func (p Parts) checkCompatibility(ctx context.Context) error {
	asking, cancel := stall.WithTimeout(ctx, answerTimeout)
	defer cancel()

	if err := p.ListContainers(asking); err != nil {
		return fmt.Errorf("%w: %w", agent.ErrInconclusive, err)
	}

	return p.VerifyRuntime(ctx)
}

// AskRuntime calls ask, and returns nil if that succeeds. Otherwise it returns the error of findDamage, or else that of
// ask. ask blocks while the runtime does not listen, so findDamage runs meanwhile, and damage cancels ask.
func AskRuntime(ctx context.Context, findDamage func() error, ask func(context.Context) error) error {
	ctx, cancel := context.WithCancel(ctx)

	var (
		search sync.WaitGroup
		damage error
	)

	search.Go(func() {
		defer cancel()

		for damage == nil && wait.Sleep(ctx, damageInterval) == nil {
			damage = findDamage()
		}
	})

	err := ask(ctx)

	cancel()
	search.Wait()

	if err == nil {
		return nil
	}

	if damage == nil {
		damage = findDamage()
	}

	return cmp.Or(damage, err)
}

func (p Parts) checkServiceRules(context.Context) error {
	if err := p.ServiceRules(); err != nil {
		return fmt.Errorf("the firewall rules for services or access cannot be programmed (%w), "+
			"so pods on the node may not start or reach services: "+
			"check the nf_tables kernel module and nft list ruleset on the node", err)
	}

	return nil
}

func (p Parts) checkTunnels(context.Context) error {
	if err := p.Tunnels(); err != nil {
		return fmt.Errorf("the network to other nodes cannot be configured (%w): "+
			"check that no other program uses the port, "+
			"and that the kernel has the modules vxlan, wireguard and nft_fib_inet", err)
	}

	return nil
}

func (p Parts) checkFirewalls(ctx context.Context) error {
	blocked, err := p.FindBlocked(ctx)
	switch {
	case len(blocked) > 0 && p.IsTableFull(): // it drops the same packets as a firewall
		return agent.ErrInconclusive
	case len(blocked) > 0:
		return errors.New(p.ExplainBlocked(blocked))
	case err != nil:
		return fmt.Errorf("%w: %w", agent.ErrInconclusive, err)
	}

	return nil
}

// checkTable needs dropped probes as evidence. The kernel makes room in a full table by evicting unanswered
// connections, so a port scan can fill the table without harm.
func (p Parts) checkTable(ctx context.Context) error {
	if !p.IsTableFull() {
		return nil
	}

	// A full table also drops the control of a probe, which is an error of FindBlocked.
	if blocked, err := p.FindBlocked(ctx); len(blocked) == 0 && err == nil {
		return nil
	}

	return errors.New(p.ExplainFullTable())
}

// checkSpace ignores a disk that cannot be read, which newDiskCheck reports.
func (p Parts) checkSpace(ctx context.Context) error {
	st, err := p.Disk(p.DataDir)
	if free := int64(st.Bavail) * st.Bsize; err == nil && free < minFreeBytes {
		return fmt.Errorf("the disk of %s has %s free, but pods need %s to start (%s): "+
			"delete files, volumes or apps that are not needed, or enlarge the disk",
			p.DataDir, human.Size(free), human.Size(minFreeBytes), p.DescribeDiskUse(ctx))
	}

	if err == nil && st.Files > 0 && st.Ffree < minFreeInodes { // file systems without a fixed number report 0
		return fmt.Errorf("the file system of %s has only %d free inodes (see df -i): delete small files",
			p.DataDir, st.Ffree)
	}

	return nil
}

func (p Parts) checkCgroups(context.Context) error {
	for _, at := range []string{"cgroup.procs", "memory/cgroup.procs"} { // version 2, version 1
		if _, err := os.Stat(filepath.Join(p.Cgroups, at)); err == nil {
			return nil
		}
	}

	return fmt.Errorf("control groups are not mounted at %s, so no container can start: mount them, or reboot the node",
		p.Cgroups)
}

// lookupTimeout is how long the resolver for pods may take to answer.
const lookupTimeout = 3 * time.Second

// checkDNS queries the resolver for pods. The answer that the name does not exist shows
// that it works.
func (p Parts) checkDNS(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	// Read before the lookup: services that arrive during it must not make its failure look like a broken resolver.
	knewServices := p.KnowsServices()

	err := p.Lookup(ctx, "health.cluster.local.")
	if err == nil {
		return nil
	}

	if answer, ok := errors.AsType[*net.DNSError](err); ok && answer.IsNotFound {
		return nil
	}

	if !knewServices {
		return errors.New("the resolver for pods has not received the services from a server yet: " +
			"if this lasts, check that the servers run, and that the node reaches their API")
	}

	return fmt.Errorf("the resolver for pods does not answer (%w): "+
		"check with ss -lnup whether another process uses port 53, and that no firewall drops packets to it", err)
}

func (p Parts) checkClock(ctx context.Context) error {
	serverTime, err := p.ServerTime(ctx)
	if err != nil {
		return nil // an unreachable server does not mean that the clock is wrong
	}

	if skew := time.Since(serverTime).Round(time.Second); skew.Abs() > clock.Tolerance {
		return fmt.Errorf("its clock and that of its server differ by %s: "+
			"set up time synchronization on both, such as systemd-timesyncd", skew.Abs())
	}

	return nil
}

// Statfs returns the state of the file system of a path.
func Statfs(path string) (st unix.Statfs_t, err error) {
	err = unix.Statfs(path, &st)
	return st, err
}

// NewLookup returns a function that queries the resolver at an address.
func NewLookup(address string) func(ctx context.Context, name string) error {
	r := &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, protocol, _ string) (net.Conn, error) {
			return (&net.Dialer{}).DialContext(ctx, protocol, address)
		},
	}

	return func(ctx context.Context, name string) error {
		_, err := r.LookupTXT(ctx, name)
		return err
	}
}

// NewServerTime returns a function that returns the time of a server, in seconds.
func NewServerTime(c *client.Client) func(ctx context.Context) (time.Time, error) {
	return func(ctx context.Context) (time.Time, error) {
		resp, err := c.Do(ctx, client.Request{Method: http.MethodGet, Path: "/healthz"})
		if err != nil {
			return time.Time{}, err
		}
		defer resp.Body.Close()

		return http.ParseTime(resp.Header.Get("Date"))
	}
}
