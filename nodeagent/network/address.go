//go:build linux

package network

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"net/netip"
	"os"
	"path/filepath"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netns"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// lease is a pod's reservation of an address. It has no address if the pod uses the node's
// network.
type lease struct {
	IP       netip.Addr `json:"ip,omitzero"`
	Hostname string     `json:"hostname"`

	// AllowsMetadata exempts the pod from the firewall rule that blocks the metadata services of clouds.
	AllowsMetadata bool `json:"allows_metadata,omitempty"`
}

// isHostNetwork reports whether the pod uses the node's network.
func (l lease) isHostNetwork() bool { return !l.IP.IsValid() }

// leases are the addresses in use. They are stored in a file.
type leases struct {
	Last netip.Addr       `json:"last"` // the address that was assigned last; the search continues after it
	Pods map[string]lease `json:"pods"` // by UID

	path   string
	subnet netip.Prefix
}

// openLeases reads the leases, and adds those of the running pods in the directory sandboxes. So the file may be
// missing, damaged or out of date. The next change replaces it.
func openLeases(path, sandboxes string, subnet netip.Prefix) (*leases, error) {
	l := &leases{path: path, subnet: subnet.Masked()}

	content, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, fmt.Errorf("read the addresses of pods: %w", err)
	}

	if json.Unmarshal(content, l) != nil || l.Pods == nil {
		_ = statefile.KeepUnreadable(path) // the pods need their network, with or without a copy
		l = &leases{Pods: map[string]lease{}, path: path, subnet: subnet.Masked()}
	}

	if err := l.adopt(sandboxes); err != nil {
		return nil, fmt.Errorf("find the addresses of the running pods: %w", err)
	}

	return l, nil
}

// adopt adds the missing leases of the pods that have a sandbox and a network. They have only
// an address until the next Setup.
func (l *leases) adopt(sandboxes string) error {
	uids, err := listPinned(sandboxes)
	if err != nil {
		return err
	}

	for _, uid := range uids {
		dir := filepath.Join(sandboxes, uid)

		// The sandbox ProbeUID answers the probes of other nodes, and is not a pod. A sandbox that is not pinned lacks
		// the mounts of its namespaces, as after a reboot.
		_, isKnown := l.Pods[uid]
		if isKnown || uid == ProbeUID || !isPinned(dir) {
			continue
		}

		ip, err := findPodAddress(uid, l.subnet)
		if err != nil {
			return err
		}

		isHostNetwork, err := hasHostNetwork(dir)
		if err != nil {
			return err
		}

		if ip.IsValid() { // an old file may give the address to a pod that has ended
			maps.DeleteFunc(l.Pods, func(_ string, other lease) bool { return other.IP == ip })
		}

		// A pod that is not connected gets no lease here, because one without an address would mean the node's network.
		if ip.IsValid() || isHostNetwork {
			l.Pods[uid] = lease{IP: ip}
		}
	}

	return nil
}

// findPodAddress returns the address of a pod, or zero if it is not connected. It reads the node's side of
// the veth pair, which the pod cannot change.
func findPodAddress(uid string, subnet netip.Prefix) (netip.Addr, error) {
	link, err := netlink.LinkByName(hostLink(uid))
	if isNotFound(err) {
		return netip.Addr{}, nil
	}

	if err != nil {
		return netip.Addr{}, err
	}

	neighbours, err := dump(func() ([]netlink.Neigh, error) {
		return netlink.NeighList(link.Attrs().Index, netlink.FAMILY_V4)
	})
	if err != nil {
		return netip.Addr{}, err
	}

	// Connecting a pod adds a permanent neighbour entry with the pod's address.
	for _, neighbour := range neighbours {
		if ip := addrOf(neighbour.IP); neighbour.State == netlink.NUD_PERMANENT && subnet.Contains(ip) {
			return ip, nil
		}
	}

	return netip.Addr{}, nil
}

// hasHostNetwork reports whether the sandbox in dir uses the network of the calling thread.
func hasHostNetwork(dir string) (bool, error) {
	pod, err := netns.GetFromPath(filepath.Join(dir, "net"))
	if err != nil {
		return false, err
	}
	defer pod.Close()

	node, err := netns.Get()
	if err != nil {
		return false, err
	}
	defer node.Close()

	return pod.Equal(node), nil
}

// acquire returns the lease of a pod, and creates it if there is none.
func (l *leases) acquire(uid string, spec SandboxSpec) (lease, error) {
	if existing, ok := l.Pods[uid]; ok {
		existing.Hostname = cmp.Or(existing.Hostname, spec.Hostname) // an adopted lease has none yet
		existing.AllowsMetadata = spec.AllowsMetadata
		l.Pods[uid] = existing

		return existing, nil
	}

	before := l.Last
	next := lease{Hostname: spec.Hostname, AllowsMetadata: spec.AllowsMetadata}
	if !spec.HostNetwork {
		used := make(map[netip.Addr]bool, len(l.Pods))
		for _, p := range l.Pods {
			used[p.IP] = true
		}

		ip, ok := nextAddress(l.subnet, l.Last, used)
		if !ok {
			return lease{}, fmt.Errorf("all %d addresses of %s are in use", len(used), l.subnet)
		}

		l.Last = ip
		next.IP = ip
	}

	l.Pods[uid] = next
	if err := l.save(); err != nil {
		delete(l.Pods, uid)
		l.Last = before

		return lease{}, err
	}

	return next, nil
}

func (l *leases) release(uid string) error {
	released, ok := l.Pods[uid]
	if !ok {
		return nil
	}

	delete(l.Pods, uid)

	if err := l.save(); err != nil {
		l.Pods[uid] = released
		return err
	}

	return nil
}

// nextAddress returns the next free address of subnet after last. It wraps around at the
// end, so a released address is reused as late as possible. The first and the last
// address of the subnet are never assigned.
func nextAddress(subnet netip.Prefix, last netip.Addr, used map[netip.Addr]bool) (netip.Addr, bool) {
	first := subnet.Masked().Addr().Next()
	ip := first
	if last.IsValid() && subnet.Contains(last) {
		ip = last.Next()
	}

	for range 1 << (32 - subnet.Bits()) {
		if !subnet.Contains(ip) || !subnet.Contains(ip.Next()) { // outside of the subnet, or its broadcast address
			ip = first
		}

		// The range is checked again for a /31 or /32, in which even first cannot be assigned.
		if subnet.Contains(ip.Next()) && !used[ip] {
			return ip, true
		}

		ip = ip.Next()
	}

	return netip.Addr{}, false
}

// save replaces the file, and waits for the disk. The file must survive a power loss: a pod keeps its
// address across a reboot, and its endpoints would otherwise lead to the pod that gets the address next.
func (l *leases) save() error {
	content, err := json.Marshal(l)
	if err != nil {
		return fmt.Errorf("encode %s: %w", l.path, err)
	}

	return atomicfile.Write(l.path, content)
}
