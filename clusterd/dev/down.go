//go:build linux

package dev

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
)

// The members of a local cluster are its servers and nodes, which its Plan (cluster.json) lists. Each has a network
// namespace. The hub is one more namespace, with the bridges between them.

// Down removes the processes, mounts, namespaces and files of the cluster, and verifies
// that nothing is left. With purge, it also removes the Terraform provider that was
// installed for the cluster.
func (c *Cluster) Down(_ context.Context, purge bool) error {
	unlock, err := lock()
	if err != nil {
		return err
	}

	existed := hasFile(c.dir)

	removed, err := c.downWithRetries()
	if purge {
		err = errors.Join(err, os.RemoveAll(c.terraformDir()))
		_ = os.Remove(filepath.Dir(c.terraformDir())) // fails while another cluster has a provider there
	}

	unlock()

	if err != nil {
		return err
	}

	// Release the ranges of user IDs that the pods had. All clusters on this machine share the allocator.
	userns.MachineAllocator.Clean()

	for _, dir := range []string{runRoot, filepath.Dir(runRoot), Root, filepath.Dir(Root)} {
		_ = os.Remove(dir) // fails unless it is empty
	}

	cgroup.RemoveIfEmpty(cgroup.Root, "/clusterd") // another cluster may use it

	if !existed && removed == (Removed{}) {
		c.cfg.Printf("cluster %s does not exist, nothing to remove", c.name)
		return nil
	}

	c.cfg.Printf(
		"cluster %s: removed %d processes, %d mounts, %d network namespaces with their nft tables, "+
			"%d cgroups, and its files",
		c.name,
		removed.Processes,
		removed.Mounts,
		removed.Namespaces,
		removed.Cgroups,
	)

	return nil
}

// downWithRetries repeats down after an error. An attempt may miss a process that was being started.
func (c *Cluster) downWithRetries() (total Removed, err error) {
	const attempts = 3

	for attempt := 1; ; attempt++ {
		removed, err := c.down()
		total.add(removed)

		if err == nil || attempt == attempts {
			return total, err
		}

		time.Sleep(200 * time.Millisecond)
	}
}

// down removes all parts of the cluster. It continues after errors.
func (c *Cluster) down() (total Removed, err error) {
	// A missing or damaged plan must not prevent the cleanup. findMembers also looks at the network namespaces.
	p, err := c.Plan()
	if err != nil && !errors.Is(err, ErrNotFound) {
		c.cfg.Printf("%s", err)
	}

	var failed []error
	for _, m := range c.findMembers(p) {
		removed, err := c.removeMember(m)
		total.add(removed)

		if err != nil {
			failed = append(failed, fmt.Errorf("remove %s: %w", m.Name, err))
		}
	}

	if c.hub().exists() {
		total.Namespaces++
	}

	failed = append(failed, removeRootLink(p), c.hub().remove())

	cgroups, err := removeCgroups(c.cgroupOf("")) // the parent of all members
	total.Cgroups += cgroups
	failed = append(failed, err)

	// The slash keeps the directory itself mounted: it may be a disk of the user.
	unmounted, err := mounts.Unmount(c.run, c.dir+"/")
	total.Mounts += unmounted
	failed = append(failed, err)

	if err == nil { // otherwise the files in the remaining mounts would be removed, too
		failed = append(failed, os.RemoveAll(c.run), c.removeDir())
	}

	failed = append(failed, c.checkRemoved())

	return total, errors.Join(failed...)
}

// removeRootLink removes the link between this machine and the hub, if it exists.
func removeRootLink(p Plan) error {
	if !p.Subnet.IsValid() { // the plan is missing or damaged, so the name of the link is unknown
		return nil
	}

	// A failed lookup is taken to mean that the link is already gone.
	link, err := netlink.LinkByName(p.rootLink())
	if err != nil {
		return nil
	}

	if err := netlink.LinkDel(link); err != nil {
		return fmt.Errorf("remove the link %s: %w", p.rootLink(), err)
	}

	return nil
}

// removeDir removes the cluster's directory. If it is a mount point, it removes only the
// contents.
func (c *Cluster) removeDir() error {
	err := os.RemoveAll(c.dir)
	if errors.Is(err, unix.EBUSY) && isEmptyDisk(c.dir) {
		c.cfg.Printf("cluster %s: kept the empty directory %s, because a disk is mounted there", c.name, c.dir)
		return nil
	}

	return err
}

// isEmptyDisk reports whether a directory is a mount point without files.
func isEmptyDisk(dir string) bool {
	files, err := os.ReadDir(dir)
	if err != nil || len(files) > 0 {
		return false
	}

	return mounts.IsPoint(dir)
}

// findMembers returns the members of the plan, and others that still have a network
// namespace.
func (c *Cluster) findMembers(p Plan) []Member {
	members := p.Members()
	known := map[string]bool{hubName: true}
	for _, m := range members {
		known[m.Name] = true
	}

	// Each namespace is pinned by a file with the name of its member. Servers are named s1, s2 and so on.
	pins, _ := filepath.Glob(filepath.Join(c.run, "netns", "*"))
	for _, path := range pins {
		if name := filepath.Base(path); !known[name] {
			members = append(members, Member{Name: name, Server: strings.HasPrefix(name, "s")})
		}
	}

	return members
}

// checkRemoved returns an error if a part of the cluster is left.
func (c *Cluster) checkRemoved() error {
	var left []string

	pids, err := processScope{cgroup: c.cgroupOf("")}.listProcesses()
	if err != nil {
		return err
	}

	for _, pid := range pids {
		left = append(left, fmt.Sprintf("process %d", pid))
	}

	mounted, err := mounts.Below(c.run, c.dir+"/")
	if err != nil {
		return err
	}

	for _, m := range mounted {
		left = append(left, "mount "+m.Mountpoint)
	}

	dirs := append(cgroup.FindDirs(cgroup.Root, c.cgroupOf("")), c.run)
	if !isEmptyDisk(c.dir) {
		dirs = append(dirs, c.dir)
	}

	for _, dir := range dirs {
		if _, err := os.Lstat(dir); err == nil {
			left = append(left, dir)
		}
	}

	if len(left) > 0 {
		return fmt.Errorf("cluster %s was not removed completely; left: %s", c.name, strings.Join(left, ", "))
	}

	return nil
}
