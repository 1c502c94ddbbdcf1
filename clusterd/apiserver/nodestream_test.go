package apiserver

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// watchAsNode starts the stream of node w1 at the current revision. Each value of the result describes one batch.
func watchAsNode(t *testing.T, s *Server) <-chan string {
	node := client.InProcess(s.InProcess(state.Identity{Role: state.RoleNode, Name: "w1"}))
	query := url.Values{"watch": {"true"}, "from": {fmt.Sprint(must(s.cache.Latest(t.Context()))(t).Revision)}}
	batches := make(chan string, 100)

	resp, err := node.Do(t.Context(), client.Request{Method: "GET", Path: "/v1/nodes/w1/objects", Query: query})
	if err != nil {
		t.Fatal(err)
	}

	go func() {
		defer resp.Body.Close()

		var topics []string

		for lines := json.NewDecoder(resp.Body); ; {
			var event struct{ Topic string }

			switch {
			case lines.Decode(&event) != nil:
				return
			case event.Topic != "":
				topics = append(topics, event.Topic)
			case topics != nil:
				batches <- strings.Join(topics, " ")

				topics = nil
			}
		}
	}()

	return batches
}

func TestOnlyLargeClustersWaitForBatches(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		pod := makePod(t, c, "web-1", "10m", "16Mi")
		batches := watchAsNode(t, s)

		expect := func(want string, after time.Duration) {
			t.Helper()

			began := time.Now()
			if got := <-batches; got != want || time.Since(began) < after || time.Since(began) > 2*after {
				t.Errorf(
					"got the batch %q after %s, want %q after %s to %s",
					got,
					time.Since(began),
					want,
					after,
					2*after,
				)
			}

			synctest.Wait()
		}

		putSlice(t, c, api.EndpointsSpec{App: "a"})
		expect("endpoints", 0)

		for range 39 {
			batches = watchAsNode(t, s)
		}

		synctest.Wait()
		putSlice(t, c, api.EndpointsSpec{App: "b"})
		must(client.Of(c, api.Services).Create(t.Context(), newService("web", 0)))(t)
		putSlice(t, c, api.EndpointsSpec{App: "c"})
		expect("services endpoints", 20*time.Millisecond)

		putSlice(t, c, api.EndpointsSpec{App: "d"})
		wantResponse(t, s, system, "POST", "/v1/batch", fmt.Sprintf(
			`{"writes":[{"bind":{"namespace":"default","pod":"web-1","uid":%q,"node":"w1"}}]}`, pod.Meta.UID), 200, "")
		expect("endpoints pods", 0)
	})
}

// fakeProxy is the stream of acknowledgements of a node.
type fakeProxy struct {
	t         *testing.T
	conn      net.Conn
	server    chan net.Conn // its other end, until the server has connected
	questions chan string
}

// connectProxy opens the stream of acknowledgements of a node.
func connectProxy(t *testing.T, s *Server, node string) *fakeProxy {
	agent, server := net.Pipe()
	p := &fakeProxy{t: t, conn: agent, server: make(chan net.Conn, 1), questions: make(chan string, 100)}

	p.server <- server

	close(p.server)

	tunnels := s.nodes.Tunnels.(*fakeTunnels)
	tunnels.mu.Lock()
	tunnels.nodes[node] = &http.Client{Transport: p}
	tunnels.mu.Unlock()

	go s.nodes.FollowProxy(t.Context(), node)
	go func() {
		for lines := bufio.NewScanner(agent); lines.Scan(); {
			p.questions <- lines.Text()
		}
	}()

	return p
}

func (p *fakeProxy) RoundTrip(*http.Request) (*http.Response, error) {
	if conn := <-p.server; conn != nil {
		return &http.Response{StatusCode: http.StatusSwitchingProtocols, Body: conn}, nil
	}

	return nil, errors.New("not connected")
}

// report sends a report with a field of a newer version, and returns when the server has it.
func (p *fakeProxy) report(revision int64, pending ...string) {
	err := json.NewEncoder(p.conn).Encode(map[string]any{"revision": revision, "pending": pending, "later": true})
	if err != nil {
		p.t.Error(err)
	}

	synctest.Wait()
}
