package route

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/route/dns01"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/acmetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// newZone returns the settings of a zone at the primary name server.
func (c *testCluster) newZone() api.ACMEZone {
	return api.ACMEZone{
		Provider: api.DNSProviderRFC2136,
		Secret:   api.SecretRef{Namespace: "default", Name: "dns"},
		Server:   c.primary.Address,
	}
}

// putKey stores the TSIG key of newZone.
func (c *testCluster) putKey(secret string) {
	c.check(client.Of(c.client, api.Secrets).Put(c.t.Context(), &api.Secret{
		Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "dns"},
		Spec: api.SecretSpec{Data: map[string]string{"key_name": acmetest.TSIGName, "key_secret": secret + "\n"}},
	}))
}

// checkClean checks that no challenge has left a record in DNS or in the store. others are the TXT records that stay.
func (c *testCluster) checkClean(others ...string) {
	c.t.Helper()

	stored, err := c.server.Vault(0).ListDNSRecords(c.t.Context())
	if got := c.primary.ListTXT(); !slices.Equal(got, others) || len(stored) > 0 || err != nil {
		c.t.Errorf("DNS has %q and the store %v (%v), want %q and nothing", got, stored, err, others)
	}
}

// TestWildcardsAreIssuedAndRenewed orders the certificates of several routes at once.
func TestWildcardsAreIssuedAndRenewed(t *testing.T) {
	c := startCluster(t,
		`_acme-challenge.shop.test. TXT "of another client"`,
		"*.shop.test. CNAME balancer.example.", // also answers for _acme-challenge.www.shop.test
		"_acme-challenge.partner.test. CNAME step.elsewhere.example.",
		"step.elsewhere.example. CNAME partner.challenges.example.",
		"_acme-challenge.alias.shop.test. CNAME _acme-challenge.blog.test.",
	)

	delegated := c.newZone()
	delegated.Zone = "challenges.example"

	c.putKey(acmetest.TSIGSecret)
	c.putAccount(map[string]api.ACMEZone{"shop.test": c.newZone(), "blog.test": c.newZone(), "partner.test": delegated})
	c.authority.SetAddresses("plain.test", "127.0.0.1")

	routes := map[string][]string{
		"shop":    {"shop.test", "*.shop.test"},
		"mixed":   {"www.shop.test", "*.blog.test", "plain.test"},
		"partner": {"partner.test", "*.partner.test"},
		"alias":   {"alias.shop.test"},
	}
	for name, hosts := range routes {
		c.putRoute(name, hosts...)
	}

	certificates := map[string]*api.Certificate{}
	for name, hosts := range routes {
		certificates[name] = c.awaitCertificate(name, nil, hosts...)
	}

	c.age("shop", 29*day)
	c.awaitCertificate("shop", certificates["shop"], routes["shop"]...)
	c.checkClean("_acme-challenge.shop.test. of another client")

	if n := c.authority.Count(acmetest.NewOrder); n != len(routes)+1 {
		t.Errorf("%d orders, want one for each of %d routes, and one renewal", n, len(routes))
	}
}

// startLagging orders a certificate, and returns when the order waits for a secondary name server.
func (c *testCluster) startLagging() (secondary *acmetest.NameServer) {
	secondary = acmetest.StartNameServer(c.t)

	zone := c.newZone()
	zone.NameServers = []string{c.primary.Address, secondary.Address}
	zone.PropagationTimeout = "30m"

	c.putKey(acmetest.TSIGSecret)
	c.putAccount(map[string]api.ACMEZone{"shop.test": zone})
	c.putRoute("shop", "shop.test", "*.shop.test")
	c.await("shop", "names the server that it waits for", func(s api.RouteStatus) bool {
		return s.Reason == api.ReasonIssuing && strings.Contains(s.Message, secondary.Address)
	})

	return secondary
}

func (c *testCluster) checkWaiting() {
	c.t.Helper()

	if records, n := c.primary.ListTXT(), c.authority.Count(acmetest.Challenge); len(records) != 2 || n > 0 {
		c.t.Fatalf("DNS has %q, and %d validations have started, want 2 records and no validation", records, n)
	}
}

func TestNextLeaderContinuesADNSChallenge(t *testing.T) {
	c := startCluster(t)
	secondary := c.startLagging()

	c.stopLeader()
	c.checkWaiting()
	c.startLeader()

	secondary.Follow(c.primary)
	c.awaitCertificate("shop", nil, "shop.test", "*.shop.test")

	if n := c.authority.Count(acmetest.NewOrder); n != 1 {
		t.Errorf("%d orders, want 1", n)
	}

	c.checkClean()
}

func TestNextLeaderRemovesRecordsOfADeletedRoute(t *testing.T) {
	c := startCluster(t)
	c.startLagging()

	c.stopLeader()
	c.checkWaiting()
	c.check(nil, client.Of(c.client, api.Routes).Delete(t.Context(), team, "shop", ""))
	c.putAccount(nil)

	solver := dns01.NewSolver(c.server.Vault(0), hclog.NewNullLogger())

	c.putKey("d3Jvbmc=")

	if isDone, err := solver.RemoveLeftovers(t.Context()); isDone || err != nil {
		t.Errorf("the removal with a wrong key returned %t, %v, want false", isDone, err)
	}

	c.putKey(acmetest.TSIGSecret)
	c.check(solver.RemoveLeftovers(t.Context()))
	c.checkClean()
}

// TestOrderGoesOnWithoutNameServers lets the leader see a view of the zone that never gets the records, as with split
// DNS, and a name server that is down.
func TestOrderGoesOnWithoutNameServers(t *testing.T) {
	c := startCluster(t)

	split := c.newZone()
	split.NameServers = []string{acmetest.StartNameServer(t).Address}
	split.PropagationTimeout = "1s"

	degraded := c.newZone()
	degraded.NameServers = []string{testkit.FreeAddress(t), c.primary.Address}
	degraded.PropagationTimeout = "30m"

	c.putKey(acmetest.TSIGSecret)
	c.putAccount(map[string]api.ACMEZone{"split.test": split, "degraded.test": degraded})
	c.putRoute("shop", "*.split.test", "*.degraded.test")
	c.awaitCertificate("shop", nil, "*.split.test", "*.degraded.test")
	c.checkClean()
}

func TestDNSFailuresHaveReasons(t *testing.T) {
	c := startCluster(t,
		"_acme-challenge.thief.test. CNAME _acme-challenge.www.bank.test.",
		"_acme-challenge.shadow.test. CNAME www.bank.test.",
		"_acme-challenge.away.test. CNAME away.example.",
		"_acme-challenge.loop.test. CNAME _acme-challenge.loop.test.",
	)
	hidden := acmetest.StartNameServer(t) // the authority does not ask it
	zones := map[string]api.ACMEZone{"bank.test": c.newZone()}

	cases := map[string]struct {
		change func(*api.ACMEZone)
		reason api.Reason
		text   string
	}{
		"thief":  {nil, api.ReasonDNSNotDelegated, "which namespace team may not use"},
		"shadow": {nil, api.ReasonDNSNotDelegated, "which namespace team may not use"},
		"away":   {nil, api.ReasonDNSNotDelegated, "away.example, which is in no zone"},
		"loop":   {nil, api.ReasonDNSNotDelegated, "form a loop"},
		"no-cname": {
			func(z *api.ACMEZone) { z.Zone = "challenges.example" },
			api.ReasonDNSNotDelegated, "is not a CNAME to a name in zone challenges.example",
		},
		"no-secret": {
			func(z *api.ACMEZone) { z.Secret = api.SecretRef{Namespace: "default", Name: "none"} },
			api.ReasonDNSCredentialsInvalid, "the secret for zone no-secret.test does not exist",
		},
		"no-token": {
			func(z *api.ACMEZone) { *z = api.ACMEZone{Provider: api.DNSProviderCloudflare, Secret: z.Secret} },
			api.ReasonDNSCredentialsInvalid, "lacks the key api_token",
		},
		"no-zone": {
			func(z *api.ACMEZone) { z.Server = "" },
			api.ReasonDNSLookupFailed, "it has no NS record",
		},
		"unseen": {
			func(z *api.ACMEZone) { z.Server = hidden.Address },
			api.ReasonDNSRecordUnseen, "_acme-challenge.unseen.test",
		},
		"lagging": {
			func(z *api.ACMEZone) {
				z.Server = hidden.Address
				z.NameServers = []string{c.primary.Address}
				z.PropagationTimeout = "1s"
			},
			api.ReasonDNSNotPropagated, "was not at " + c.primary.Address + " after 1s",
		},
	}

	for name, test := range cases {
		zone := c.newZone()
		if test.change != nil {
			test.change(&zone)
		}

		zones[name+".test"] = zone
	}

	c.stopLeader() // so that it sees the secret before the first order
	c.putKey(acmetest.TSIGSecret)
	c.putAccount(zones)
	c.startLeader()

	for name := range cases {
		c.putRoute(name, "*."+name+".test")
	}

	for name, test := range cases {
		if got := c.awaitFailure(name, test.reason).Message; !strings.Contains(got, test.text) {
			t.Errorf("%s: got %q, want %q", name, got, test.text)
		}
	}

	if n := c.authority.Count(acmetest.NewOrder); n != 2 {
		t.Errorf("%d orders, want only the 2 whose mistake the leader cannot see", n)
	}

	c.checkClean()
}

func TestCorrectedKeyEndsTheBackoff(t *testing.T) {
	const wrongKey = "YSB3cm9uZyBrZXk="

	c := startCluster(t)
	c.putKey(wrongKey)
	c.putAccount(map[string]api.ACMEZone{"shop.test": c.newZone()})
	c.putRoute("shop", "*.shop.test")
	failed := c.awaitFailure("shop", api.ReasonDNSUpdateFailed)

	c.putKey(acmetest.TSIGSecret)
	c.awaitCertificate("shop", nil, "*.shop.test")
	c.checkClean()
	c.stopLeader()

	shown := fmt.Sprint(failed, failed.Issuance, c.log.String())
	if strings.Contains(shown, wrongKey) || strings.Contains(shown, acmetest.TSIGSecret) {
		t.Errorf("the status or the log has a key:\n%s", shown)
	}
}

// TestRevokedHostIsNotRenewed takes a host from a namespace whose route still has it. No DNS record of the platform
// team would end these renewals, as it does with HTTP-01.
func TestRevokedHostIsNotRenewed(t *testing.T) {
	c := startCluster(t)
	c.putKey(acmetest.TSIGSecret)
	c.putAccount(map[string]api.ACMEZone{"shop.test": c.newZone()})
	c.putRoute("shop", "shop.test", "pay.shop.test")
	c.awaitCertificate("shop", nil, "shop.test", "pay.shop.test")

	c.grant("bank", "pay.shop.test")
	c.age("shop", day)
	c.checkNames(c.awaitFailure("shop", api.ReasonHostRevoked).Certificate, "shop.test")
	c.checkClean()
}
