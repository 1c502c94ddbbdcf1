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

// StopNode simulates a power failure of a node: it disables the link and kills all processes.
func (c *Cluster) StopNode(word string) error { return c.stop(word, false) }

// StopServer kills a server with SIGKILL.
func (c *Cluster) StopServer(word string) error { return c.stop(word, true) }

// lockMember finds a member of the cluster, and prevents concurrent commands until unlock.
func (c *Cluster) lockMember(word string, server bool) (p Plan, m Member, unlock func(), err error) {
	if unlock, err = lock(); err != nil {
		return p, m, nil, err
	}

	if p, err = c.Plan(); err == nil {
		m, err = p.Member(word, server)
	}

	if err != nil {
		unlock()
	}

	return p, m, unlock, err
}

func (c *Cluster) stop(word string, server bool) error {
	_, m, unlock, err := c.lockMember(word, server)
	if err != nil {
		return err
	}
	defer unlock()

	if !c.namespaceOf(m.Name).exists() {
		c.cfg.Printf("%s is already stopped", m.Name)
		return nil
	}

	if server { // the network namespace of a server remains
		t, err := c.scopeOf(m)
		if err != nil {
			return err
		}

		_, err = t.killAll()
		c.cfg.Printf("server %s: killed", m.Name)

		return err
	}

	if err := setLink(c.namespaceOf("hub"), m, false); err != nil {
		return err
	}

	n, err := c.removeMember(m)
	if err != nil {
		return fmt.Errorf("stop %s: %w", m.Name, err)
	}

	c.cfg.Printf("node %s: stopped, killed %d processes", m.Name, n.Processes)

	return nil
}

// StartNode starts a node and waits until it is ready.
func (c *Cluster) StartNode(ctx context.Context, word string) error {
	return c.restart(ctx, word, false)
}

// StartServer starts a server and waits until it answers.
func (c *Cluster) StartServer(ctx context.Context, word string) error {
	return c.restart(ctx, word, true)
}

func (c *Cluster) restart(ctx context.Context, word string, server bool) error {
	p, m, err := c.startOne(ctx, word, server)
	if err != nil {
		return err
	}

	if server {
		return c.awaitServer(ctx, p, m)
	}

	return c.awaitNodes(ctx, p, []Member{m})
}

func (c *Cluster) startOne(ctx context.Context, word string, server bool) (p Plan, m Member, err error) {
	p, m, unlock, err := c.lockMember(word, server)
	if err != nil {
		return p, m, err
	}
	defer unlock()

	if !c.namespaceOf("hub").exists() {
		return p, m, fmt.Errorf("cluster %s is not running; to start it: clusterd dev up --name %s", p.Name, p.Name)
	}

	if _, ok := c.findProcess(m); ok {
		c.cfg.Printf("%s is already running", m.Name)
		return p, m, nil
	}

	return p, m, c.startMember(ctx, p, m)
}

// Link connects a running member to the network, or disconnects it. A number selects a node,
// and a name such as s2 a server.
func (c *Cluster) Link(word string, up bool) error {
	_, m, unlock, err := c.lockMember(word, strings.HasPrefix(word, "s"))
	if err != nil {
		return err
	}
	defer unlock()

	if err := setLink(c.namespaceOf("hub"), m, up); err != nil {
		return err
	}

	c.cfg.Printf("%s: link %s", m.Name, map[bool]string{true: "up", false: "down"}[up])

	return nil
}

// scopeOf returns the scope of all processes of a member: its network namespace, those of its
// pods, and its cgroup.
func (c *Cluster) scopeOf(m Member) (processScope, error) {
	t := processScope{namespaces: map[uint64]bool{}, cgroup: c.cgroupOf(m.Name)}
	if ino, err := c.namespaceOf(m.Name).getInode(); err == nil {
		t.namespaces[ino] = true
	}

	pinned, err := mounts.Below(c.runDir(m))
	if err != nil {
		return t, err
	}

	for _, mnt := range pinned {
		var ino uint64
		if strings.HasPrefix(mnt.Root, "net:[") {
			if _, err := fmt.Sscanf(mnt.Root, "net:[%d]", &ino); err == nil {
				t.namespaces[ino] = true
			}
		}
	}

	// Never include the namespace of this machine, even if the mounts are wrong.
	for _, pid := range []string{"self", "1"} {
		var st unix.Stat_t
		if unix.Stat("/proc/"+pid+"/ns/net", &st) == nil {
			delete(t.namespaces, st.Ino)
		}
	}

	return t, nil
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
	t, err := c.scopeOf(m)
	if err != nil {
		return r, err
	}

	if r.Processes, err = t.killAll(); err != nil {
		return r, err
	}

	if err := disconnectMember(c.namespaceOf("hub"), m.Name); err != nil {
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
