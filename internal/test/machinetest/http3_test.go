//go:build linux && long

package machinetest

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/quic-go/quic-go/http3"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const http3Config = `
resource "clusterd_network" "cluster" {
  addresses = ["%s"]
  edge      = { external = true, default_host = "quic.test", http3 = true }
}
resource "clusterd_route" "quic" {
  name       = "quic"
  hosts      = ["quic.test"]
  paths      = { "/" = { respond = { body = "ok" } } }
  depends_on = [clusterd_network.cluster]
}
`

// TestHTTP3Failover measures how long a connected HTTP/3 client waits after a power cut.
func TestHTTP3Failover(t *testing.T) {
	c := startCluster(t, "http3")
	node := netip.MustParseAddr(c.nodes(t)[0].Status.Address).As4()
	address := netip.AddrFrom4([4]byte{node[0], node[1], node[2], 240})
	c.terraform(t, fmt.Sprintf(http3Config, address)).apply(t)

	transport := &http3.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
	defer transport.Close()

	request := func() error {
		ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
		defer cancel()

		req, _ := http.NewRequestWithContext(ctx, http.MethodGet, "https://"+address.String(), nil) // the URL is valid
		req.Host = "quic.test"

		resp, err := transport.RoundTrip(req)
		if err != nil {
			return err
		}

		return resp.Body.Close()
	}

	var took []time.Duration
	for range 3 {
		testkit.EventuallyNoError(t, "the client is connected", request)

		holder := get(t, c, api.Networks)[0].Status.External.Node
		began := time.Now()
		c.must(t, "dev", "node", "stop", holder, "--name", c.name)
		testkit.EventuallyNoError(t, "another node answers", request)
		took = append(took, time.Since(began).Round(time.Millisecond))
		c.must(t, "dev", "node", "start", holder, "--name", c.name)
	}

	slices.Sort(took)
	t.Logf("the client got an answer after a median of %s: %s", took[1], took)

	// The client doubles its pauses, so it notices the next node after up to twice the 6 s of a failover.
	if took[1] > 12*time.Second {
		t.Errorf("the client got an answer after a median of %s, want at most 12s", took[1])
	}
}
