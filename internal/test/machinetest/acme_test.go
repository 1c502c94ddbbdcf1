//go:build linux

package machinetest

import (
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
  acme = { email = "ops@example.com", directory = %q, ca = %q }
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
	conn, err := net.Dial("udp", netip.AddrPortFrom(s.w1, 80).String()) // only picks the own address
	if err != nil {
		t.Fatal(err)
	}

	conn.Close()
	authority := acmetest.Start(t, acmetest.Config{Address: conn.LocalAddr().(*net.UDPAddr).IP.String(), HTTPPort: 80})

	times := make([]time.Duration, 1)
	if isSoak() {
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
			transport := s.newTransport(node)
			transport.TLSClientConfig.RootCAs = authority.Roots

			resp, err := (&http.Client{Transport: transport, Timeout: testkit.Timeout}).Get("https://" + host)
			if err != nil {
				t.Fatal(err)
			}

			resp.Body.Close()

			if resp.StatusCode != http.StatusOK {
				t.Errorf("%s answers %s, want 200", node, resp.Status)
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

	if isSoak() && median > 5*time.Second {
		t.Errorf("HTTPS answered after a median of %s, want at most 5s", median)
	}
}
