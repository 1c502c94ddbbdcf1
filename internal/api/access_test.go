package api

import (
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
)

var validPeers = map[string]Peer{
	"api":                 {Type: PeerWorkload, Namespace: "shop", Name: "api"},
	"billing/report:5432": {Type: PeerWorkload, Namespace: "billing", Name: "report", Port: PeerPort{Number: 5432}},
	"shop/outside":        {Type: PeerWorkload, Namespace: "shop", Name: "outside"},
	"billing/*:53/udp":    {Type: PeerNamespace, Namespace: "billing", Port: PeerPort{53, true}},
	"*/*":                 {Type: PeerPods},
	"outside":             {Type: PeerOutside},
	"nodes":               {Type: PeerNodes},
	"10.1.2.3/8:80/tcp": {
		Type:    PeerNetwork,
		Network: netip.MustParsePrefix("10.0.0.0/8"),
		Port:    PeerPort{Number: 80},
	},
	"fd00::1":        {Type: PeerNetwork, Network: netip.MustParsePrefix("fd00::1/128")},
	"[fd00::/8]:443": {Type: PeerNetwork, Network: netip.MustParsePrefix("fd00::/8"), Port: PeerPort{Number: 443}},
	"*.example.com":  {Type: PeerHost, Name: "*.example.com"},
}

func TestParsePeer(t *testing.T) {
	for entry, want := range validPeers {
		t.Run(entry, func(t *testing.T) {
			if got, err := ParsePeer(entry, "shop"); got != want {
				t.Errorf("%s: got %+v (%v), want %+v", entry, got, err, want)
			}
		})
	}

	for _, entry := range []string{
		"", "*", "*/api", "a/b/c", "api:", "api:0", "api:http", "api:1/sctp", "10.0.0.256", "10.0.0.0/33",
		"https://example.com", "a.*.com", "db.shop.svc.cluster.local",
	} {
		t.Run(entry, func(t *testing.T) {
			if got, err := ParsePeer(entry, "shop"); err == nil {
				t.Errorf("ParsePeer(%q) = %+v, want an error", entry, got)
			}
		})
	}
}

func TestSourcesHaveALimitedLength(t *testing.T) {
	name := strings.Repeat("a", 63)
	if err := checkSource(name + "/" + name + ":65535/udp"); err != nil {
		t.Errorf("the longest names: got %v, want no error", err)
	}

	if checkSource("outside:"+strings.Repeat("0", 1000)+"80") == nil {
		t.Error("a padded port: got no error, want one")
	}
}

func FuzzParsePeer(f *testing.F) {
	for entry := range validPeers {
		f.Add(entry)
	}

	f.Fuzz(func(t *testing.T, entry string) {
		p, err := ParsePeer(entry, "shop")
		if (err == nil) != (p.Type != 0) || p.Network.IsValid() != (p.Type == PeerNetwork) {
			t.Errorf("%q: got %+v and the error %v, want either a complete peer or an error", entry, p, err)
		}
	})
}

func TestAccessIsValidated(t *testing.T) {
	for want, err := range map[string]error{
		"access.from[1]: ": NamespaceSpec{Access: &Access{From: []string{"api", "example.com"}}}.Validate(),
		"access.to[0]: ":   JobSpec{Access: &Access{To: []string{"*"}}}.Validate(),
		"access: ": AppSpec{
			PodTemplate: PodTemplate{HostNetwork: new(true)},
			Access:      &Access{To: []string{}},
		}.Validate(),
	} {
		t.Run(want, func(t *testing.T) {
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want an error at %s", err, want)
			}
		})
	}
}

func TestEmptyAccessListIsKept(t *testing.T) {
	if got, err := json.Marshal(Clone(Access{From: []string{}})); string(got) != `{"from":[]}` {
		t.Errorf("got %s (%v), want an empty list in from", got, err)
	}
}
