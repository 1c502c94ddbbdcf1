//go:build linux

package machinetest

import (
	"crypto/x509"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/acmetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const acmeConfig = `
resource "clusterd_network" "cluster" {
  acme = { email = "ops@example.com", directory = %q, ca_certificate = %q }
}

resource "clusterd_route" "public" {
  name       = "public"
  hosts      = [%q]
  service    = "shop"
  depends_on = [clusterd_network.cluster]
}
`

// testACME orders certificates from an authority outside the cluster, which validates them at port 80
// of both nodes. make soak checks the time from the start of terraform apply to the responses.
func (s *shop) testACME(t *testing.T) {
	authority := acmetest.Start(t, acmetest.Config{Address: findOwnAddress(t, s.w1.String()), HTTPPort: 80})

	times := make([]time.Duration, 1)
	if testkit.IsLong {
		times = make([]time.Duration, 5)
	}

	m := s.terraform(t, "")
	for i := range times {
		host := fmt.Sprintf("public%d.example.test", i)
		authority.SetAddresses(host, s.w1.String(), s.w2.String())
		m.write(t, fmt.Sprintf(acmeConfig, authority.Directory, authority.CA, host))
		began := time.Now()
		m.apply(t)

		for _, node := range []netip.Addr{s.w1, s.w2} {
			if _, err := s.fetchCertificate(authority, node, host); err != nil {
				t.Fatal(err)
			}
		}

		times[i] = time.Since(began)
	}

	// The authority cannot resolve the host of the route shop, which therefore keeps its certificate.
	if n := authority.Count(acmetest.Finalize); n != len(times) {
		t.Errorf("got %d certificates, want one for each of %d hosts", n, len(times))
	}

	m.mustBeEmpty(t)
	m.must(t, "destroy", "-auto-approve")
	slices.Sort(times)
	median := times[len(times)/2]
	t.Logf("from terraform apply to HTTPS on both nodes, median of %d: %s", len(times), median)

	if testkit.IsLong && median > 5*time.Second {
		t.Errorf("HTTPS answered after a median of %s, want at most 5s", median)
	}
}

// findOwnAddress returns the address at which a node and its pods reach the test.
func findOwnAddress(t testing.TB, node string) string {
	conn, err := net.Dial("udp", net.JoinHostPort(node, "80")) // sends nothing
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()

	return conn.LocalAddr().(*net.UDPAddr).IP.String()
}

// fetchCertificate returns the certificate from an authority with which a node serves a host.
func (s *shop) fetchCertificate(from *acmetest.Authority, node netip.Addr, host string) (*x509.Certificate, error) {
	transport := s.newTransport(node)
	transport.TLSClientConfig.RootCAs = from.Roots

	resp, err := (&http.Client{Transport: transport, Timeout: testkit.Timeout}).Get("https://" + host)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return nil, fmt.Errorf("%s answers %s, want 200", node, resp.Status)
	}

	return resp.TLS.PeerCertificates[0], nil
}
