//go:build linux

package dns

import (
	"net"
	"net/netip"
	"testing"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRecordsOfSinglePods(t *testing.T) {
	tasks := slice("bank", "api", 0, "10.244.1.2", "10.244.1.3 draining")
	for i := range tasks.Spec.Addresses {
		tasks.Spec.Addresses[i].Ports = map[string]int{"http": 8080, "dns": 5353}
	}

	ordinals := &api.Endpoints{Meta: api.Meta{Namespace: "bank", Name: "db-h0"}}
	ordinals.Spec.App = "db"
	ordinals.Spec.Addresses = []api.Endpoint{
		{IP: "10.244.2.2", Host: "db-0", Draining: true, Ports: map[string]int{"sql": 5432, "gossip/udp": 7946}},
	}

	s := newServer(Config{})
	s.Reset([]*api.Service{service("bank", "api", "api", "10.96.0.10")}, []*api.Endpoints{tasks, ordinals}, 1)

	const (
		svc  = "tasks.api.bank.svc.cluster.local."
		app  = "db.bank.app.cluster.local."
		task = "10-244-1-2." + svc
	)

	for name, want := range map[string]string{
		svc:                   "NOERROR ; 0 100 5353 " + task + " ; 0 100 8080 " + task,
		"_http._tcp." + svc:   "NOERROR ; 0 100 8080 " + task,
		"_http._udp." + svc:   "NXDOMAIN",
		app:                   "NOERROR ; 0 100 5432 db-0." + app + " ; 0 100 7946 db-0." + app,
		"_sql._tcp." + app:    "NOERROR ; 0 100 5432 db-0." + app,
		"_gossip._udp." + app: "NOERROR ; 0 100 7946 db-0." + app,
		"_gossip._tcp." + app: "NXDOMAIN",
	} {
		if got := askDirectly(s, name, dns.TypeSRV); got != want {
			t.Errorf("SRV %s: got %s, want %s", name, got, want)
		}
	}

	for name, want := range map[string]string{task: "NOERROR ; 10.244.1.2", "192-0-2-1." + svc: "NXDOMAIN"} {
		if got := askDirectly(s, name, dns.TypeA); got != want {
			t.Errorf("A %s: got %s, want %s", name, got, want)
		}
	}
}

func TestMembersResolveBelowTheirServices(t *testing.T) {
	peers := service("bank", "peers", "db", "")
	peers.Effective.Ports = nil

	ordinals := &api.Endpoints{Meta: api.Meta{Namespace: "bank", Name: "db-h0"}}
	ordinals.Spec.App = "db"
	ordinals.Spec.Addresses = []api.Endpoint{
		{IP: "10.244.2.2", Host: "db-0", Draining: true, Ports: map[string]int{"sql": 5432}},
	}

	s := newServer(Config{})
	s.Reset([]*api.Service{peers, service("bank", "sql", "db", "10.96.0.10")}, []*api.Endpoints{ordinals}, 1)

	const name = "peers.bank.svc.cluster.local."

	for short, want := range map[string]string{
		"db-0.peers":          "NOERROR ; 10.244.2.2",
		"db-0.peers.bank":     "NOERROR ; 10.244.2.2",
		"db-0.peers.bank.svc": "NOERROR ; 10.244.2.2",
		"db-0.sql":            "NOERROR ; 10.244.2.2",
		"db-1.peers":          "upstream",
		"peers":               "NOERROR", // no member is ready
	} {
		if got := search(s, "bank", short); got != want {
			t.Errorf("%s: got %s, want %s", short, got, want)
		}
	}

	for _, query := range []string{name, "_sql._tcp." + name} {
		if got, want := askDirectly(s, query, dns.TypeSRV), "NOERROR ; 0 100 5432 db-0."+name; got != want {
			t.Errorf("SRV %s: got %s, want %s", query, got, want)
		}
	}
}

func TestPodsResolveTheirOwnNamesWithoutEndpoints(t *testing.T) {
	const member, stranger = "10.244.1.2", "10.244.1.3"

	workloads := map[string]api.Ref{member: api.Apps.Ref("bank", "db"), stranger: api.Apps.Ref("shop", "db")}
	s := newServer(Config{
		FindWorkload: func(a netip.Addr) api.Ref { return workloads[a.String()] },
		FindHostname: func(netip.Addr) string { return "db-0" },
	})

	all := service("bank", "all", "db", "10.96.0.10")
	all.Effective.AllPorts = new(true)
	all.Effective.Aliases = []string{"alias"}
	s.Reset([]*api.Service{all, service("bank", "listed", "db", "10.96.0.11")}, nil, 1)

	for _, c := range []struct{ from, name, want string }{
		{member, "all", "NOERROR ; " + member},
		{member, "alias", "NOERROR ; " + member},
		{member, "listed", "NOERROR ; 10.96.0.11"},
		{member, "db-0.listed", "NOERROR ; " + member},
		{member, "db-1.listed", "NXDOMAIN"},
		{stranger, "all", "NOERROR ; 10.96.0.10"},
		{stranger, "db-0.listed", "NXDOMAIN"},
	} {
		query := new(dns.Msg).SetQuestion(c.name+".bank.svc.cluster.local.", dns.TypeA)
		if got := text(s.answer(query, &net.UDPAddr{IP: net.ParseIP(c.from)})); got != c.want {
			t.Errorf("%s from %s: got %s, want %s", c.name, c.from, got, c.want)
		}
	}
}

func TestAddressesOfTheClusterAreNotForwarded(t *testing.T) {
	pods := netip.MustParsePrefix("172.20.0.0/14")
	s := newServer(Config{Ranges: []netip.Prefix{pods, netip.MustParsePrefix("10.96.0.0/16")}})
	s.SetIPv6(netip.MustParsePrefix("fd00:c1::/96"), pods)

	check := func(address, want string) {
		t.Helper()

		name, err := dns.ReverseAddr(address)
		if got := askDirectly(s, name, dns.TypePTR); err != nil || got != want {
			t.Errorf("%s: got %s (%v), want %s", address, got, err, want)
		}
	}

	check("10.96.0.10", "SERVFAIL")
	fill(s)
	check("10.96.0.10", "NOERROR ; web.shop.svc.cluster.local.")
	check("10.96.7.7", "NXDOMAIN")
	check("172.23.1.1", "NXDOMAIN")
	check("fd00:c1::172.23.1.1", "NXDOMAIN")
	check("172.24.1.1", "REFUSED") // it would be forwarded, but there is no server
}
