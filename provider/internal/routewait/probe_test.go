package routewait

import (
	"crypto/sha256"
	"fmt"
	"net"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

func TestProbeHost(t *testing.T) {
	server := httptest.NewTLSServer(nil)
	defer server.Close()

	host, port, _ := net.SplitHostPort(server.Listener.Addr().String())
	own := &api.Certificate{Fingerprint: fmt.Sprintf("%x", sha256.Sum256(server.Certificate().Raw))}
	if err := probeHost(t.Context(), host, port, own); err != nil {
		t.Errorf("a host with the route's certificate: got %v, want no error", err)
	}

	for port, want := range map[string]string{
		port: "a server without the route's certificate",
		"1":  "port 1 is closed",
	} {
		t.Run(want, func(t *testing.T) {
			err := probeHost(t.Context(), host, port, &api.Certificate{})
			if err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want %s", err, want)
			}
		})
	}
}
