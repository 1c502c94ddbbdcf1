//go:build linux

package upstream

import (
	"context"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { testkit.Main(m) }

// TestStalledEdgeEjectsNoPod lets the whole connect timeout pass while the edge is stalled.
func TestStalledEdgeEjectsNoPod(t *testing.T) {
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()

	pool := Pool{Timeouts: Timeouts{Connect: time.Nanosecond, Ejection: time.Hour}}
	pool.Set([]Target{{UID: "a", Address: netip.MustParseAddrPort(server.Listener.Addr().String())}})

	defer pool.Set(nil)

	stalled := stall.WithDependency(t.Context(), func(ctx context.Context) { <-ctx.Done() })
	pod := pool.Pick(Preference{}, nil)

	req, err := http.NewRequestWithContext(stalled, http.MethodGet, server.URL, nil)
	if err != nil {
		t.Fatal(err)
	}

	resp, err := pod.RoundTrip(stalled, req, false, nil)
	if err != nil {
		t.Fatalf("error = %v, want a response; ejected: %t", err, pod.isEjected())
	}

	resp.Body.Close()
}
