package nodes

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// countingEdges are edges of which only "0" has traffic. It counts their requests.
type countingEdges struct {
	Tunnels

	busy, quiet atomic.Int64
}

func (e *countingEdges) Client(string) (*http.Client, error) { return &http.Client{Transport: e}, nil }

func (e *countingEdges) RoundTrip(r *http.Request) (*http.Response, error) {
	counter, body := &e.quiet, "{}"
	if r.Host == "0" {
		counter, body = &e.busy, `{"has_traffic":true}`
	}

	counter.Add(1)

	return &http.Response{StatusCode: http.StatusOK, Body: io.NopCloser(strings.NewReader(body))}, nil
}

func TestEdgesWithoutTrafficAreAskedRarely(t *testing.T) {
	const rounds = 40

	for count, want := range map[int][2]int64{
		10:   {9 * rounds, 9 * rounds},
		1000: {999 * 2, 999 * 4},
	} {
		synctest.Test(t, func(t *testing.T) {
			tunnels := &countingEdges{}
			m := New(Config{Tunnels: tunnels})

			var edges []*api.Node
			for i := range count {
				edges = append(edges, &api.Node{Meta: api.Meta{Name: fmt.Sprint(i)}})
			}

			for range rounds {
				m.sumResponses(t.Context(), edges, api.ResponsesQuery{})
				time.Sleep(time.Second)
			}

			busy, quiet := tunnels.busy.Load(), tunnels.quiet.Load()
			if busy != rounds || quiet < want[0] || quiet > want[1] {
				t.Errorf("%d edges: asked the busy one %d times and the others %d, want %d and %v",
					count, busy, quiet, rounds, want)
			}
		})
	}
}

func TestExamplesOfRequestsHaveOnlyTheStartOfTheirPath(t *testing.T) {
	web := api.Apps.Ref("shop", "web")

	for path, want := range map[string]string{"/": "/", "/cart/": "/cart/", "/reset/s3cret": "/reset/..."} {
		r := api.FailedRequest{Method: "GET", Path: path}
		sums := responseSums{byObject: map[api.Ref]map[string]*responseSum{web: {}}}
		sums.add(api.ResponsesAnswer{
			Items: []api.Responses{{Object: web, LastFailure: r, LastClientError: r, LastRetried: r}},
		})

		got := sums.export([]api.Ref{web}).Items[0]
		if got.LastFailure.Path != want || got.LastClientError.Path != want || got.LastRetried.Path != want {
			t.Errorf("%s: got %+v, want the path %s in each example", path, got, want)
		}
	}
}
