//go:build !race

package provider_test

import (
	"bytes"
	"encoding/pem"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
)

// BenchmarkPlan plans 1,000 unchanged apps or services with the provider in its own process. It
// reports the time and the API requests. As a lower limit, "floor" plans 1,000 resources that are
// built into Terraform with the same attributes, without a provider process.
func BenchmarkPlan(b *testing.B) {
	const app = `
    name     = "app-${count.index}"
    image    = "nginx:1.0"
    replicas = 0
    cpu      = "100m"
    memory   = "64Mi"
    env      = { LEVEL = "info", PEER = "app-${count.index + 1}" }
    ports    = { http = 80 }
    health   = { http = "/" }
    update   = { healthy_for = "0s" }
`
	for name, hcl := range map[string]string{
		"floor": "resource \"terraform_data\" \"many\" {\n  count = %d\n  input = {" + app + "  }\n}\n",
		"apps":  "resource \"clusterd_app\" \"many\" {\n  count = %d" + app + "}\n",
		"services": `
resource "clusterd_service" "many" {
  count = %d
  name  = "svc-${count.index}"
  app   = "web"
  ports = { http = { port = 80, target = 8080 }, metrics = { port = 9090 } }
}
`,
	} {
		b.Run(name, func(b *testing.B) { benchmarkPlan(b, fmt.Sprintf(hcl, 1000)) })
	}
}

func benchmarkPlan(b *testing.B, hcl string) {
	c := testcluster.Start(b, testcluster.Config{})
	var requests atomic.Int64
	front := startCountingProxy(b, c, &requests)
	w := newWorkspace(b, buildProvider(b), map[string]string{
		"CLUSTERD_ADDR":   front.URL,
		"CLUSTERD_TOKEN":  c.Token(),
		"CLUSTERD_CACERT": string(encodeCertificate(front)),
	})
	delete(w.env, plainPlugin)
	w.write("main.tf", hcl)
	w.run(0, "apply", "-auto-approve", "-parallelism=20")

	w.cpu = 0
	for b.Loop() {
		requests.Store(0)
		w.run(0, "plan", "-detailed-exitcode")
	}

	b.ReportMetric(float64(requests.Load()), "requests/op")
	b.ReportMetric(w.cpu.Seconds()/float64(b.N), "cpu-s/op")
}

// startCountingProxy starts a proxy in front of the cluster that counts requests.
func startCountingProxy(b *testing.B, c *testcluster.Cluster, requests *atomic.Int64) *httptest.Server {
	b.Helper()

	target, err := url.Parse(c.URL())
	if err != nil {
		b.Fatal(err)
	}

	roots, err := pki.LoadRoots(c.CAFile())
	if err != nil {
		b.Fatal(err)
	}

	proxy := httputil.NewSingleHostReverseProxy(target)
	proxy.Transport = &http.Transport{TLSClientConfig: roots, MaxIdleConnsPerHost: 32}
	proxy.FlushInterval = -1
	front := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests.Add(1)
		// Read the whole body first: the proxy closes the connection if the response arrives
		// before the end of the body.
		body, err := io.ReadAll(r.Body)
		if err != nil {
			http.Error(w, err.Error(), http.StatusBadRequest)
			return
		}

		r.Body = io.NopCloser(bytes.NewReader(body))
		proxy.ServeHTTP(w, r)
	}))
	b.Cleanup(front.Close)

	return front
}

func encodeCertificate(s *httptest.Server) []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
}
