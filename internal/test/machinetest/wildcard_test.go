//go:build linux

package machinetest

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/acmetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// wildcardConfig names no server of the zone, so the leader must find it in the records SOA and NS.
const wildcardConfig = `
resource "clusterd_secret" "dns" {
  name    = "dns"
  data_wo = { key_name = %q, key_secret = %q }
}

resource "clusterd_network" "cluster" {
  acme = {
    email          = "ops@example.com"
    directory      = %q
    ca_certificate = %q
    resolvers      = [%q]
    dns            = { "wild.test" = { provider = "rfc2136", secret = { namespace = clusterd_secret.dns.namespace, name = clusterd_secret.dns.name } } }
  }
}

resource "clusterd_route" "wild" {
  name       = "wild"
  hosts      = ["wild.test", "*.wild.test"]
  service    = "shop"
  depends_on = [clusterd_network.cluster]
}
`

// wildcardZone is the configuration of BIND from the guide.
const wildcardZone = `
key "acme" { algorithm hmac-sha256; secret "` + acmetest.TSIGSecret + `"; };
zone "wild.test" {
	type primary;
	file "wild.test";
	update-policy { grant acme zonesub TXT; };
};
`

// wildcardRecords takes the address of the name server.
const wildcardRecords = `wild.test. 60 IN SOA ns.wild.test. ops.wild.test. 1 3600 600 86400 60
wild.test. 60 IN NS ns.wild.test.
ns.wild.test. 60 IN A %s
*.wild.test. 60 IN CNAME ns.wild.test.
`

// testWildcard orders and renews the certificate for a host and its wildcard by DNS-01, with Debian's BIND. The
// authority has no address for them. The tests of the route controller do that with a name server in memory.
func (s *shop) testWildcard(t *testing.T) {
	const wrongKey = "YSB3cm9uZyBrZXk="

	address := findOwnAddress(t, s.w1.String())
	installed.StartBIND(t, address, wildcardZone, map[string]string{"wild.test": fmt.Sprintf(wildcardRecords, address)})

	authority := acmetest.Start(t, acmetest.Config{Address: address, NameServer: address + ":53"})
	m := s.terraform(t, "")
	declare := func(key string) {
		m.write(t, fmt.Sprintf(wildcardConfig, acmetest.TSIGName, key, authority.Directory, authority.CA, address))
	}

	declare(wrongKey)

	out, code := m.run(t, "apply", "-auto-approve", "-no-color")
	if code != 1 || !strings.Contains(out, "(BADSIG)") || strings.Contains(out, wrongKey) {
		t.Errorf("with a wrong key, apply exits with %d, want 1 and the cause without the key:\n%s", code, out)
	}

	declare(acmetest.TSIGSecret)
	m.apply(t)

	first, err := s.fetchCertificate(authority, s.w1, "wild.test")
	if err != nil {
		t.Fatal(err)
	}

	if err := authority.SuggestRenewal(first, time.Now()); err != nil {
		t.Fatal(err)
	}

	s.must(t, "route", "retry", "wild")

	for _, node := range []netip.Addr{s.w1, s.w2} {
		testkit.EventuallyNoError(t, "the edge serves the renewed certificate", func() error {
			got, err := s.fetchCertificate(authority, node, "any.wild.test")
			if err == nil && got.Equal(first) {
				return errors.New("it serves the first one")
			}

			return err
		})
	}

	if left, err := acmetest.LookUpTXT(address+":53", "_acme-challenge.wild.test"); len(left) > 0 || err != nil {
		t.Errorf("the zone still has %v (%v)", left, err)
	}

	m.mustBeEmpty(t)
	m.destroy(t)
}
