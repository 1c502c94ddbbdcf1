//go:build linux

package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
)

// lockMember finds a member of the cluster, and prevents concurrent commands until unlock.
func (c *Cluster) lockMember(kind memberKind, name string) (p Plan, m Member, unlock func(), err error) {
	if unlock, err = lock(); err != nil {
		return p, m, nil, err
	}

	if p, err = c.Plan(); err == nil {
		m, err = p.findMember(kind, name)
	}

	if err != nil {
		unlock()
	}

	return p, m, unlock, err
}

// StopNode simulates a power failure of a node: it disables the link and kills all processes.
func (c *Cluster) StopNode(name string) error { return c.stop(kindNode, name) }

// StopServer kills a server with SIGKILL.
func (c *Cluster) StopServer(name string) error { return c.stop(kindServer, name) }

func (c *Cluster) stop(kind memberKind, name string) error {
	_, m, unlock, err := c.lockMember(kind, name)
	if err != nil {
		return err
	}
	defer unlock()

	switch {
	case !c.namespaceOf(m.Name).exists():
		c.cfg.Printf("%s is already stopped", m.Name)
		return nil
	case m.Server:
		return c.killServer(m)
	default:
		return c.powerOff(m)
	}
}

// killServer kills the processes of a server. Its network namespace remains.
func (c *Cluster) killServer(server Member) error {
	scope, err := c.scopeOf(server)
	if err != nil {
		return err
	}

	if _, err := scope.killAll(); err != nil {
		return fmt.Errorf("stop %s: %w", server.Name, err)
	}

	c.cfg.Printf("server %s: killed", server.Name)

	return nil
}

func (c *Cluster) powerOff(node Member) error {
	// The link goes first. Otherwise the kernel would tell the peers of each killed process, unlike in a power failure.
	if err := setLink(c.hub(), node, linkDown); err != nil {
		return err
	}

	removed, err := c.removeMember(node)
	if err != nil {
		return fmt.Errorf("stop %s: %w", node.Name, err)
	}

	c.cfg.Printf("node %s: stopped, killed %d processes", node.Name, removed.Processes)

	return nil
}

// StartNode starts a node and waits until it is ready.
func (c *Cluster) StartNode(ctx context.Context, name string) error {
	p, node, err := c.startOne(ctx, kindNode, name)
	if err != nil || os.Getenv(joinConfigVariable) != "" {
		return err
	}

	return c.awaitNodes(ctx, p, []Member{node})
}

// StartServer starts a server and waits until it answers.
func (c *Cluster) StartServer(ctx context.Context, name string) error {
	p, server, err := c.startOne(ctx, kindServer, name)
	if err != nil {
		return err
	}

	return c.awaitServer(ctx, p, server)
}

func (c *Cluster) startOne(ctx context.Context, kind memberKind, name string) (Plan, Member, error) {
	p, m, unlock, err := c.lockMember(kind, name)
	if err != nil {
		return p, m, err
	}
	defer unlock()

	if !c.hub().exists() { // the network namespace with the bridges that connect the members
		return p, m, fmt.Errorf("cluster %s is not running; to start it: clusterd dev up --name %s", p.Name, p.Name)
	}

	// A running node still goes through startMember, which restarts the daemons of its runtime if they have ended.
	if c.isRunning(m) {
		c.cfg.Printf("%s is already running", m.Name)
	}

	return p, m, c.startMember(ctx, p, m)
}

// Link connects a running member to the network, or disconnects it. A number selects a node,
// and a name such as s2 a server.
func (c *Cluster) Link(name string, up bool) error {
	kind := kindNode
	if strings.HasPrefix(name, "s") {
		kind = kindServer
	}

	state := linkDown
	if up {
		state = linkUp
	}

	_, m, unlock, err := c.lockMember(kind, name)
	if err != nil {
		return err
	}
	defer unlock()

	if err := setLink(c.hub(), m, state); err != nil {
		return err
	}

	c.cfg.Printf("%s: link %s", m.Name, state)

	return nil
}

// scopeOf returns the scope of all processes of a member: its network namespace, those of its
// pods, and its cgroup.
func (c *Cluster) scopeOf(m Member) (processScope, error) {
	scope := processScope{namespaces: map[uint64]bool{}, cgroup: c.cgroupOf(m.Name)}
	if inode, err := c.namespaceOf(m.Name).getInode(); err == nil { // a stopped member may have no namespace
		scope.namespaces[inode] = true
	}

	pinned, err := mounts.Below(c.runDir(m))
	if err != nil {
		return scope, err
	}

	for _, mount := range pinned {
		var inode uint64
		if _, err := fmt.Sscanf(mount.Root, "net:[%d]", &inode); err == nil {
			scope.namespaces[inode] = true
		}
	}

	// Never include the namespace of this machine, even if the mounts are wrong.
	for _, pid := range []string{"self", "1"} {
		var st unix.Stat_t
		if unix.Stat("/proc/"+pid+"/ns/net", &st) == nil {
			delete(scope.namespaces, st.Ino)
		}
	}

	return scope, nil
}

// Removed counts the removed parts of a cluster.
type Removed struct{ Processes, Mounts, Namespaces, Cgroups int }

func (r *Removed) add(o Removed) {
	r.Processes += o.Processes
	r.Mounts += o.Mounts
	r.Namespaces += o.Namespaces
	r.Cgroups += o.Cgroups
}

// removeMember removes all parts of a member except its data directory.
func (c *Cluster) removeMember(m Member) (r Removed, err error) {
	scope, err := c.scopeOf(m)
	if err != nil {
		return r, err
	}

	if r.Processes, err = scope.killAll(); err != nil {
		return r, err
	}

	// Before the run directory is removed, which has the only record of these files.
	if err := removeSharedFiles(c.containerdStateDir(m), shimSocketDir, cniResultDir); err != nil {
		return r, err
	}

	if err := disconnectMember(c.hub(), m.Name); err != nil {
		return r, err
	}

	if r.Mounts, err = mounts.Unmount(c.runDir(m), c.dataDir(m)); err != nil {
		return r, err
	}

	if c.namespaceOf(m.Name).exists() {
		r.Namespaces = 1
	}

	if err := c.namespaceOf(m.Name).remove(); err != nil {
		return r, err
	}

	if r.Cgroups, err = removeCgroups(c.cgroupOf(m.Name)); err != nil {
		return r, err
	}

	return r, errors.Join(os.RemoveAll(c.runDir(m)), removeFile(c.pidFile(m)))
}
