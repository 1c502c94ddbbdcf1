package netpolicy

import (
	"net/netip"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestCovers(t *testing.T) {
	for bound, c := range map[string]struct{ covered, others string }{
		"web":            {"web shop/web:80", "billing/web db shop/*"},
		"web:80":         {"web:80 web:80/tcp", "web web:81 web:80/udp"},
		"shop/*":         {"web shop/*:80", "billing/report */* outside"},
		"*/*":            {"web billing/* */*", "outside nodes 10.244.0.0/16 example.com"},
		"nodes":          {"nodes:443", "10.0.0.1 outside web"},
		"outside":        {"outside:443 0.0.0.0/0 10.0.0.2 fd00::/8 *.example.com", "nodes web */*"},
		"10.0.0.0/16":    {"10.0.0.0/16 10.0.3.0/24 10.0.0.2:53/udp", "10.0.0.0/8 10.1.0.1 ::/0 outside example.com"},
		"*.stripe.com":   {"api.stripe.com *.stripe.com *.eu.stripe.com", "stripe.com notstripe.com outside"},
		"api.stripe.com": {"api.stripe.com:443", "*.stripe.com *.api.stripe.com"},
	} {
		list := Parse(db.Workload, []string{bound})
		for want, entries := range map[bool]string{true: c.covered, false: c.others} {
			for _, entry := range strings.Fields(entries) {
				if got := list.Covers(Parse(db.Workload, []string{entry}).Peers[0]); got != want {
					t.Errorf("%s covers %s: got %t, want %t", bound, entry, got, want)
				}
			}
		}
	}
}

// A narrowed list allows nothing that the list or its bound refuses. A list that the bound covers loses only nodes.
func TestWithin(t *testing.T) {
	entry := rapid.Custom(func(t *rapid.T) string {
		peers := strings.Fields("web billing/report shop/* */* outside nodes 10.0.0.0/8 10.0.0.0/24 10.0.0.1 " +
			"10.0.0.2 *.stripe.com api.stripe.com")

		return rapid.SampledFrom(peers).Draw(t, "peer") + rapid.SampledFrom([]string{"", ":80", ":81"}).Draw(t, "port")
	})
	namedNode := Endpoint{IsNode: true, Address: node.Address, Host: stripe.Host}

	rapid.Check(t, func(t *rapid.T) {
		list := Parse(db.Workload, append([]string{}, rapid.SliceOfN(entry, 0, 3).Draw(t, "list")...))
		bound := Parse(db.Workload, append([]string{}, rapid.SliceOfN(entry, 0, 5).Draw(t, "bound")...))
		narrowed := list.Within(bound)

		isCovered := true
		for _, p := range list.Peers {
			isCovered = isCovered && bound.Covers(p)
		}

		for _, peer := range []Endpoint{web, report, node, namedNode, printer, stripe} {
			for _, port := range []api.PeerPort{{Number: 80}, {Number: 82}} {
				got := narrowed.Allows(db.Workload, peer, port)
				isListed := list.Allows(db.Workload, peer, port)

				if got && (!isListed || !bound.Allows(db.Workload, peer, port)) {
					t.Fatalf("port %s of %+v is allowed, want it refused", port, peer)
				}

				if !got && isListed && isCovered && !peer.IsNode {
					t.Fatalf("port %s of %+v is refused, want it allowed", port, peer)
				}
			}
		}
	})
}

func TestExplainNamesWhatTheNamespaceAllows(t *testing.T) {
	metadata := Endpoint{Address: netip.MustParseAddr("fd00:ec2::254")}
	bounded := api.Allow{Access: &api.Access{To: []string{"*.stripe.com:443"}}}

	for name, c := range map[string]struct {
		allow         api.Allow
		server        Endpoint
		verdict, want string
	}{
		"metadata":         {api.Allow{}, metadata, "are refused", "allow = { metadata = true }"},
		"allowed metadata": {api.Allow{Metadata: new(true)}, metadata, "are allowed", `has "outside"`},
		"gateway":          {api.Allow{}, Endpoint{Address: Gateway}, "are allowed", `has "outside"`},
		"beyond the bound": {bounded, printer, "are refused", "allow.access.to of namespace shop"},
		"within the bound": {bounded, stripe, "depend on the port", "allows only some ports"},
	} {
		client := Party{Endpoint: web, Own: &api.Access{To: []string{"outside"}}, Allow: c.allow}

		got := Explain(client, Party{Endpoint: c.server}, api.PeerPort{}).Message
		if !strings.Contains(got, c.verdict) || !strings.Contains(got, c.want) {
			t.Errorf("%s: want %q and %q in:\n%s", name, c.verdict, c.want, got)
		}
	}
}

func TestExplainNamesTheTemplateOfAPreview(t *testing.T) {
	client := Party{
		Endpoint: Endpoint{Workload: api.Apps.Ref("pr-7", "web")},
		Allow:    api.Allow{Access: &api.Access{To: []string{"pr-7/*", "outside"}}},
		Template: "pr",
	}

	for namespace, want := range map[string]string{
		"shop": `allow.access.to = ["pr/*", "outside", "shop/db"] in namespace pr,`,
		"pr":   "move the peer out of namespace pr,",
	} {
		server := Party{Endpoint: Endpoint{Workload: api.Apps.Ref(namespace, "db")}}
		if got := Explain(client, server, api.PeerPort{}).Message; !strings.Contains(got, want) {
			t.Errorf("got\n%s\nwant %q", got, want)
		}
	}
}
