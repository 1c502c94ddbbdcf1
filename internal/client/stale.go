package client

import (
	"cmp"
	"context"
	"encoding/json"
	"net/http"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// WithStaleReads returns a copy of c whose reads get the last known state of a server if none has a
// majority. Such reads can go back in time, so they are only for people to look at. Writes and watches
// are not affected.
//
// report is called for each read that a server has answered, with nil if the answer is current.
func (c *Client) WithStaleReads(report func(*api.Stale)) *Client {
	httpClient := *c.http
	httpClient.Transport = &staleTransport{next: c.http.Transport, servers: c.servers, report: report}

	lenient := *c
	lenient.http = &httpClient

	return &lenient
}

// staleTransport allows stale responses to the reads that it sends.
type staleTransport struct {
	next     http.RoundTripper
	servers  *servers
	report   func(*api.Stale)
	searched atomic.Pointer[time.Time] // when no other server had a current answer
}

// searchInterval is how long stale responses are accepted before the other servers are asked again.
// Those that are off take seconds each.
const searchInterval = 30 * time.Second

// RoundTrip implements http.RoundTripper.
func (t *staleTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if req.Method != http.MethodGet {
		return t.next.RoundTrip(req)
	}

	req = req.Clone(req.Context())
	req.Header.Set(api.HeaderAllowStale, "true")

	// A server error has no state in it. Reporting it would pass it off as a current answer.
	resp, err := t.next.RoundTrip(req)
	if err != nil || resp.StatusCode >= http.StatusInternalServerError {
		return resp, err
	}

	if parseStale(resp) != nil {
		if current := t.askOthers(req); current != nil {
			_ = resp.Body.Close() // it is not read
			resp = current
		}
	}

	t.report(parseStale(resp))

	return resp, nil
}

// askOthers returns the first current response of another server, or nil. The server of req may be cut
// off from a majority that works. The client then stays with the other server.
func (t *staleTransport) askOthers(req *http.Request) *http.Response {
	if last := t.searched.Load(); last != nil && time.Since(*last) < searchInterval {
		return nil
	}

	for _, at := range t.servers.listOthers() {
		// The URL may have only an IP address, so the dialer takes the server's own URL from the context.
		other := req.Clone(context.WithValue(req.Context(), baseKey{}, at.base))
		other.Host = getHostPort(at.getURL())
		other.URL.Host = cmp.Or(at.address, other.Host)

		resp, err := t.next.RoundTrip(other)
		if err != nil {
			continue
		}

		// That an object does not exist is current state, too. Other errors must not replace a usable stale response.
		isAnswer := resp.StatusCode == http.StatusOK || resp.StatusCode == http.StatusNotFound
		if isAnswer && parseStale(resp) == nil {
			t.servers.use(at)
			return resp
		}

		_ = resp.Body.Close() // it is not read
	}

	t.searched.Store(new(time.Now()))

	return nil
}

// CloseIdleConnections lets Client.Close reach the connections.
func (t *staleTransport) CloseIdleConnections() {
	(&http.Client{Transport: t.next}).CloseIdleConnections()
}

// parseStale returns how stale a response is, or nil if it is current.
func parseStale(resp *http.Response) *api.Stale {
	header := resp.Header.Get(api.HeaderStale)
	if header == "" {
		return nil
	}

	stale := &api.Stale{}
	_ = json.Unmarshal([]byte(header), stale) // the response is stale even without the details

	return stale
}

// listOthers returns the servers besides the one in use, and the remaining addresses of its name.
func (s *servers) listOthers() (others []target) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for i, base := range s.bases {
		if i != s.current {
			others = append(others, target{base: base})
			continue
		}

		// The first resolved address is the one in use.
		for _, address := range s.resolved[min(1, len(s.resolved)):] {
			others = append(others, target{base: base, address: address})
		}
	}

	return others
}

// use switches to a machine, unless it is no longer a server of the cluster.
func (s *servers) use(at target) {
	s.mu.Lock()
	defer s.mu.Unlock()

	i := slices.Index(s.bases, at.base)
	if i < 0 {
		return
	}

	s.current = i
	s.resolved = nil

	if at.address != "" {
		s.resolved = []string{at.address}
	}
}
