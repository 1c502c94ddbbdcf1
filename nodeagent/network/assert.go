//go:build linux

package network

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"reflect"
	"sync"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/wireguard"
)

const (
	eventDelay     = 20 * time.Millisecond // a flush causes many events, which are handled together
	assertInterval = 30 * time.Second      // without events
	maxCheckPause  = time.Second           // between two checks of the firewall
)

// Run restores the network whenever a link, an address, a route or the firewall changes. It
// also probes the paths to other nodes. It returns when ctx ends.
func (n *Network) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { n.mesh.prober.Run(ctx) })
	wg.Go(func() { n.mesh.mtuProber.Run(ctx) })
	wg.Go(func() { n.mesh.socket.receive(ctx, n.mesh.handleProbe) })
	wg.Go(func() { n.watchFirewall(ctx) })

	for ctx.Err() == nil {
		err := n.watch(ctx)
		if ctx.Err() != nil {
			break
		}

		// The kernel ends the subscription of a slow reader. The next watch begins with Assert,
		// so no change is missed.
		n.log.Debug("watch of links and routes ended", "error", err)

		select {
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}

	return ctx.Err()
}

// watchFirewall requests an Assert whenever another program has changed the table, until ctx ends.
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

func (n *Network) watch(ctx context.Context) error {
	done := make(chan struct{})
	defer close(done)
	var (
		links  = make(chan netlink.LinkUpdate, 64)
		addrs  = make(chan netlink.AddrUpdate, 64)
		routes = make(chan netlink.RouteUpdate, 64)
	)

	err := errors.Join(
		netlink.LinkSubscribeWithOptions(links, done, netlink.LinkSubscribeOptions{Namespace: &n.ns}),
		netlink.AddrSubscribeWithOptions(addrs, done, netlink.AddrSubscribeOptions{Namespace: &n.ns}),
		netlink.RouteSubscribeWithOptions(routes, done, netlink.RouteSubscribeOptions{Namespace: &n.ns}),
	)
	if err != nil {
		return fmt.Errorf("subscribe: %w", err)
	}

	ticker := time.NewTicker(assertInterval)
	defer ticker.Stop()
	next := time.NewTimer(0)
	defer next.Stop()
	// Checking the tunnels takes longer with every node, so changes of pods do not cause it.
	onlyPods := false
	for {
		ok := true
		isOfPod := false
		delay := eventDelay
		select {
		case <-ctx.Done():
			return ctx.Err()
		case e, isOpen := <-links:
			ok = isOpen
			isOfPod = isOpen && hostLinkRE.MatchString(e.Attrs().Name)
		case e, isOpen := <-addrs:
			ok = isOpen
			isOfPod = e.LinkAddress.IP.IsLinkLocalUnicast()
		case e, isOpen := <-routes:
			ok = isOpen
			isOfPod = e.Protocol == protocol || e.Family == unix.AF_INET6 // no influence on paths
		case <-ticker.C:
			delay = 0
		case <-n.wake:
			delay = 0
		case <-next.C:
			assert := n.Assert
			if onlyPods {
				assert = n.assertLocal
			}

			err := assert()

			onlyPods = err == nil
			if err != nil {
				n.log.Warn("restoring the pod network failed; retrying", "error", err)
				next.Reset(time.Second)
			}

			continue
		}

		if !ok {
			return errors.New("subscription closed")
		}

		onlyPods = onlyPods && isOfPod
		next.Reset(delay)
	}
}

// Assert restores missing links, addresses, routes and firewall rules. It changes nothing if
// all of them exist.
func (n *Network) Assert() error {
	n.assertMesh()
	return errors.Join(n.assertLocal(), n.Failure())
}

// assertMesh restores the tunnels and the firewall, and sets Failure.
func (n *Network) assertMesh() {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.hasPeers = n.peers.Load() != nil
	peers := api.Deref(n.peers.Load())
	err := runInNamespace(n.ns, func() error { return n.mesh.assert(peers, planSettings(n.spec.Load(), peers)) })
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
	want = append(want, blackholeRoute(n.cfg.Subnet))
	if n.cfg.Services.IsValid() {
		// The node's own connections to a virtual IP need a route, although the output hook
		// then changes their destination. The link does not matter.
		want = append(want, route{dst: n.cfg.Services.Masked(), link: lo.Attrs().Index})
	}

	err = errors.Join(podErr, n.assertForwarding(), n.assertGateway(lo), n.assertRoutes(append(want, n.mesh.routes...)))
	if !n.mesh.isEncrypted { // only now that no route needs it
		err = errors.Join(err, removeLink(n.nl, wireguard.LinkName))
	}

	if status := n.mesh.status(); !reflect.DeepEqual(n.status.Swap(&status), &status) {
		n.statusChanged()
	}

	return err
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
		if a := l.Attrs(); l.Type() == "veth" && hostLinkRE.MatchString(a.Name) {
			podLinks[a.Name] = a
		}
	}

	var errs []error
	for uid, l := range n.leases.Pods {
		if l.isHostNetwork() {
			continue
		}

		name := hostLink(uid)
		a := podLinks[name]
		delete(podLinks, name)

		if !isPinned(n.dir(uid)) {
			continue // its sandbox was not created since the reboot
		}

		if a == nil || a.Flags&net.FlagUp == 0 {
			if err := n.connectPod(uid, l.IP); err != nil {
				errs = append(errs, fmt.Errorf("network of pod %s: %w", uid, err))
				continue
			}

			link, err := n.nl.LinkByName(name)
			if err != nil {
				errs = append(errs, fmt.Errorf("link %s: %w", name, err))
				continue
			}

			n.log.Info("network of a pod restored", "uid", uid, "ip", l.IP)
			a = link.Attrs()
		}

		addresses := n.mesh.dualStack(hostPrefix(l.IP))
		if has, ok := n.podIPv6[uid]; !ok || has != n.mesh.ipv6 {
			// The node stays ready, because a pod with NET_ADMIN can cause it.
			if err := n.configureIPv6(uid, l.IP, a); err != nil {
				n.log.Warn("IPv6 of a pod not configured", "uid", uid, "error", err)
				addresses = addresses[:1]
			}
		}

		for _, p := range addresses {
			want = append(want, podRoute(p.Addr(), a.Index))
		}
	}

	for name, a := range podLinks { // a namespace outlives its sandbox while a process uses it
		if err := n.nl.LinkDel(&netlink.GenericLink{LinkAttrs: *a}); err != nil && !notFound(err) {
			errs = append(errs, fmt.Errorf("remove link %s: %w", name, err))
		}
	}

	return want, errors.Join(errs...)
}

func (n *Network) assertForwarding() error {
	var b [1]byte
	if _, err := n.forward.ReadAt(b[:], 0); err != nil && err != io.EOF {
		return fmt.Errorf("net.ipv4.ip_forward: %w", err)
	}

	if bytes.Equal(b[:], []byte("1")) {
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

func (n *Network) assertRoutes(want []route) error {
	have, err := n.ownRoutes()
	if err != nil {
		return err
	}

	remove, add := planRoutes(have, want)
	var errs []error
	for _, h := range add {
		err := n.replaceRoute(h)
		if h.via.IsValid() && (errors.Is(err, unix.ENETUNREACH) || errors.Is(err, unix.EHOSTUNREACH)) {
			// Logged once. An immediate retry would not help: only a change of a link or of
			// the node's address does, and both trigger Assert.
			if !n.warned[h.dst] {
				n.log.Warn("pods of a node are unreachable, because the node's address is in no network of this node",
					"subnet", h.dst, "address", h.via)
				n.warned[h.dst] = true
			}

			continue
		}

		delete(n.warned, h.dst)
		errs = append(errs, err)
	}

	for _, h := range remove {
		if h.via.IsValid() && !n.hasPeers && !n.mesh.isEncrypted {
			continue // a route to another node; a restarted agent does not know the nodes yet
		}

		errs = append(errs, n.removeRoute(h))
	}

	return errors.Join(errs...)
}
