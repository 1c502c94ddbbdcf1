//go:build linux

package network

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"reflect"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

// To assert a part of the network is to compare it with the kernel's state, and to repair what differs. assertMesh
// does so for the mesh, which connects this node to the other nodes (its peers). assertLocal runs after it, because it
// installs the routes that the mesh has computed.

const (
	eventDelay     = 20 * time.Millisecond // a flush causes many events, which are handled together
	assertInterval = 30 * time.Second      // without events
	retryDelay     = time.Second
	maxCheckPause  = time.Second // between two checks of the firewall
)

// Run restores the network whenever a link, an address, a route, a sysctl or the firewall changes.
// It also probes the paths to other nodes. It returns when ctx ends.
func (n *Network) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	wg.Go(func() { n.mesh.prober.Run(ctx) })
	wg.Go(func() { n.mesh.mtuProber.Run(ctx) })
	wg.Go(func() { n.mesh.socket.receive(ctx, n.mesh.handleProbe) })
	wg.Go(func() { n.watchFirewall(ctx) })

	for ctx.Err() == nil {
		err := n.watchLinks(ctx)
		if ctx.Err() != nil {
			break
		}

		// The kernel ends the subscription of a slow reader. The next watch begins with Assert,
		// so no change is missed.
		n.log.Debug("watch of links and routes ended", "error", err)

		_ = wait.Sleep(ctx, retryDelay) // the loop checks ctx
	}

	return ctx.Err()
}

// watchFirewall requests an Assert whenever another program has changed our nftables table, until ctx ends.
func (n *Network) watchFirewall(ctx context.Context) {
	loop := nft.RepairLoop{
		Watch:     n.mesh.firewall.watch,
		IsMissing: n.isFirewallMissing,
		Check:     n.checkFirewall,
		MaxPause:  maxCheckPause,
		Log:       n.log,
	}
	loop.Run(ctx)
}

// isFirewallMissing reports whether our table is known to be deleted, which makes the next check due at once. An error
// counts as false, because the regular check follows anyway.
func (n *Network) isFirewallMissing() bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	exists, err := n.mesh.firewall.table.Exists()

	return err == nil && !exists
}

// checkFirewall compares the table with what was programmed, and requests an Assert if they differ.
func (n *Network) checkFirewall() (isIntact bool) {
	n.mu.Lock()
	defer n.mu.Unlock()

	isIntact = n.mesh.firewall.isIntact()
	if !isIntact {
		n.requestAssert()
	}

	return isIntact
}

// subscription has the changes of links, addresses, routes and sysctls.
type subscription struct {
	links   chan netlink.LinkUpdate
	addrs   chan netlink.AddrUpdate
	routes  chan netlink.RouteUpdate
	sysctls wait.Signal // forwarding, or a reverse path filter
}

// subscribe receives changes until done is closed.
func (n *Network) subscribe(done <-chan struct{}) (*subscription, error) {
	s := &subscription{
		links:   make(chan netlink.LinkUpdate, 64),
		addrs:   make(chan netlink.AddrUpdate, 64),
		routes:  make(chan netlink.RouteUpdate, 64),
		sysctls: wait.NewSignal(),
	}

	err := netlink.LinkSubscribeWithOptions(s.links, done, netlink.LinkSubscribeOptions{Namespace: &n.ns})
	if err != nil {
		return nil, fmt.Errorf("subscribe to links: %w", err)
	}

	err = netlink.AddrSubscribeWithOptions(s.addrs, done, netlink.AddrSubscribeOptions{Namespace: &n.ns})
	if err != nil {
		return nil, fmt.Errorf("subscribe to addresses: %w", err)
	}

	err = netlink.RouteSubscribeWithOptions(s.routes, done, netlink.RouteSubscribeOptions{Namespace: &n.ns})
	if err != nil {
		return nil, fmt.Errorf("subscribe to routes: %w", err)
	}

	// The images of some clouds turn forwarding off with each "sysctl --system".
	socket, err := nl.SubscribeAt(n.ns, netns.None(), unix.NETLINK_ROUTE,
		unix.RTNLGRP_IPV4_NETCONF, unix.RTNLGRP_IPV6_NETCONF)
	if err != nil {
		return nil, fmt.Errorf("subscribe to sysctls: %w", err)
	}

	go func() { <-done; socket.Close() }()
	go func() {
		defer close(s.sysctls)

		for messages, _, err := socket.Receive(); err == nil; messages, _, err = socket.Receive() {
			if slices.ContainsFunc(messages, isSysctlChange) {
				s.sysctls.Notify()
			}
		}
	}()

	return s, nil
}

// isSysctlChange reports whether a message has only a header, a link and one setting. The message about a new link has
// all settings, and must not cost each new pod an Assert of the mesh.
func isSysctlChange(m syscall.NetlinkMessage) bool {
	return m.Header.Type == unix.RTM_NEWNETCONF && len(m.Data) == 4+8+8
}

// watchLinks restores the network at once and after each change, until ctx or the subscription ends.
// Events only reset the timer next, and the repair runs when it fires.
func (n *Network) watchLinks(ctx context.Context) error {
	done := make(chan struct{})
	defer close(done)

	changes, err := n.subscribe(done)
	if err != nil {
		return err
	}

	ticker := time.NewTicker(assertInterval)
	defer ticker.Stop()

	next := time.NewTimer(0)
	defer next.Stop()

	// Asserting the mesh takes longer with every node. It is skipped if the last repair succeeded, and all events since
	// then were local: they cannot affect the paths to other nodes, which use IPv4. Local events are those of pod
	// links, link-local addresses, IPv6 routes and this package's own routes.
	canSkipMesh := false
	for {
		isSubscribed := true
		isLocalEvent := false
		delay := eventDelay

		select {
		case <-ctx.Done():
			return ctx.Err()
		case event, isOpen := <-changes.links:
			isSubscribed = isOpen
			isLocalEvent = isOpen && hostLinkRE.MatchString(event.Attrs().Name)
		case event, isOpen := <-changes.addrs:
			isSubscribed = isOpen
			isLocalEvent = event.LinkAddress.IP.IsLinkLocalUnicast()
		case event, isOpen := <-changes.routes:
			isSubscribed = isOpen
			isLocalEvent = event.Protocol == protocol || event.Family == unix.AF_INET6 // our own, or IPv6
		case _, isSubscribed = <-changes.sysctls:
		case <-ticker.C:
			delay = 0
		case <-n.wake:
			delay = 0
		case <-next.C:
			assert := n.Assert
			if canSkipMesh {
				assert = n.assertLocal
			}

			err := assert()

			canSkipMesh = err == nil
			if err != nil {
				n.log.Warn("restoring the pod network failed; retrying", "error", err)
				next.Reset(retryDelay)
			} else if n.expectsHandshakes() { // the kernel has no event for them
				canSkipMesh = false

				next.Reset(retryDelay)
			}

			continue
		}

		if !isSubscribed {
			return errors.New("subscription closed")
		}

		canSkipMesh = canSkipMesh && isLocalEvent
		next.Reset(delay)
	}
}

// expectsHandshakes reports whether the first handshake with a peer is likely to happen soon.
func (n *Network) expectsHandshakes() bool {
	n.mu.Lock()
	defer n.mu.Unlock()

	return time.Now().Before(n.mesh.handshakesDue) && slices.ContainsFunc(n.mesh.peers, peer.isAwaited)
}

// Assert restores missing links, addresses, routes and firewall rules. It changes nothing if
// all of them exist.
func (n *Network) Assert() error {
	n.assertMesh()
	err := n.assertLocal()

	return errors.Join(err, n.Failure())
}

// assertMesh restores the tunnels and the firewall, and computes n.mesh.routes. Failure returns its error.
func (n *Network) assertMesh() {
	n.mu.Lock()
	defer n.mu.Unlock()

	n.hasPeers = n.peers.Load() != nil // whether the peers are known yet, even if there are none
	peers := api.Deref(n.peers.Load())
	wanted := planSettings(n.spec.Load(), peers)

	err := thread.RunInNetwork(n.ns, func() error { return n.mesh.assert(peers, n.hasPeers, wanted) })
	n.failure.Store(&err)
}

// assertLocal restores the links of pods and all routes, and sets Status.
func (n *Network) assertLocal() error {
	n.mu.Lock()
	defer n.mu.Unlock()

	lo, err := n.nl.LinkByName("lo")
	if err != nil {
		return fmt.Errorf("link lo: %w", err)
	}

	want, podErr := n.assertPods()

	// Packets to a pod that is gone are dropped, so that they do not follow the default route.
	want = append(want, blackholeRoute(n.cfg.Subnet))
	if n.cfg.Services.IsValid() {
		// The node's own connections to a virtual IP need a route, although the output hook
		// then changes their destination. The link does not matter.
		want = append(want, route{dst: n.cfg.Services.Masked(), link: lo.Attrs().Index})
	}

	want = append(want, n.mesh.routes...)

	// A failed step does not stop the next ones.
	errs := []error{podErr}
	errs = append(errs, n.assertForwarding())
	errs = append(errs, n.assertGateway(lo))
	errs = append(errs, n.assertRoutes(want))

	if n.hasPeers && !n.mesh.hasWireGuard() { // only now that no route needs it
		errs = append(errs, removeLink(n.nl, wireguard.LinkName))
	}

	status := n.mesh.status()

	previous := n.status.Swap(&status)
	if !reflect.DeepEqual(previous, &status) {
		n.statusChanged()
	}

	return errors.Join(errs...)
}

// assertPods reconnects pods that have lost their link, removes links without a pod, and
// returns the routes to the pods.
func (n *Network) assertPods() (want []route, err error) {
	links, err := dump(n.nl.LinkList)
	if err != nil {
		return nil, fmt.Errorf("list links: %w", err)
	}

	podLinks := map[string]*netlink.LinkAttrs{}
	for _, l := range links {
		if isPodLink(l) {
			podLinks[l.Attrs().Name] = l.Attrs()
		}
	}

	var errs []error
	for uid, l := range n.leases.Pods { // the addresses that are assigned to pods
		if l.isHostNetwork() {
			continue
		}

		name := hostLink(uid)
		link := podLinks[name]
		delete(podLinks, name)

		if !isPinned(n.dir(uid)) {
			continue // nothing to connect: the pod's sandbox has not been created since the reboot
		}

		routes, err := n.assertPod(uid, l.IP, link)
		errs = append(errs, err)
		want = append(want, routes...)
	}

	// The remaining links have no pod. A network namespace and its link outlive the sandbox while a process uses them.
	for name, a := range podLinks {
		if err := n.nl.LinkDel(&netlink.GenericLink{LinkAttrs: *a}); err != nil && !isNotFound(err) {
			errs = append(errs, fmt.Errorf("remove link %s: %w", name, err))
		}
	}

	return want, errors.Join(errs...)
}

// assertPod reconnects a pod if its link is nil or down, and returns the routes to it.
func (n *Network) assertPod(uid string, ip netip.Addr, link *netlink.LinkAttrs) (routes []route, err error) {
	if link == nil || link.Flags&net.FlagUp == 0 {
		if err := n.connectPod(uid, ip); err != nil {
			return nil, fmt.Errorf("network of pod %s: %w", uid, err)
		}

		restored, err := n.nl.LinkByName(hostLink(uid))
		if err != nil {
			return nil, fmt.Errorf("find link %s: %w", hostLink(uid), err)
		}

		n.log.Info("network of a pod restored", "uid", uid, "ip", ip)
		link = restored.Attrs()
	}

	addresses := n.mesh.dualStack(hostPrefix(ip))
	if configured, ok := n.podIPv6[uid]; !ok || configured != n.mesh.ipv6 {
		// The node stays ready, because a pod with NET_ADMIN can cause this error.
		if err := n.configureIPv6(uid, ip, link); err != nil {
			n.log.Warn("IPv6 of a pod not configured", "uid", uid, "error", err)
			addresses = addresses[:1] // only IPv4 gets a route
		}
	}

	for _, address := range addresses {
		routes = append(routes, podRoute(address.Addr(), link.Index))
	}

	return routes, nil
}

func (n *Network) assertForwarding() error {
	var value [1]byte
	if _, err := n.forward.ReadAt(value[:], 0); err != nil && err != io.EOF {
		return fmt.Errorf("net.ipv4.ip_forward: %w", err)
	}

	if value[0] == '1' {
		return nil
	}

	if _, err := n.forward.WriteAt([]byte("1"), 0); err != nil {
		return fmt.Errorf("net.ipv4.ip_forward: %w", err)
	}

	return nil
}

// assertGateway makes the pods' gateway an address of this node. With scope host, the
// node never uses it as the source of its own connections.
func (n *Network) assertGateway(lo netlink.Link) error {
	if lo.Attrs().Flags&net.FlagUp == 0 {
		if err := n.nl.LinkSetUp(lo); err != nil {
			return fmt.Errorf("link lo: %w", err)
		}
	}

	addrs, err := listAddresses(n.nl, lo, netlink.FAMILY_V4)
	if err != nil {
		return fmt.Errorf("addresses of lo: %w", err)
	}

	for _, a := range addrs {
		if a.IP.Equal(n.cfg.Gateway.AsSlice()) {
			return nil
		}
	}

	a := &netlink.Addr{IPNet: ipNet(hostPrefix(n.cfg.Gateway)), Scope: unix.RT_SCOPE_HOST}
	if err := n.nl.AddrReplace(lo, a); err != nil {
		return fmt.Errorf("address %s: %w", n.cfg.Gateway, err)
	}

	return nil
}

// assertRoutes adds the wanted routes, and removes the other routes of this package.
func (n *Network) assertRoutes(want []route) error {
	have, err := n.listOwnRoutes()
	if err != nil {
		return err
	}

	remove, add := planRoutes(have, want)

	var errs []error
	for _, r := range add {
		err := n.replaceRoute(r)

		isUnreachable := errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH)
		if r.via.IsValid() && isUnreachable {
			// Logged once. An immediate retry would not help: only a change of a link or of
			// the node's address does, and both trigger Assert.
			if !n.warned[r.dst] {
				n.log.Warn("pods of a node are unreachable, because the node's address is in no network of this node",
					"subnet", r.dst, "address", r.via)
				n.warned[r.dst] = true
			}

			continue
		}

		// The sysctl disable_ipv6 has removed IPv6 from the link. The retry configures it again.
		if errors.Is(err, unix.EACCES) {
			clear(n.podIPv6)
		}

		delete(n.warned, r.dst)
		errs = append(errs, err)
	}

	for _, r := range remove {
		// Keeping routes lets traffic flow while the agent restarts. With encrypt = true they are removed anyway,
		// because an old route could send packets unencrypted.
		isTunnel := r.link != 0 && r.link == n.mesh.links.wireguard
		isToPeers := r.via.IsValid() || isTunnel || r == blackholeRoute(n.cfg.Pods)

		if isToPeers && !n.hasPeers && !n.mesh.isEncrypted {
			continue // a restarted agent does not know the nodes yet
		}

		errs = append(errs, n.removeRoute(r))
	}

	return errors.Join(errs...)
}
