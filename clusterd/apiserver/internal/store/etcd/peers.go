package etcd

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// peerServer serves the peer port in place of etcd, whose own server cannot be extended.
type peerServer struct {
	name     string
	address  string
	listener net.Listener
	server   http.Server
	done     chan struct{} // nil until it serves
}

// whoPath is where a member answers with its peerInfo.
const whoPath = "/clusterd/who"

// peerInfo is what a member says about itself.
type peerInfo struct {
	ID      types.ID            `json:"id"`
	Name    string              `json:"name"`
	Address string              `json:"address"`
	Members map[types.ID]string `json:"members"` // addresses of all members, as far as it knows
}

// listenForPeers opens the peer port. It fails if a copy of this member's data directory runs elsewhere or has taken
// its place, because both would share one vote. Callers must close the result.
func (c Config) listenForPeers(ctx context.Context) (*peerServer, error) {
	// The check asks the other members at their peer ports. It comes before this port opens, so that members that start
	// together do not wait for each other's answers.
	if err := c.checkForCopies(ctx); err != nil {
		return nil, err
	}

	socket, err := net.Listen("tcp", cmp.Or(c.PeerListen, c.getAddress()))
	if err != nil {
		return nil, err
	}

	limited := limit.Listen(socket, limit.NewRefusals(c.logger(), "peers"))

	listener, err := transport.NewTLSListener(timeoutListener{limited}, new(c.peerTLS()))
	if err != nil {
		_ = limited.Close() // err is the cause
		return nil, err
	}

	return &peerServer{name: c.Name, address: c.getAddress(), listener: trustingListener{listener}}, nil
}

// trustingListener lifts the limits for anonymous clients from each connection. It wraps etcd's TLS listener, which
// returns a connection only after it has verified the certificate of the peer.
type trustingListener struct{ net.Listener }

func (l trustingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if limited, ok := limit.Unwrap[*limit.Conn](conn); ok {
		limited.Trust(limit.User{})
	}

	return conn, err
}

// timeoutListener gives each read and write the timeout with which Raft's streams detect a lost peer. etcd offers
// that only for a socket that it opens itself.
type timeoutListener struct{ net.Listener }

func (l timeoutListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}

	return timeoutConn{conn}, nil
}

type timeoutConn struct{ net.Conn }

// NetConn is for limit.Unwrap.
func (c timeoutConn) NetConn() net.Conn { return c.Conn }

func (c timeoutConn) Read(p []byte) (int, error) {
	_ = c.SetReadDeadline(time.Now().Add(rafthttp.ConnReadTimeout)) // it fails only if Read does
	return c.Conn.Read(p)
}

func (c timeoutConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(rafthttp.ConnWriteTimeout))
	return c.Conn.Write(p)
}

// peerReadTimeout is etcd's limit for a request of a peer.
const peerReadTimeout = 5 * time.Minute

// serve starts to pass requests to the member.
func (p *peerServer) serve(member *etcdserver.EtcdServer) {
	etcd := etcdhttp.NewPeerHandler(member.Logger(), member)

	mux := http.NewServeMux()
	mux.Handle("/", etcd)

	// Peers post Raft messages to these two paths, and take a 403 from them for their own removal.
	mux.HandleFunc(rafthttp.RaftPrefix, guardSender(member, etcd))
	mux.HandleFunc(rafthttp.RaftSnapshotPrefix, guardSender(member, etcd))

	mux.HandleFunc(whoPath, func(w http.ResponseWriter, _ *http.Request) {
		info := peerInfo{ID: member.MemberID(), Name: p.name, Address: p.address, Members: map[types.ID]string{}}
		for _, m := range member.Cluster().Members() {
			info.Members[m.ID] = getPeerAddress(m.PeerURLs)
		}

		_ = json.NewEncoder(w).Encode(info) // the peer asks again
	})

	p.server.Handler = mux
	p.server.ReadTimeout = peerReadTimeout
	p.server.ErrorLog = log.New(io.Discard, "", 0) // errors of clients
	p.done = make(chan struct{})

	go func() {
		defer close(p.done)

		_ = p.server.Serve(p.listener) // it ends with close
	}()
}

// close closes the port and its connections.
func (p *peerServer) close() {
	_ = p.server.Close() // it only reports errors of the listener

	if p.done == nil {
		_ = p.listener.Close() // nothing has used it
		return
	}

	<-p.done
}

// guardSender protects a member that sends a message to the wrong one, because they have swapped
// addresses. etcd answers that with 403, as it does for a removed sender, which then stops for good.
func guardSender(member *etcdserver.EtcdServer, next http.Handler) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		next.ServeHTTP(guardedWriter{w, func() bool {
			sender, err := types.IDFromString(r.Header.Get("X-Server-From"))
			return err == nil && member.IsIDRemoved(uint64(sender))
		}}, r)
	}
}

// guardedWriter sends the status 403 only to a member that was removed.
type guardedWriter struct {
	http.ResponseWriter

	isRemoved func() bool
}

func (w guardedWriter) WriteHeader(status int) {
	if status == http.StatusForbidden && !w.isRemoved() {
		status = http.StatusMisdirectedRequest
	}

	w.ResponseWriter.WriteHeader(status)
}

// Flush implements http.Flusher, which etcd requires.
func (w guardedWriter) Flush() {
	_ = http.NewResponseController(w.ResponseWriter).Flush() // the peer is gone
}

// newPeerClient returns a client for the peer ports of other members. Callers must close its idle connections.
func (c Config) newPeerClient() (*http.Client, error) {
	peers, err := transport.NewTransport(c.peerTLS(), askTimeout)
	if err != nil {
		return nil, err
	}

	return &http.Client{Transport: peers, Timeout: askTimeout}, nil
}

// askPeer decodes the JSON at a path of the member at address into out.
func askPeer(ctx context.Context, client *http.Client, address, path string, out any) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, peerURL(address)+path, nil)
	if err != nil {
		return err
	}

	resp, err := client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", req.URL, resp.Status)
	}

	if err := json.NewDecoder(io.LimitReader(resp.Body, 1<<20)).Decode(out); err != nil {
		return fmt.Errorf("%s: %w", req.URL, err)
	}

	return nil
}
