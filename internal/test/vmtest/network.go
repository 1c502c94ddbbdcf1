package main

import (
	"errors"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// External addresses of routes, and of a service.
const (
	edgeAddress    = "10.0.0.100"
	serviceAddress = "10.0.0.101"
)

// outside is the prefix of a command that runs as a client outside the cluster. It creates the
// client's network namespace, which a reboot removes.
const outside = `[ -e /run/netns/outside ] || {
ip netns add outside && ip link add outside up type veth peer eth0 netns outside
ip address add 198.18.0.1/24 dev outside && ip address add fd00:18::1/64 dev outside nodad
ip -n outside -batch - <<END
link set eth0 up
address add 198.18.0.2/24 dev eth0
address add fd00:18::2/64 dev eth0 nodad
route add 10.0.0.0/24 via 198.18.0.1
END
}
ip netns exec outside `

// testNetwork turns on all features of the network. They stay on, so that the following steps
// test them, too.
func (s *suite) testNetwork() error {
	external := func(ip string) api.ExternalSpec { return api.ExternalSpec{External: new(true), ExternalIP: ip} }
	meta := func(name string) api.Meta { return api.Meta{Namespace: "guarded", Name: name} }

	// The server listens on IPv6, too.
	server := shell("mkdir -p /tmp/www && echo " + answer + " >/tmp/www/index.html && exec httpd -f -h /tmp/www")
	server.Ports = map[string]api.Port{"http": "80"}
	stop := &api.Stop{GracePeriod: "1s"}

	err := errors.Join(
		put(s, api.Networks, &api.Network{
			Meta: api.Meta{Name: api.NetworkName},
			Spec: api.NetworkSpec{
				Addresses: []string{edgeAddress, serviceAddress},
				Edge:      &api.Edge{ExternalSpec: external(edgeAddress)},
				Encrypt:   new(true),
				IPv6:      "fd00:c1::/96",
			},
		}),
		put(s, api.Namespaces, &api.Namespace{
			Meta: api.Meta{Name: "guarded"},
			Spec: api.NamespaceSpec{Allow: &api.Allow{External: new(true)}},
		}),
		s.putApp("guarded", "server", api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: server,
				Stop:      stop,
			},
			Access: &api.Access{From: []string{"friend:80", "198.18.0.0/24", "fd00:18::/64"}},
		}),
		s.putApp("guarded", "friend", api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: shell("exec sleep 100000"),
				Stop:      stop,
			},
			Access: &api.Access{To: []string{"server"}},
		}),
		put(s, api.Services, &api.Service{
			Meta: meta("server"),
			Spec: api.ServiceSpec{
				App:          "server",
				IP:           "10.96.0.80",
				Ports:        map[string]api.ServicePort{"http": {Port: 80, NodePort: new(30082)}},
				ExternalSpec: external(serviceAddress),
			},
		}),
		put(s, api.Routes, &api.Route{
			Meta: api.Meta{Namespace: "default", Name: "hello"},
			Spec: api.RouteSpec{Hosts: []string{"hello.test"}, Service: "hello"},
		}),
	)
	if err != nil {
		return err
	}

	s.check("routes have a certificate authority", s.succeeds("clusterd route ca >route-ca.crt"))
	s.checkNetwork("at first")
	s.check("the node uses the kernel's WireGuard", s.prints("ip -brief link show up type wireguard", "clusterd-wg"))
	s.check("a route answers by IPv6", s.prints(requestRoute("[fd00:18::1]"), answer))
	s.check("a node port answers by IPv6", s.prints(outside+"curl -sS -m 10 'http://[fd00:18::1]:30082/'", answer))
	s.checkEdgeIsConfined()

	return nil
}

// checkNetwork checks what the step "network" has declared.
func (s *suite) checkNetwork(when string) {
	const (
		fromFriend   = "clusterd -n guarded exec app/friend -- "
		fromStranger = "clusterd exec app/hello -- "
		// request requests the server's virtual IPs, and prints the results in one line. The IPv6 address is the
		// cluster's prefix followed by the IPv4 address.
		request = `sh -c 'for ip in 10.96.0.80 [fd00:c1::a60:50]; do timeout 10 wget -qO- http://$ip/ 2>&1; done'` +
			` | grep -oE '` + answer + `|refused' | xargs`
	)

	s.check("a route answers by HTTPS "+when, s.prints(requestRoute(edgeAddress), answer))
	s.check("an external address answers "+when,
		s.prints("ip address show dev eth0\n"+outside+"curl -sS -m 10 http://"+serviceAddress, serviceAddress, answer))
	s.check("an external address hides SSH "+when,
		s.prints(outside+"bash -c ': </dev/tcp/"+serviceAddress+"/22' 2>&1 || true", "refused"))
	s.check("access allows by IPv4 and IPv6 "+when, s.prints(fromFriend+request, answer+" "+answer))
	s.check("access refuses by IPv4 and IPv6 "+when, s.prints(fromStranger+request, "refused refused"))
}

// testFirewall checks that clusterd works with the machine's own firewall, and the other way
// round.
func (s *suite) testFirewall() error {
	hasAllTables := s.prints("nft list tables",
		"ip clusterd\n", "ip6 clusterd\n", "ip clusterd_access", "ip6 clusterd_access", "inet clusterd_network",
		"inet clusterd_external")
	s.check("the firewall has all tables", hasAllTables)
	s.check("the saved firewall can be loaded at boot", s.succeeds(
		"(echo flush ruleset; nft list ruleset) >/etc/nftables.conf && unshare -n nft -f /etc/nftables.conf",
	))

	for range 2 { // the second flush comes while the agent may still be in the delay after its first repair
		if _, err := s.run("nft flush ruleset"); err != nil {
			return err
		}

		s.check("services work after a flush of the firewall", s.serves)
		s.check("all tables are restored", hasAllTables)
	}

	// From now on, the machine boots with outdated copies of the tables.
	if _, err := s.run("systemctl enable nftables && systemctl restart nftables"); err != nil {
		return err
	}

	s.checkNetwork("after the saved firewall was loaded")

	return nil
}

// testNetworkd checks that the node restores the addresses and routes that systemd-networkd removes.
func (s *suite) testNetworkd() error {
	const routes = "ip -4 route show proto 205; ip -6 route show proto 205" // 205 marks those of the agent

	before, err := s.run(routes + "; systemctl restart systemd-networkd && networkctl reconfigure eth0 && " +
		"/lib/systemd/systemd-networkd-wait-online")
	if err != nil {
		return err
	}

	s.check("the routes are the same after a restart of systemd-networkd", s.prints(routes, before))

	// Unlike check, checkNow does not retry.
	s.checkNow("systemd-networkd manages no link of clusterd",
		s.succeeds("! networkctl | grep -E ' (pod|clusterd)' | grep -v unmanaged")())
	s.checkNetwork("after a restart of systemd-networkd")

	return nil
}
