package tunnel

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/yamux"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// NotConnectedError means that a node has no connection to this server.
type NotConnectedError struct{ Node string }

func (e *NotConnectedError) Error() string {
	return fmt.Sprintf("node %s is not connected to this server", e.Node)
}

// Hub holds the connections of all nodes to a server.
type Hub struct {
	log     hclog.Logger
	changed wait.Signal

	mu     sync.Mutex
	nodes  map[string]*link
	closed bool
}

type link struct {
	conn   net.Conn
	mux    *yamux.Session
	client *http.Client
	since  time.Time
}

// NewHub returns a Hub without connections.
func NewHub(log hclog.Logger) *Hub {
	if log == nil {
		log = hclog.NewNullLogger()
	}

	return &Hub{log: log, changed: wait.NewSignal(), nodes: map[string]*link{}}
}

// ServeUpgrade turns a request into the connection of node, and returns when that has
// ended. The caller must have authenticated the node.
func (h *Hub) ServeUpgrade(w http.ResponseWriter, r *http.Request, node string) {
	conn, err := Accept(w, r, Protocol)
	if err != nil {
		http.Error(w, err.Error(), http.StatusUpgradeRequired)
		return
	}

	detectPeerFailure(conn)

	mux, err := yamux.Client(&wholeFrameConn{Conn: conn}, muxConfig(h.log))
	if err != nil { // only for an invalid configuration
		conn.Close()
		h.log.Error("cannot open tunnel", "node", node, "error", err)

		return
	}
	defer mux.Close()

	// TLS checks a certificate only in the handshake, so the connection would otherwise outlive it.
	if r.TLS != nil && len(r.TLS.PeerCertificates) > 0 {
		end := time.AfterFunc(time.Until(r.TLS.PeerCertificates[0].NotAfter), func() { mux.Close() })
		defer end.Stop()
	}

	// net/http does not cancel the context of a hijacked connection. The caller cancels it
	// to disconnect the node.
	defer context.AfterFunc(r.Context(), func() { mux.Close() })()

	go func() {
		if sendHeartbeats(mux.Ping, func() bool { return hasUnansweredProbe(conn) }, mux.CloseChan()) {
			h.log.Debug("node does not respond to heartbeats", "node", node)
			mux.Close()
		}
	}()

	l := &link{
		conn:  conn,
		mux:   mux,
		since: time.Now(),
		client: &http.Client{Transport: &http.Transport{
			DialContext:            func(context.Context, string, string) (net.Conn, error) { return mux.Open() },
			DisableKeepAlives:      true, // streams are cheap, so each request gets its own
			DisableCompression:     true,
			ResponseHeaderTimeout:  0,         // no limit: the caller's context decides
			MaxResponseHeaderBytes: 256 << 10, // a node may pass on the header of a pod
		}},
	}
	if !h.add(node, l) {
		return
	}

	h.log.Info("node connected", "node", node, "address", r.RemoteAddr)

	go watchSilence(conn, h.changed.Notify, mux.CloseChan())

	// Nodes open no streams, but Accept returns when the connection ends.
	for {
		s, err := mux.Accept()
		if err != nil {
			break
		}

		s.Close()
	}

	if h.remove(node, l) {
		h.log.Info("node disconnected", "node", node)
	}
}

// sendHeartbeats sends a heartbeat regularly. It returns true if the peer does not respond,
// and false when the connection has ended. If this server was late itself, because it is overloaded
// or its machine was suspended, the response may have arrived without being read. In that
// case it sends the next one at once; otherwise the server would lose all nodes at once.
//
// A heartbeat is postponed while a TCP keepalive probe is unanswered. Sending data would restart the TCP user timeout,
// so the kernel would take longer to detect a dead machine.
func sendHeartbeats(ping func() (time.Duration, error), isProbing func() bool, ended <-chan struct{}) bool {
	const (
		late    = time.Second
		recheck = 100 * time.Millisecond
	)

	for delay := heartbeatInterval; ; {
		select {
		case <-ended:
			return false
		case <-time.After(delay):
		}

		if isProbing() {
			delay = recheck
			continue
		}

		began := time.Now()
		_, err := ping()
		switch {
		case err == nil:
			delay = heartbeatInterval
		case errors.Is(err, yamux.ErrSessionShutdown):
			return false
		case time.Since(began) < heartbeatTimeout+late:
			// The ping has failed on time, so this server was not stalled and the peer is at fault.
			return true
		default:
			delay = 0
		}
	}
}

// watchSilence calls onChange when the other machine falls silent or answers again, until the connection has ended. So
// a failover need not wait for the kernel to give up the connection.
func watchSilence(conn net.Conn, onChange func(), ended <-chan struct{}) {
	wasSilent := false

	for {
		isSilent, recheck := checkSilence(conn)
		if recheck == 0 {
			return
		}

		if isSilent != wasSilent {
			wasSilent = isSilent

			onChange()
		}

		select {
		case <-ended:
			return
		case <-time.After(recheck):
		}
	}
}

// add makes l the connection of node, and closes the previous one. It returns false if the hub is closed.
func (h *Hub) add(node string, l *link) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.closed {
		return false
	}

	if old := h.nodes[node]; old != nil {
		go old.mux.Close() // may wait for the peer
	}

	h.nodes[node] = l
	h.changed.Notify()

	return true
}

// remove removes l and returns true, unless a newer connection has replaced it.
func (h *Hub) remove(node string, l *link) bool {
	h.mu.Lock()
	defer h.mu.Unlock()

	if h.nodes[node] != l {
		return false
	}

	delete(h.nodes, node)
	h.changed.Notify()

	return true
}

func (h *Hub) findLink(node string) (*link, error) {
	h.mu.Lock()
	defer h.mu.Unlock()

	if l := h.nodes[node]; l != nil {
		return l, nil
	}

	return nil, &NotConnectedError{Node: node}
}

// Client returns a client that sends all requests to node, whatever the host in the URL is.
// Its Transport supports upgrades through a reverse proxy.
func (h *Hub) Client(node string) (*http.Client, error) {
	l, err := h.findLink(node)
	if err != nil {
		return nil, err
	}

	return l.client, nil
}

// Open returns a stream to node's HTTP handler, for callers that do an Upgrade on it.
func (h *Hub) Open(_ context.Context, node string) (net.Conn, error) {
	l, err := h.findLink(node)
	if err != nil {
		return nil, err
	}

	return l.mux.Open() // does not wait for the peer; the first read does
}

// Connected returns the connected nodes with the start of their connections.
func (h *Hub) Connected() map[string]time.Time {
	h.mu.Lock()
	defer h.mu.Unlock()

	out := make(map[string]time.Time, len(h.nodes))
	for n, l := range h.nodes {
		out[n] = l.since
	}

	return out
}

// ListAnswering is Connected without the nodes whose machines have stopped answering. Their connections end up to three
// seconds apart. A server that has lost its own network must not take the first for the failure of one node.
func (h *Hub) ListAnswering() map[string]time.Time {
	h.mu.Lock()
	links := maps.Clone(h.nodes)
	h.mu.Unlock()

	out := make(map[string]time.Time, len(links))
	for node, l := range links {
		if isSilent, _ := checkSilence(l.conn); !isSilent {
			out[node] = l.since
		}
	}

	return out
}

// ListNodes returns the names of the connected nodes, in no order.
func (h *Hub) ListNodes() []string {
	h.mu.Lock()
	defer h.mu.Unlock()

	return slices.AppendSeq(make([]string, 0, len(h.nodes)), maps.Keys(h.nodes))
}

// Changes returns a channel that receives a signal after a node has connected, disconnected,
// fallen silent or answered again. Signals are merged. It supports one reader.
func (h *Hub) Changes() <-chan struct{} { return h.changed }

// Close closes all connections and rejects new ones.
func (h *Hub) Close() {
	h.mu.Lock()
	defer h.mu.Unlock()

	h.closed = true
	for _, l := range h.nodes {
		go l.mux.Close()
	}
}
