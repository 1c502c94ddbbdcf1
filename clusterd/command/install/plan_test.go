package install

import (
	"fmt"
	"net/netip"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Facts that tests add to those of a bare machine.
const (
	private = "address 4: eth1 inet 10.0.0.NUMBER/32\nroute 10.0.0.0/16 via 10.0.0.254 dev eth1\n"
	anchor  = "address 2: eth0 inet 10.10.0.NUMBER/16\nroute 10.10.0.0/16 dev eth0\n"
	copied  = "source local\npackage clusterd_1.0.0_amd64.deb a\npackage nodeagent_1.0.0_amd64.deb b\n"

	isServer = "clusterd installed 1.0.0\nclusterd unit active\nclusterd header\nclusterd data\n"
	isNode   = "nodeagent installed 1.0.0\nnodeagent unit active\nnodeagent header\nnodeagent data\n"
)

// newMachines returns the machines m1, m2, …, each with more facts than a bare one.
func newMachines(t testing.TB, facts ...string) (machines []machine) {
	bare, err := os.ReadFile("testdata/facts.txt")
	if err != nil {
		t.Fatal(err)
	}

	for i, more := range facts {
		name := fmt.Sprint("m", i+1)

		m := parseFacts(strings.NewReplacer("HOST", name, "NUMBER", fmt.Sprint(i+1)).Replace(string(bare) + more))
		m.target = "root@" + name
		m.host = name + ".example.com"
		machines = append(machines, m)
	}

	return machines
}

func newRequest() request {
	return request{
		addresses: map[string]netip.Addr{},
		pods:      netip.MustParsePrefix(server.DefaultPods),
		services:  netip.MustParsePrefix(server.DefaultServices),
		source: source{version: "1.0.0", dir: "dist", hashes: map[string]string{
			"clusterd_1.0.0_amd64.deb":  "a",
			"nodeagent_1.0.0_amd64.deb": "b",
		}},
	}
}

// newCluster returns a cluster with the server m1 and some nodes.
func newCluster(nodes ...string) cluster {
	c := cluster{exists: true, version: "1.0.0", servers: []*api.Server{{
		Meta: api.Meta{Name: "m1"},
		Spec: api.ServerSpec{Address: "203.0.113.1:7443", Peer: "203.0.113.1:7444", Gossip: "203.0.113.1:7946"},
	}}}

	for _, name := range nodes {
		c.nodes = append(c.nodes, &api.Node{
			Meta:   api.Meta{Name: name},
			Status: api.NodeStatus{Address: "203.0.113.9"},
		})
	}

	return c
}

func addNewBuild(r *request) {
	r.source.version = "1.1.0"
	r.source.hashes["clusterd_1.1.0_amd64.deb"] = "c"
	r.source.hashes["nodeagent_1.1.0_amd64.deb"] = "d"
}

func askForBoth(r *request) { r.daemons = roles["both"] }

func TestPlans(t *testing.T) {
	const all = "copy packages, install server, install node"

	for name, test := range map[string]struct {
		cluster cluster
		facts   []string
		change  func(*request)
		want    []string // parts of the plan and its scripts
		lacks   []string
	}{
		"one machine has its public address": {
			facts: []string{private},
			want:  []string{"m1 203.0.113.1 debian 12 " + all, `pods = "10.244.0.0/16"`, `host = ["m1.example.com"]`},
		},
		"daemons follow the default address": {facts: []string{""}, lacks: []string{"advertise =", "address ="}},
		"a chosen default address is fixed": {
			facts:  []string{""},
			change: func(r *request) { r.addresses["root@m1"] = netip.MustParseAddr("203.0.113.1") },
			want:   []string{`advertise = "203.0.113.1"`, `address = "203.0.113.1"`},
		},
		"an anchor address is no private network": {
			facts: []string{anchor + private, anchor + private},
			want:  []string{`advertise = "10.0.0.2"`, `address = "10.0.0.2"`},
		},
		"a member keeps its address": {
			cluster: newCluster(),
			facts:   []string{copied + isServer + private, private},
			change:  askForBoth,
			want:    []string{"m1 203.0.113.1 debian", "m2 203.0.113.2 debian"},
		},
		"a private network of all": {
			facts: []string{private, private, private},
			want: []string{
				"m3 10.0.0.3 debian", `join = ["10.0.0.1:7443", "10.0.0.2:7443"]`,
				`server = "10.0.0.1:7443,10.0.0.2:7443,10.0.0.3:7443"`,
			},
		},
		"a private network of some": {
			facts: []string{private, private, ""},
			want:  []string{"m1 203.0.113.1 debian"},
		},
		"chosen address": {
			facts:  []string{private},
			change: func(r *request) { r.addresses["root@m1"] = netip.MustParseAddr("10.0.0.1") },
			want:   []string{`advertise = "10.0.0.1"`, `address = "10.0.0.1"`},
		},
		"a web server is a note": {
			facts: []string{`listener tcp LISTEN 0 1 [::]:443 *:* users:(("nginx"))`},
			want:  []string{all, "Note: root@m1: port 443/tcp is taken by nginx"},
		},
		"two servers": {facts: []string{"", ""}, want: []string{"two servers tolerate no failure"}},
		"a wide route is no overlap": {
			facts: []string{"route 10.0.0.0/8 via 172.31.1.1 dev eth0"},
			want:  []string{all},
		},
		"members keep their roles": {
			cluster: newCluster("m2"),
			facts:   []string{copied + isServer, copied + isNode + "clusterd installed 1.0.0"},
			want:    []string{"203.0.113.1 debian 12 none", "203.0.113.9 debian 12 none"},
		},
		"resume after the server": {
			cluster: newCluster(),
			facts:   []string{copied + isServer + "nodeagent installed 1.0.0\nlistener tcp LISTEN 0 1 *:7443 *:*"},
			change:  askForBoth,
			want:    []string{"debian 12 install node", "allocatable_memory"},
		},
		"a new machine gets the version of the cluster": {
			cluster: newCluster("m1"),
			facts:   []string{copied + isServer + isNode, ""},
			change: func(r *request) {
				addNewBuild(r)
				askForBoth(r)
			},
			want: []string{"debian 12 copy packages root@m2", "clusterd=1.0.0 nodeagent=1.0.0"},
		},
		"a member keeps its signed repository": {
			cluster: newCluster(),
			facts:   []string{"source signed\n" + isServer},
			change:  addNewBuild,
			want:    []string{"debian 12 none", "keeps the signed repository"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			req := newRequest()
			if test.change != nil {
				test.change(&req)
			}

			p := computePlan(req, test.cluster, newMachines(t, test.facts...))

			var text strings.Builder
			fmt.Fprint(&text, p)

			if err := p.printScripts(&text); err != nil || len(p.problems) > 0 {
				t.Fatalf("got %v and the problems %q, want none", err, p.problems)
			}

			for _, unwanted := range test.lacks {
				if strings.Contains(text.String(), unwanted) {
					t.Errorf("got\n%s\nwant no %q", &text, unwanted)
				}
			}

			for _, want := range test.want {
				if !strings.Contains(strings.Join(strings.Fields(text.String()), " "), want) {
					t.Errorf("got\n%s\nwant %q", &text, want)
				}
			}
		})
	}
}

// TestProblems adds one fault to the second machine of a plan that works.
func TestProblems(t *testing.T) {
	const ownSettings = "has your own settings"

	for name, test := range map[string]struct {
		facts  string
		change func(*request, *cluster, *machine)
		want   string
	}{
		"architecture":    {facts: "arch arm64", want: "root@m2: its architecture is arm64"},
		"no systemd":      {facts: "missing systemd", want: "lacks systemd"},
		"old system":      {facts: "libc glibc 2.31", want: "too old for a node"},
		"taken port":      {facts: `listener tcp LISTEN 0 1 [::]:7443 *:* users:(("nginx"))`, want: "taken by nginx"},
		"pod network":     {facts: "route 10.244.3.0/24 dev cni0", want: "overlaps that of the pods"},
		"wide link":       {facts: "route 10.96.0.0/12 dev eth1", want: "with other --services"},
		"same machine":    {facts: "boot boot-1", want: "the same machine as root@m1"},
		"invalid name":    {facts: "hostname 4711", want: "hostnamectl"},
		"stopped member":  {facts: isNode + "nodeagent unit failed", want: "has data, and does not run"},
		"deleted node":    {facts: isNode, want: "was deleted from the cluster"},
		"own settings":    {facts: `clusterd setting name "a"`, want: ownSettings},
		"data elsewhere":  {facts: "clusterd header\nclusterd setting data_dir \"/srv\"", want: ownSettings},
		"same host name":  {facts: "hostname M1", change: forgetCluster, want: "is also that of root@m1"},
		"cgroup v1":       {change: func(_ *request, _ *cluster, m *machine) { m.hasCgroup2 = false }, want: "v2"},
		"clock":           {change: func(_ *request, _ *cluster, m *machine) { m.skew = -time.Hour }, want: "1h0m0s"},
		"hostile host":    {change: func(_ *request, _ *cluster, m *machine) { m.host = "$(id)" }, want: "host"},
		"missing version": {change: func(_ *request, c *cluster, _ *machine) { c.version = "0.9.0" }, want: "0.9.0"},
		"foreign address": {
			change: func(r *request, _ *cluster, _ *machine) {
				r.addresses["root@m2"] = netip.MustParseAddr("10.9.9.9")
			},
			want: "does not have the address 10.9.9.9",
		},
		"no server": {
			change: func(r *request, c *cluster, m *machine) {
				forgetCluster(r, c, m)
				r.daemons = roles["node"]
			},
			want: "a new cluster needs a server",
		},
		"other network settings": {
			change: func(r *request, c *cluster, _ *machine) {
				r.acmeEmail = "ops@example.com"
				c.network = &api.Network{}
			},
			want: "--acme-email does not change",
		},
	} {
		t.Run(name, func(t *testing.T) {
			req := newRequest()
			existing := newCluster("w1")
			machines := newMachines(t, copied+isServer, test.facts)

			if test.change != nil {
				test.change(&req, &existing, &machines[1])
			}

			approve(&existing, machines[1], "m2", "both")

			got := computePlan(req, existing, machines).problems
			if len(got) != 1 || !strings.Contains(got[0], test.want) {
				t.Errorf("got the problems %q, want one with %q", got, test.want)
			}
		})
	}
}

func TestServerThatLostItsDataOnlyJoins(t *testing.T) {
	const lost, want = "clusterd recorded", "sudo rm /etc/clusterd/server.state/cluster-id"

	got := computePlan(newRequest(), cluster{}, newMachines(t, lost)).problems
	if len(got) != 1 || !strings.Contains(got[0], want) {
		t.Errorf("as the first server: got the problems %q, want one with %q", got, want)
	}

	existing := newCluster()
	machines := newMachines(t, copied+isServer, lost)
	approve(&existing, machines[1], "m2", "both")

	if got := computePlan(newRequest(), existing, machines).problems; len(got) > 0 {
		t.Errorf("beside a running server: got the problems %q, want none", got)
	}
}

func forgetCluster(_ *request, c *cluster, _ *machine) { *c = cluster{} }

func TestArgumentsAreChecked(t *testing.T) {
	for want, change := range map[string]func(o *options, target *string){
		"destination of ssh": func(_ *options, target *string) { *target = "-oProxyCommand=id" },
		"--role":             func(o *options, _ *string) { o.role = "worker" },
		"--acme-email":       func(o *options, _ *string) { o.acmeEmail = "ops" },
		"--address":          func(o *options, _ *string) { o.addresses = map[string]string{"m2": "10.0.0.2"} },
		"--name":             func(o *options, _ *string) { o.names = map[string]string{"m1": "W 1"} },
		"must not overlap":   func(o *options, _ *string) { o.pods = server.DefaultServices },
	} {
		opts := options{pods: server.DefaultPods, services: server.DefaultServices, timeout: time.Minute}
		target := "m1"
		change(&opts, &target)

		if _, err := opts.parse([]string{target}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

// FuzzFacts checks that no answer of a machine crashes the plan, gets into a script, or gets it a join token.
func FuzzFacts(f *testing.F) {
	f.Add(private + copied + isServer + isNode)
	f.Add("route\naddress\nlistener\npackage\nclusterd ca\nnodeagent setting")
	f.Add("hostname $(injected)")
	f.Add(isServer + "clusterd setting name $(injected)\nnodeagent installed 1")

	f.Fuzz(func(t *testing.T, facts string) {
		req := newRequest()

		p := computePlan(req, newCluster(), newMachines(t, facts))
		if starts := p.members[0].starts; len(starts) > 0 && len(p.problems) == 0 {
			t.Errorf("got a plan that starts %v, want none without --role", starts)
		}

		askForBoth(&req)
		p = computePlan(req, newCluster(), newMachines(t, facts))

		var scripts strings.Builder
		if err := p.printScripts(&scripts); err != nil && len(p.problems) == 0 {
			t.Errorf("a plan without problems has an invalid script: %v", err)
		}

		if strings.Contains(scripts.String(), "$(injected") {
			t.Errorf("the facts are in a script:\n%s", &scripts)
		}
	})
}

func TestFirewallAdvice(t *testing.T) {
	const (
		pods = "firewall ufw\nallow forward any any any any\nallow input any 53 0.0.0.0/0 10.0.0.0/8\n"
		web  = "allow input tcp 1:1000 0.0.0.0/0 0.0.0.0/0\n"
		vpn  = "allow input any any 0.0.0.0/0 0.0.0.0/0 link\n"
	)

	for name, test := range map[string]struct {
		facts         string // of m2, which joins m1
		blocked       []endpoint
		problem, note string
	}{
		"no firewall":              {},
		"wider rules are enough":   {facts: pods + web + vpn},
		"closed routes are a note": {facts: pods + vpn, note: "ufw allow 80,443/tcp"},
		"only members are let in":  {facts: pods + web, problem: "ufw allow from 203.0.113.1 to any port 7443,"},
		"machines that are not named": {
			blocked: []endpoint{{owner: "m1"}},
			problem: "ufw allow from 203.0.113.2 to any port 7946 proto udp",
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRequest()
			askForBoth(&r)

			p := computePlan(r, newCluster(), newMachines(t, "", test.facts)[1:])
			p.notes = nil
			p.blocked = test.blocked
			p.checkFirewalls()

			check := func(got []string, want string) {
				if (len(got) == 0) != (want == "") || !strings.Contains(strings.Join(got, "\n"), want) {
					t.Errorf("got %q, want %q", got, want)
				}
			}

			check(p.problems, test.problem)
			check(p.notes, test.note)
		})
	}
}
