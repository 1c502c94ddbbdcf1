package install

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// approve adds what an interrupted run with --role leaves in a cluster.
func approve(c *cluster, m machine, name, role string) {
	for _, daemon := range roles[role] {
		c.approvals = append(c.approvals, newApproval(&member{machine: m, name: name}, daemon, pki.JoinToken{}))
	}
}

// TestOnlyTheUserApprovesJoins lets the machine m2 lie to a cluster with the server m1, the nodes w1 and w9,
// and the declared node edge.
func TestOnlyTheUserApprovesJoins(t *testing.T) {
	const (
		needsRole     = "--role node"
		asM1          = "hostname m1\naddress 4: eth1 inet 203.0.113.1/24"
		asW1          = "hostname w1\naddress 4: eth1 inet 203.0.113.9/24"
		joiningServer = "clusterd unit active\nclusterd header\n"
		joiningNode   = "nodeagent installed 1.0.0\nnodeagent unit active\nnodeagent header\n"
	)

	for name, test := range map[string]struct {
		facts, host string
		role, name  string // flags
		approved    string // target, name and role
		namesServer bool   // the command also has m1
		want        string // empty: it may join
	}{
		"blank":                 {want: needsRole},
		"joining server":        {facts: joiningServer, want: needsRole},
		"server without a node": {facts: isServer + joiningNode + asM1, want: needsRole},
		"new node":              {role: "node"},
		"new server":            {role: "both"},
		"promotion":             {facts: isNode + asW1, role: "both"},
		"upgrade with a role":   {role: "server", namesServer: true, want: "leave the other members out"},

		"name of a node":      {facts: joiningNode + "hostname w1", role: "node", want: "has a node w1"},
		"name of a server":    {facts: joiningServer + "hostname m1", role: "server", want: "has a server m1"},
		"node named a server": {facts: "hostname m1", role: "node", want: "has a server m1"},
		"name in settings":    {facts: isServer + "clusterd setting name w1", role: "node", want: "has a node w1"},
		"chosen name":         {facts: "hostname w1", role: "node", name: "w2"},
		"declared name":       {facts: "hostname edge", role: "node", want: "--name root@m2=edge"},
		"confirmed name":      {role: "node", name: "edge"},
		"name of ssh":         {facts: "hostname edge", role: "node", host: "edge.example.com"},
		"hidden address":      {role: "both", host: "203.0.113.9", want: "address of the node w1"},
		"reported address": {
			facts: "address 4: eth1 inet 10.0.0.9/24\nroute 203.0.113.0/24 dev eth1",
			role:  "node",
			want:  "address of the node w9",
		},

		"resume":                      {approved: "root@m2 m2 both", namesServer: true},
		"resume a join":               {approved: "root@m2 w1 node", facts: joiningNode + "hostname w1", role: "node"},
		"approval of another role":    {approved: "root@m2 m2 node", want: needsRole},
		"approval of another name":    {approved: "root@m2 m3 both", want: needsRole},
		"approval of another machine": {approved: "root@m3 m2 both", want: needsRole},
	} {
		t.Run(name, func(t *testing.T) {
			req := newRequest()
			req.daemons = roles[test.role]
			req.names = map[string]string{"root@m2": test.name}

			existing := newCluster("w1", "w9")
			existing.nodes[1].Status.Address = "10.0.0.9"
			existing.nodes = append(existing.nodes, &api.Node{Meta: api.Meta{Name: "edge"}})

			machines := newMachines(t, isServer, test.facts)
			if test.host != "" {
				machines[1].host = test.host
			}

			if words := strings.Fields(test.approved); len(words) > 0 {
				approve(&existing, machine{target: words[0], host: machines[1].host}, words[1], words[2])
			}

			if !test.namesServer {
				machines = machines[1:]
			}

			got := strings.Join(computePlan(req, existing, machines).problems, "\n")
			if !strings.Contains(got, test.want) || (got == "") != (test.want == "") {
				t.Errorf("got the problems %q, want %q", got, test.want)
			}
		})
	}
}

func TestOnlyANewClusterNeedsNoRoleWithoutALogin(t *testing.T) {
	for wantProblems, existing := range []cluster{newCluster(), newCluster("w1")} {
		existing.isUnsaved = true

		got := computePlan(newRequest(), existing, newMachines(t, isServer, "")).problems
		if len(got) != wantProblems {
			t.Errorf("with %d nodes, got the problems %q, want %d", len(existing.nodes), got, wantProblems)
		}
	}
}

func TestMembersConfirmTheWholeCAOfTheFirstMachine(t *testing.T) {
	ca := newCA(t)

	pin, err := pki.ReadPin(ca)
	if err != nil {
		t.Fatal(err)
	}

	members := []machine{{node: daemonFacts{hasData: true, ca: ca, pin: pin}}}

	found := login{ca: ca, unsaved: &credentials.Cluster{}}
	if err := found.checkMembership(members, "default"); err != nil {
		t.Errorf("got %v for the same CA, want no error", err)
	}

	found.ca = append(found.ca, newCA(t)...)
	if err := found.checkMembership(members, "default"); err == nil {
		t.Error("got no error for a second CA beside that of the members")
	}
}

func newCA(t *testing.T) []byte {
	t.Helper()

	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	return ca.PEM()
}
