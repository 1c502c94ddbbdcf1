package server

import (
	"net"
	"net/http"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// registerDiagnostics registers the metrics of the server's disk, its certificate and the cluster's authority.
func (s *Server) registerDiagnostics(reg prometheus.Registerer) {
	own := diagnostics.Collector{
		Role:        string(pki.Server),
		DataDir:     s.cfg.DataDir,
		Certificate: s.creds.identity.Leaf,
	}

	authority := prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "clusterd_authority_expiration_timestamp_seconds",
		Help: "When the authority expires that signs the certificates of servers and nodes.",
	}, func() float64 { return float64(s.creds.getCAExpiry().Unix()) })

	reg.MustRegister(own, authority)
}

// newServerTransport returns the transport for requests to the other servers. They are few, so it keeps no
// connection, which would hide that new ones fail.
func (s *Server) newServerTransport() http.RoundTripper {
	const connectTimeout = 5 * time.Second

	return &http.Transport{
		DialContext:         (&net.Dialer{Timeout: connectTimeout}).DialContext,
		TLSClientConfig:     s.creds.identity.ClientTLS(),
		TLSHandshakeTimeout: connectTimeout,
		DisableKeepAlives:   true,
	}
}
