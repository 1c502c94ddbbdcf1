package client

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/hostport"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/sshdial"
)

// servers holds the addresses of a cluster and the server in use. Copies of a Client share
// it, so they fail over together.
type servers struct {
	// resolve returns ip:port for each address of host:port. nil leaves names to the dialer.
	resolve func(ctx context.Context, address string) ([]string, error)

	mu      sync.Mutex
	bases   []string // URLs of the servers, as they were configured
	current int      // index in bases
	// resolved has the addresses of the current base that have not failed. The first one is in use.
	resolved []string
	version  string // of the server that has answered last
}

// setVersion records the version in a response. An empty one is ignored.
func (s *servers) setVersion(version string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.version = cmp.Or(version, s.version)
}

func (s *servers) getVersion() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.version
}

// target is the machine to which an attempt goes.
type target struct {
	base    string // URL of the server, as it was configured
	address string // ip:port; empty if the host of base was not resolved
}

// ParseAddress reads the address of a server: https://host:port, or one of package sshdial.
func ParseAddress(address string) (*url.URL, error) {
	text := strings.TrimRight(strings.TrimSpace(address), "/")
	if sshdial.IsAddress(text) {
		if _, err := sshdial.Parse(text); err != nil {
			return nil, err
		}

		return url.Parse(text)
	}

	u, err := url.Parse(text)
	if err != nil || u.Scheme != "https" || u.Host == "" {
		return nil, fmt.Errorf("address %q is not a URL of the form https://host:port or ssh://user@host", address)
	}

	return u, nil
}

// getURL returns the start of the URLs of requests. Each server behind ssh gets a host name of its own, by which
// http.Transport keeps their connections apart.
func (t target) getURL() string {
	if !sshdial.IsAddress(t.base) {
		return t.base
	}

	address, _ := sshdial.Parse(t.base) // SetAddresses has checked it

	return "https://" + address.ID()
}

// SetAddresses changes the servers from the next call on. The client
// stays with its current server if that is in the list.
func (c *Client) SetAddresses(addresses []string) error {
	var bases []string
	for _, a := range addresses {
		u, err := ParseAddress(a)
		if err != nil {
			return err
		}

		if !slices.Contains(bases, u.String()) {
			bases = append(bases, u.String())
		}
	}

	if len(bases) == 0 {
		return errors.New("no server address: set address, or CLUSTERD_ADDR")
	}

	s := c.servers
	s.mu.Lock()
	defer s.mu.Unlock()

	at := -1
	if len(s.bases) > 0 {
		at = slices.Index(bases, s.bases[s.current])
	}

	if at < 0 {
		s.resolved = nil
	}

	s.bases = bases
	s.current = max(at, 0)

	return nil
}

// Address returns the address of the server in use.
func (c *Client) Address() string { return c.servers.getCurrent().base }

// URL returns the start of the URL of a request for a connection of DialServer.
func (c *Client) URL() string { return c.servers.getCurrent().getURL() }

// getCurrent returns the machine in use.
func (s *servers) getCurrent() target {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.getCurrentLocked()
}

func (s *servers) getCurrentLocked() target {
	at := target{base: s.bases[s.current]}
	if len(s.resolved) > 0 {
		at.address = s.resolved[0]
	}

	return at
}

// pick returns the machine for the next attempt. It resolves a name each time the client switches to it,
// so a client that works does not depend on DNS, and one that fails follows changed records.
func (s *servers) pick(ctx context.Context) (target, error) {
	at := s.getCurrent()
	if at.address != "" || s.resolve == nil || sshdial.IsAddress(at.base) { // only ssh knows its aliases
		return at, nil
	}

	resolved, err := s.resolve(ctx, getHostPort(at.base))
	if err != nil {
		return at, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	// Another call may have resolved the name or failed over during the lookup. Its state must not be overwritten.
	if s.getCurrentLocked() == at {
		s.resolved = resolved
	}

	return target{base: at.base, address: resolved[0]}, nil
}

// failOver switches to the next address of the same name, or else to the next server. It does
// nothing if another call has already switched.
func (s *servers) failOver(failed target) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.getCurrentLocked() != failed {
		return
	}

	if len(s.resolved) > 1 {
		s.resolved = s.resolved[1:]
		return
	}

	s.resolved = nil
	s.current = (s.current + 1) % len(s.bases)
}

// watchBody reports when the connection of a watch breaks, so that the next attempt goes to another server. Otherwise a
// node would wait for a second timeout at a frozen server. Its endpoints would then be out of date for longer than a
// stopping pod waits for nodes to stop sending it traffic.
type watchBody struct {
	io.ReadCloser

	broken func()
}

func (b watchBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if err != nil && !errors.Is(err, io.EOF) { // a server that ends a watch cleanly is not frozen
		b.broken()
	}

	return n, err
}

// hasOthers reports whether a server, or an address of the current one, is not among tried.
func (s *servers) hasOthers(tried []target) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, address := range s.resolved {
		if !slices.Contains(tried, target{base: s.bases[s.current], address: address}) {
			return true
		}
	}

	for _, base := range s.bases {
		if !slices.ContainsFunc(tried, func(t target) bool { return t.base == base }) {
			return true
		}
	}

	return false
}

// getHostPort returns host:port of a server's URL.
func getHostPort(base string) string {
	u, _ := url.Parse(base) // SetAddresses has checked it
	return hostport.WithPort(u.Host, "443")
}
