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
		"nodes":                {node},
		"10.0.0.0/8":           {printer},
		"10.0.0.1":             {node},
		"*.stripe.com":         {stripe},
		"stripe.com":           {},
		"from a later version": {},
	} {
		list := Parse(NamespaceOf(db.Workload), []string{entry})
		for _, peer := range []Endpoint{db, web, report, node, printer, stripe} {
			got := list.Allows(db.Workload, peer, api.PeerPort{Number: 80})
			if got != (peer == db || slices.Contains(want, peer)) {
				t.Errorf("%q allows %s: got %t", entry, peer, got)
			}
		}
	}
}

func TestExplain(t *testing.T) {
	server := Party{
		Endpoint: db,
		Own:      &api.Access{To: []string{}},
		Defaults: &api.Access{From: []string{"shop/*:5432"}, To: []string{"outside"}},
	}
	for _, c := range []struct {
		client, server Party
		port           uint16
		want           []string
	}{
		{Party{Endpoint: web}, server, 5432, []string{"are allowed", `default of its namespace. It has "shop/*:5432"`}},
		{Party{Endpoint: web}, server, 0, []string{"depend on the port", "has only"}},
		{Party{Endpoint: web}, server, 80, []string{"are refused", `from = ["shop/*:5432", "web:80"]`, "to   = []"}},
		{Party{Endpoint: report}, server, 0, []string{"are refused", `"billing/report"]`}},
		{Party{Endpoint: node}, server, 0, []string{"are refused", `"nodes"]`}},
		{server, Party{Endpoint: stripe}, 443, []string{"are refused", `access = { to = ["api.stripe.com:443"] }`}},
		{
			Party{Endpoint: web},
			Party{Endpoint: report, IsHidden: true},
			0,
			[]string{"may not read", "namespace billing"},
		},
	} {
		got := Explain(c.client, c.server, api.PeerPort{Number: c.port})
		for _, want := range c.want {
			if !strings.Contains(got, want) {
				t.Errorf("%q is missing in:\n%s", want, got)
			}
		}
	}
}
