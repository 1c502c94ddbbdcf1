package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// memoryListener is a net.Listener for connections in memory.
type memoryListener struct {
	dialled chan net.Conn
	closed  context.Context
}

func (p memoryListener) dial(ctx context.Context, _, _ string) (net.Conn, error) {
	ours, theirs := net.Pipe()
	select {
	case p.dialled <- theirs:
		return ours, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (p memoryListener) Accept() (net.Conn, error) {
	select {
	case c := <-p.dialled:
		return c, nil
	case <-p.closed.Done():
		return nil, net.ErrClosed
	}
}

func (memoryListener) Close() error   { return nil }
func (memoryListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe", Net: "unix"} }

// TestFrequentRenewals uses certificates that are valid for one minute, on both sides of real TLS
// connections. During twenty renewals, a node sends a request every second and keeps a watch open. All
// requests must succeed. Watches must end soon after the certificate of their connection has expired,
// and continue without a gap.
func TestFrequentRenewals(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const renewals, lifetime = 20, time.Minute
		ca := useTestCA(t, s)
		ca.Lifetime = lifetime
		makeNode(t, c, "w1", "1", "1Gi")
		node := must(ca.NewIdentity(pki.ID{Role: pki.Node, Name: "w1"}))(t)
		server := must(ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"}))(t)

		ctx, cancel := context.WithCancel(t.Context())
		renewed := map[*pki.Identity]*atomic.Int32{node: {}, server: {}}
		done := make(chan error)
		for id, n := range renewed {
			go func() {
				done <- id.KeepRenewed(
					ctx,
					func(context.Context) error {
						n.Add(1)
						return ca.Reissue(id)
					},
					func(err error) { t.Error(err) },
				)
			}()
		}

		listener := memoryListener{make(chan net.Conn), ctx}
		srv := &http.Server{Handler: s, TLSConfig: server.ServerTLS()}
		go func() { done <- srv.ServeTLS(listener, "", "") }()
		transport := &http.Transport{
			DialContext:       listener.dial,
			TLSClientConfig:   node.ClientTLS(),
			ForceAttemptHTTP2: true,
		}
		hc := &http.Client{Transport: transport}
		// Like client.Client, get repeats a request on a new connection after a 503 response.
		get := func(path string) (*http.Response, error) {
			for range 3 {
				r, err := http.NewRequestWithContext(ctx, http.MethodGet, "https://s1/v1/nodes"+path, nil)
				if err != nil {
					return nil, err
				}

				resp, err := hc.Do(r)
				if err != nil || resp.StatusCode != http.StatusServiceUnavailable {
					return resp, err
				}

				resp.Body.Close()
			}

			return nil, fmt.Errorf("GET /v1/nodes%s: got only 503 responses", path)
		}

		watches := 0
		seen := []string{}
		from := must(client.Of(c, api.Nodes).Get(ctx, "", "w1"))(t).Meta.Revision // before the first write

		go func() {
			for ctx.Err() == nil {
				resp, err := get(fmt.Sprintf("?watch=true&from=%d", from))
				if err != nil {
					break
				}

				watches++
				ends := node.Leaf().NotAfter.Add(2 * reviewInterval)

				for d := json.NewDecoder(resp.Body); ; {
					var ev api.WatchEvent[*api.Node]
					if d.Decode(&ev) != nil {
						break
					}

					from = max(from, ev.Revision)
					if ev.Object != nil {
						seen = append(seen, ev.Object.Meta.Labels["n"])
					}
				}

				resp.Body.Close()

				if late := time.Since(ends); late > 0 && ctx.Err() == nil {
					t.Errorf("watch %d ended %s after the latest allowed time", watches, late)
				}
			}

			done <- nil
		}()

		for n := range int(renewals * lifetime / time.Second) {
			resp, err := get("")
			if err != nil {
				t.Fatal(err)
			}

			resp.Body.Close()

			if resp.StatusCode != http.StatusOK {
				t.Fatalf("request after %d s: got %s, want 200", n, resp.Status)
			}

			if n%10 == 0 {
				w1 := must(client.Of(c, api.Nodes).Get(ctx, "", "w1"))(t)
				w1.Meta.Labels = map[string]string{"n": fmt.Sprint(n / 10)}
				must(client.Of(c, api.Nodes).Put(ctx, w1))(t)
			}

			time.Sleep(time.Second)
		}

		synctest.Wait()

		for i, n := range seen {
			if n != fmt.Sprint(i) {
				t.Fatalf("the watch returned the changes %v, want all of them in order", seen[:i+1])
			}
		}

		if want := int(renewals * lifetime / (10 * time.Second)); len(seen) != want || watches < renewals {
			t.Errorf("%d watches returned %d of %d changes, want all changes and at least %d watches",
				watches, len(seen), want, renewals)
		}

		cancel()
		srv.Close()
		transport.CloseIdleConnections()

		for range 4 {
			if err := <-done; err != nil && err != http.ErrServerClosed {
				t.Error(err)
			}
		}

		for id, n := range renewed {
			if n.Load() < renewals {
				t.Errorf("the certificate of %s was renewed %d times, want at least %d", id.ID(), n.Load(), renewals)
			}
		}
	})
}
