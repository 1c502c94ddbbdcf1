package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// testCluster starts servers with the certificates of one CA, which contain no address.
type testCluster struct {
	t  *testing.T
	ca *pki.CA
}

func newTestCluster(t *testing.T) testCluster {
	ca, err := pki.NewCA("test")
	if err != nil {
		t.Fatal(err)
	}

	return testCluster{t: t, ca: ca}
}

// serve returns ip:port of a new server.
func (c testCluster) serve(handler http.HandlerFunc) string {
	id, err := c.ca.NewIdentity(pki.ID{Role: pki.Server, Name: "s1"})
	if err != nil {
		c.t.Fatal(err)
	}

	s := httptest.NewUnstartedServer(handler)
	s.TLS = id.ServerTLS()
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.EnableHTTP2 = true
	s.StartTLS()
	c.t.Cleanup(s.Close)

	return s.Listener.Addr().String()
}

// newClient returns the client of a user. records has the addresses of names.
func (c testCluster) newClient(records map[string][]string, hosts ...string) *Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(c.ca.PEM())

	cfg := Config{Token: "ct_a_b", TLS: &tls.Config{RootCAs: roots}}
	for _, host := range hosts {
		cfg.Addresses = append(cfg.Addresses, "https://"+host)
	}

	cl, err := New(cfg)
	if err != nil {
		c.t.Fatal(err)
	}

	cl.servers.resolve = func(_ context.Context, address string) ([]string, error) {
		if strings.HasPrefix(address, "127.") {
			return []string{address}, nil
		}

		if records[address] == nil {
			return nil, &net.DNSError{Err: "no such host", Name: address}
		}

		return records[address], nil
	}

	c.t.Cleanup(cl.Close)

	return cl
}

func answerStatus(status int) http.HandlerFunc {
	return func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
}

func TestCallGoesOnAfterAnyFailure(t *testing.T) {
	cluster := newTestCluster(t)
	good := cluster.serve(answerStatus(http.StatusOK))
	unready := cluster.serve(answerStatus(http.StatusServiceUnavailable))
	proxy := cluster.serve(answerStatus(http.StatusBadGateway))
	foreign := newTestCluster(t).serve(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("another cluster got a request with the credentials %q", r.Header.Get("Authorization"))
	})

	var down []string
	for range maxAttempts {
		down = append(down, testkit.FreeAddress(t))
	}

	records := map[string][]string{"api.test:443": {foreign, down[0], unready, good}}

	for name, test := range map[string]struct {
		hosts []string
		want  api.Code
	}{
		"a server of another cluster":   {hosts: []string{foreign, good}},
		"a proxy without its server":    {hosts: []string{proxy, good}},
		"a name without a record":       {hosts: []string{"gone.test", good}},
		"a name with several addresses": {hosts: []string{"api.test"}},
		"more servers than attempts":    {hosts: append(down, good)},
		"only another cluster":          {hosts: []string{foreign}, want: api.Denied},
		"the right servers may recover": {hosts: []string{foreign, down[0]}, want: api.Unready},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()

			// On a busy machine, a handshake can time out. A new client starts with the first host again.
			testkit.EventuallyNoError(t, "the call has its result", func() error {
				cl := cluster.newClient(records, test.hosts...)

				err := cl.Call(t.Context(), http.MethodPut, "/v1/x", nil, nil, nil)
				if api.CodeOf(err) != test.want {
					return fmt.Errorf("got %v, want code %d", err, test.want)
				}

				return nil
			})
		})
	}
}

func TestUploadGoesOnIfNothingWasSent(t *testing.T) {
	cluster := newTestCluster(t)
	echo := cluster.serve(func(w http.ResponseWriter, r *http.Request) { _, _ = io.Copy(w, r.Body) })
	cl := cluster.newClient(nil, testkit.FreeAddress(t), echo)

	resp, err := cl.Do(t.Context(), Request{Method: http.MethodPost, Path: "/v1/x", Stream: strings.NewReader("tar")})
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()

	if got, err := io.ReadAll(resp.Body); string(got) != "tar" {
		t.Errorf("the server got %q (%v), want tar", got, err)
	}
}

func TestNameIsResolvedAgainAfterFailure(t *testing.T) {
	cluster := newTestCluster(t)
	records := map[string][]string{"api.test:443": {testkit.FreeAddress(t)}}
	cl := cluster.newClient(records, "api.test")

	if err := cl.Call(t.Context(), http.MethodGet, "/v1/x", nil, nil, nil); !api.Is(err, api.Unready) {
		t.Fatalf("at the previous address: got %v, want a transient error", err)
	}

	records["api.test:443"] = []string{cluster.serve(answerStatus(http.StatusOK))}

	if err := cl.Call(t.Context(), http.MethodGet, "/v1/x", nil, nil, nil); err != nil {
		t.Fatalf("at the new address: %v", err)
	}

	clear(records)

	conn, err := cl.DialServer(t.Context())
	if err != nil {
		t.Fatalf("a stream while DNS is down: %v", err)
	}
	defer conn.Close()
}

func TestShortDeadlinesGetPastSilentAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cl, err := New(Config{
			Addresses: []string{"https://old", "https://new"},
			Dial: func(context.Context, string, string) (net.Conn, error) {
				<-t.Context().Done()
				return nil, t.Context().Err()
			},
		})
		if err != nil {
			t.Fatal(err)
		}
		defer cl.Close()

		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()

		if err := cl.Call(ctx, http.MethodGet, "/v1/x", nil, nil, nil); err == nil || cl.Address() != "https://new" {
			t.Errorf("got %v and the server %s, want an error and the next server", err, cl.Address())
		}
	})
}

func TestBrokenWatchContinuesAtAnotherServer(t *testing.T) {
	for name, isBroken := range map[string]bool{"broken": true, "ended": false} {
		t.Run(name, func(t *testing.T) {
			cluster := newTestCluster(t)
			first := cluster.serve(func(w http.ResponseWriter, _ *http.Request) {
				_ = http.NewResponseController(w).Flush()

				if isBroken {
					panic(http.ErrAbortHandler)
				}
			})
			c := cluster.newClient(nil, first, cluster.serve(http.NotFound))

			defer c.Close()

			for _, err := range Watch(t.Context(), Of(c, api.Pods), "", nil, 1) {
				if hasSwitched := c.Address() != "https://"+first; hasSwitched != isBroken {
					t.Errorf("got the server %s after %q, want another than %s: %t", c.Address(), err, first, isBroken)
				}
			}
		})
	}
}
