package netpolicy

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

var (
	db      = Endpoint{Workload: api.Apps.Ref("shop", "db")}
	web     = Endpoint{Workload: api.Apps.Ref("shop", "web")}
	report  = Endpoint{Workload: api.Jobs.Ref("billing", "report")}
	node    = Endpoint{IsNode: true, Address: netip.MustParseAddr("10.0.0.1")}
	printer = Endpoint{Address: netip.MustParseAddr("10.0.0.2")}
	stripe  = Endpoint{Host: "api.stripe.com"}
)

func TestAllows(t *testing.T) {
	for entry, want := range map[string][]Endpoint{
		"web":                  {web},
		"web:80":               {web},
		"web:81":               {},
		"web:80/udp":           {},
		"report":               {},
		"billing/report":       {report},
		"shop/*":               {web},
		"*/*":                  {web, report},
		"outside":              {printer, stripe},
		"@internet":            {stripe},
		"internet":             {}, // an app, as in the lists that earlier builds have stored
		"published":            {},
		"nodes":                {node},
		"10.0.0.0/8":           {printer},
		"10.0.0.1":             {node},
		"*.stripe.com":         {stripe},
		"stripe.com":           {},
		"from a later version": {},
	} {
		t.Run(entry, func(t *testing.T) {
			list := Parse(NamespaceOf(db.Workload), []string{entry})
			for _, peer := range []Endpoint{db, web, report, node, printer, stripe} {
				isAllowed := peer == db || slices.Contains(want, peer)
				if got := list.Allows(db.Workload, peer, api.PeerPort{Number: 80}); got != isAllowed {
					t.Errorf("Allows(%s) = %t, want %t", peer, got, isAllowed)
				}
			}
		})
	}
}

func TestExplain(t *testing.T) {
	server := Party{
		Endpoint: db,
		Own:      &api.Access{To: []string{}},
		Defaults: &api.Access{From: []string{"shop/*:5432"}, To: []string{"outside"}},
	}
	byDefault := Party{
		Endpoint:  db,
		Defaults:  &api.Access{From: api.DefaultSources("shop")},
		OpenPorts: []api.PeerPort{{Number: 9102}},
	}

	for name, c := range map[string]struct {
		client, server Party
		port           uint16
		want           []string
	}{
		"default allows": {
			client: Party{Endpoint: web},
			server: server,
			port:   5432,
			want:   []string{"are allowed", `default of its namespace. It has "shop/*:5432"`},
		},
		"all ports": {Party{Endpoint: web}, server, 0, []string{"depend on the port", "has only"}},
		"other port": {
			client: Party{Endpoint: web},
			server: server,
			port:   80,
			want:   []string{"are refused", `from = ["shop/*:5432", "web:80"]`, "to   = []"},
		},
		"other namespace": {Party{Endpoint: report}, server, 0, []string{"are refused", `"billing/report"]`}},
		"node":            {Party{Endpoint: node}, server, 0, []string{"are refused", `"nodes"]`}},
		"host outside": {
			client: server,
			server: Party{Endpoint: stripe},
			port:   443,
			want:   []string{"are refused", `access = { to = ["api.stripe.com:443"] }`},
		},
		"not published": {
			client: Party{Endpoint: report},
			server: byDefault,
			port:   80,
			want:   []string{"are refused", `access = { from = ["shop/*", "@published", "billing/report:80"] }`},
		},
		"published":              {Party{Endpoint: report}, byDefault, 9102, []string{"are allowed"}},
		"node under the default": {Party{Endpoint: node}, byDefault, 80, []string{"are allowed"}},
		"hidden rules": {
			client: Party{Endpoint: web},
			server: Party{Endpoint: report, IsHidden: true},
			want:   []string{"may not read", "namespace billing"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			got := Explain(c.client, c.server, api.PeerPort{Number: c.port}).Message
			for _, want := range c.want {
				if !strings.Contains(got, want) {
					t.Errorf("%q is missing in:\n%s", want, got)
				}
			}
		})
	}
}
