//go:build linux

package network

import (
	"crypto/sha256"
	"fmt"
	"maps"
	"net/netip"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"testing"
	"time"

	"golang.zx2c4.com/wireguard/wgctrl/wgtypes"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/pathprobe"
)

// Addresses are acquired and released in any order. None is used twice, the network and
// broadcast addresses are never used, and a subnet is full only if all others are in use.
func TestAddresses(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		subnet := netip.MustParsePrefix("10.244.3.8/29") // .9 to .14
		used := map[netip.Addr]bool{}
		last := netip.Addr{}
		for range 40 {
			ips := slices.SortedFunc(maps.Keys(used), netip.Addr.Compare)
			if len(ips) > 0 && rapid.Bool().Draw(t, "free") {
				delete(used, rapid.SampledFrom(ips).Draw(t, "ip"))
				continue
			}

			got, ok := nextAddress(subnet, last, used)
			if ok != (len(used) < 6) {
				t.Fatalf("got %s, %v while %v are in use", got, ok, used)
			}

			if !ok {
				continue
			}

			if used[got] || !subnet.Contains(got.Prev()) || !subnet.Contains(got.Next()) {
				t.Fatalf("got %s while %v are in use", got, used)
			}

			used[got] = true
			last = got
		}
	})
}

func TestAddressesAreKept(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node", "addresses.json")
	l, err := openLeases(path, t.TempDir(), netip.MustParsePrefix("10.244.3.0/24"))
	must(t, err)
	a, err := l.acquire("a", SandboxSpec{Hostname: "web-1"})
	must(t, err)
	_, err = l.acquire("b", SandboxSpec{Hostname: "web-2"})
	must(t, err)
	must(t, l.release("b"))
	again, err := openLeases(l.path, t.TempDir(), l.subnet)
	must(t, err)

	if len(again.Pods) != 1 || again.Pods["a"] != a || again.Last != l.Last {
		t.Errorf("saved leases: got %+v, want %+v", again, l)
	}

	if got, err := again.acquire("a", SandboxSpec{Hostname: "other"}); err != nil || got != a {
		t.Errorf("got %+v (%v), want %+v", got, err, a)
	}
}

func TestDamagedAddresses(t *testing.T) {
	subnet := netip.MustParsePrefix("10.244.3.0/24")
	sandboxes := t.TempDir()
	path := filepath.Join(t.TempDir(), "addresses.json")
	must(t, os.WriteFile(path, []byte(`{"pods":{"a":{"ip":"10.2`), 0o600))
	must(t, os.Mkdir(filepath.Join(sandboxes, "a"), 0o700)) // nothing is mounted there after a boot

	if l, err := openLeases(path, sandboxes, subnet); err != nil || len(l.Pods) > 0 {
		t.Errorf("after a boot: got %+v (%v), want no addresses", l, err)
	}
}

func TestFreedAddressIsLast(t *testing.T) {
	l := &leases{
		Pods:   map[string]lease{},
		subnet: netip.MustParsePrefix("10.244.3.0/29"),
		path:   filepath.Join(t.TempDir(), "a.json"),
	}
	first, err := l.acquire("a", SandboxSpec{Hostname: "a"})
	must(t, err)
	must(t, l.release("a"))

	for _, uid := range []string{"b", "c", "d", "e", "f"} {
		if got, err := l.acquire(uid, SandboxSpec{Hostname: uid}); err != nil || got.IP == first.IP {
			t.Fatalf("got %s (%v), want an address that was never used", got.IP, err)
		}
	}

	if got, err := l.acquire("g", SandboxSpec{Hostname: "g"}); err != nil || got.IP != first.IP {
		t.Fatalf("got %s (%v), want %s", got.IP, err, first.IP)
	}
}

func newObject(name, subnet, address string) *api.Node {
	n := &api.Node{}
	n.Meta.Name = name
	n.Effective.Subnet = subnet
	n.Status.Address = address
	n.Status.Network.PublicKey = wgtypes.Key(sha256.Sum256([]byte(name))).String()

	return n
}

// newObjects returns nodes, the oldest first.
func newObjects(count int) (all []*api.Node) {
	for i := range count {
		n := newObject(fmt.Sprint("w", i), fmt.Sprintf("10.%d.%d.0/24", i/256, i%256),
			fmt.Sprintf("198.18.%d.%d", i/256, i%256))
		n.Meta.CreatedAt = time.Unix(int64(i), 0)
		all = append(all, n)
	}

	return all
}

func TestJoinsDoNotChangeStatus(t *testing.T) {
	peers, _ := planPeers("", netip.Prefix{}, newObjects(1000))
	if small, large := summarizePaths(peers[:10]), summarizePaths(peers); !reflect.DeepEqual(small, large) {
		t.Errorf("got %v with 10 peers and %v with 1,000, want the same", small, large)
	}
}

// A new node does not know the settings yet. One peer encrypts, one has not reported its key, and
// one reports the key of the first.
func TestEncryptionHasNoFallback(t *testing.T) {
	all := newObjects(3)
	all[0].Status.Network.Encrypted = true
	all[1].Status.Network = api.NodeNetwork{}
	all[2].Status.Network = all[0].Status.Network

	peers, _ := planPeers("", netip.Prefix{}, all)
	s := planSettings(nil, peers)
	var routes []route
	for _, p := range peers {
		p.IsOnLink = true
		p.needsEncryption = needsEncryption(p.Address, p, pathprobe.Direct, s)
		p.path, p.endpoint = planPath(p, pathprobe.Direct)
		routes = append(routes, planPeerRoutes(p, s, tunnelLinks{vxlan: 1})...)
	}

	if got, want := fmt.Sprint(routes), "[10.0.0.0/24 blackhole]"; got != want {
		t.Errorf("routes without a WireGuard link: %s, want %s", got, want)
	}
}

func TestOnlyTheLocalPathIsPlainByDefault(t *testing.T) {
	for name, c := range map[string]struct {
		own, other string
		probed     pathprobe.Candidate
		encrypt    *bool
		want       bool
	}{
		"private link":      {"10.0.0.1", "10.0.0.2", pathprobe.Direct, nil, false},
		"router":            {"10.0.0.1", "10.0.1.2", pathprobe.Private, nil, true},
		"NAT":               {"10.0.0.1", "10.0.0.2", pathprobe.Public, nil, true},
		"public link":       {"203.0.113.1", "203.0.113.2", pathprobe.Direct, nil, true},
		"public own end":    {"203.0.113.1", "10.0.0.2", pathprobe.Direct, nil, true},
		"public other end":  {"10.0.0.1", "203.0.113.2", pathprobe.Direct, nil, true},
		"always encrypted":  {"10.0.0.1", "10.0.0.2", pathprobe.Direct, new(true), true},
		"a trusted network": {"203.0.113.1", "198.51.100.2", pathprobe.Private, new(false), false},
	} {
		p := peer{Peer: pathprobe.Peer{Address: netip.MustParseAddr(c.other)}}
		s := planSettings(&api.NetworkSpec{Encrypt: c.encrypt}, nil)

		if got := needsEncryption(netip.MustParseAddr(c.own), p, c.probed, s); got != c.want {
			t.Errorf("%s: needs encryption: got %v, want %v", name, got, c.want)
		}
	}
}

func TestPlanUnproven(t *testing.T) {
	for name, c := range map[string]struct {
		isSelfOld, isPeerOld, wasUnproven, hasHandshake, want bool
	}{
		"new pair, even with a blocked port": {},
		"old peer":                           {isPeerOld: true, want: true},
		"this node was just upgraded":        {isSelfOld: true, want: true},
		"upgraded pair with a blocked port":  {wasUnproven: true, want: true},
		"upgraded pair":                      {wasUnproven: true, hasHandshake: true},
		"downgraded peer":                    {isPeerOld: true, hasHandshake: true, want: true},
	} {
		all := newObjects(2)
		all[0].Status.Network.EncryptsByDefault = !c.isSelfOld
		all[1].Status.Network.EncryptsByDefault = !c.isPeerOld
		peers, _ := planPeers("w0", netip.Prefix{}, all)

		var previous []string
		if c.wasUnproven {
			previous = []string{peers[0].key.String()}
		}

		got := planUnproven(previous, peers, map[wgtypes.Key]bool{peers[0].key: c.hasHandshake})
		if isUnproven := len(got) > 0; isUnproven != c.want {
			t.Errorf("%s: unproven: got %v, want %v", name, isUnproven, c.want)
		}
	}
}

func TestPlanPeers(t *testing.T) {
	peers, problems := planPeers("w1", netip.MustParsePrefix("10.244.1.0/24"), []*api.Node{
		newObject("w6", "10.244.2.0/24", "192.0.2.6"), // w2 has it
		newObject("w1", "10.244.1.0/24", "192.0.2.1"),
		newObject("w2", "10.244.2.0/24", "192.0.2.2:7946"),
		newObject("w3", "10.244.3.0/24", ""), // joining
		newObject("w4", "", "192.0.2.4"),
		newObject("w5", "10.244.5.0/24", "w5.example.com"),
		newObject("w7", "10.244.1.128/25", "192.0.2.7"), // ours
	})
	if len(peers) != 1 || peers[0].Subnet.String() != "10.244.2.0/24" || peers[0].Address.String() != "192.0.2.2" {
		t.Errorf("got the peers %v, want only w2", peers)
	}

	var names []string
	for _, p := range problems {
		names = append(names, p.node)
	}

	if !slices.Equal(names, []string{"w5", "w6", "w7"}) {
		t.Errorf("got the problems %v, want those of w5, w6 and w7", problems)
	}
}

// After applying a plan, the next plan is empty.
func TestPlanRoutesConverges(t *testing.T) {
	routes := rapid.SliceOfDistinct(rapid.Custom(func(t *rapid.T) route {
		ip := netip.AddrFrom4([4]byte{10, 244, byte(rapid.IntRange(0, 5).Draw(t, "dst")), 0})
		if rapid.Bool().Draw(t, "via") {
			return route{
				dst: netip.PrefixFrom(ip, 24),
				via: netip.AddrFrom4([4]byte{192, 0, 2, byte(rapid.IntRange(1, 3).Draw(t, "gw"))}),
			}
		}

		return route{dst: netip.PrefixFrom(ip, 24), link: rapid.IntRange(1, 3).Draw(t, "link")}
	}), func(h route) netip.Prefix { return h.dst })
	rapid.Check(t, func(t *rapid.T) {
		have := routes.Draw(t, "have")
		want := routes.Draw(t, "want")

		remove, add := planRoutes(have, want)
		table := map[netip.Prefix]route{}
		for _, h := range have {
			table[h.dst] = h
		}

		for _, h := range remove {
			delete(table, h.dst)
		}

		for _, h := range add {
			table[h.dst] = h
		}

		if len(table) != len(want) {
			t.Fatalf("got the routes %v, want %v", table, want)
		}

		for _, h := range want {
			if table[h.dst] != h {
				t.Fatalf("got the routes %v, want %v", table, want)
			}
		}

		if remove, add := planRoutes(want, want); len(remove)+len(add) > 0 {
			t.Fatalf("the second plan removes %v and adds %v, want nothing", remove, add)
		}
	})
}
