//go:build linux

package upstream

import (
	"context"
	"errors"
	"net/http"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/stall"
)

const (
	// idleTimeout is shorter than the keep-alive timeout of common servers (gunicorn has 2 s).
	// A POST is lost if the pod closes the connection while the request is on its way.
	idleTimeout    = time.Second
	maxIdle        = 512
	maxHeaderBytes = 128 << 10
)

// ErrConnect means that no byte of a request was processed.
var ErrConnect = errors.New("connect to pod")

// errHandshake accompanies ErrConnect if the pod has accepted the connection, but TLS has failed.
var errHandshake = errors.New("TLS handshake")

// Pod sends requests to one port of a pod.
type Pod struct {
	Target
	// ID names the pod in cookies. It is the same on all edges, and reveals nothing.
	ID string

	pool      *Pool
	timeouts  Timeouts
	pending   atomic.Int64 // requests that wait for response headers
	answering atomic.Int64 // requests whose response has not ended, see BeginAnswer
	ejectedAt atomic.Pointer[time.Time]
	busy      atomic.Pointer[busyPeriod] // the time in which the pod has accepted no connection
	isRemoved atomic.Bool

	availability availability
	isExcluded   bool // from the pods that get requests; guarded by the mutex of the pool

	mu   sync.Mutex
	idle []*http1Conn // oldest first
	// doubts is how many idle connections the pod must still leave open before any is reused. Some servers close each
	// connection without saying so, which would lose a request: see reuse.go.
	doubts int
	expiry *time.Timer // nil if no idle connection is due to expire

	transports map[bool]*http.Transport // by whether they use HTTP/2
}

// RoundTrip sends a request with HTTP/1.1 or HTTP/2. Canceling ctx also ends the body of the
// response. The body of a response with status 101 is an io.ReadWriteCloser. Callers must
// end the upload of the request's body. informer may be nil.
func (p *Pod) RoundTrip(
	ctx context.Context, req *http.Request, isHTTP2 bool, informer Informer,
) (*http.Response, error) {
	// The pool has counted the request when it picked this pod.
	defer p.pending.Add(-1)

	for {
		resp, err := p.send(ctx, req, isHTTP2, informer)
		if !p.shouldKeepWaiting(ctx, err) {
			return resp, err
		}

		// The pod was too busy to accept a connection. The body may have been read nevertheless, if the attempt began
		// on another connection that ended with a GOAWAY.
		if req.GetBody != nil {
			req = new(*req)
			if req.Body, err = req.GetBody(); err != nil {
				return nil, err
			}
		}
	}
}

// send makes one attempt to send a request.
func (p *Pod) send(ctx context.Context, req *http.Request, isHTTP2 bool, informer Informer) (*http.Response, error) {
	p.availability.recordRequest()
	resp, err := p.Exchange(ctx, req, isHTTP2, informer)
	p.availability.recordResult(resp, err)

	// A client that has left, or an edge without file descriptors, is no evidence against the pod (decision 61).
	if err != nil && ctx.Err() == nil && isUnreachable(err) && !stall.IsExhausted(err) {
		p.eject()
	}

	return resp, err
}

// Exchange is RoundTrip without its bookkeeping. It needs no Pick, and its result changes nothing for other requests.
func (p *Pod) Exchange(
	ctx context.Context, req *http.Request, isHTTP2 bool, informer Informer,
) (*http.Response, error) {
	// The edge's own HTTP/1.1 client supports neither TLS nor a custom dialer, so such pools use http.Transport.
	if isHTTP2 || p.pool.needsTransport() {
		return p.roundTripTransport(ctx, req, isHTTP2, informer)
	}

	return p.roundTripHTTP1(ctx, req, informer)
}

// isUnreachable reports whether an error shows that a pod is down. Other errors must not eject it,
// because a client could cause them with a crafted request.
func isUnreachable(err error) bool {
	if errors.Is(err, ErrConnect) {
		return !errors.Is(err, ErrBusy)
	}

	return errors.Is(err, syscall.ETIMEDOUT) || errors.Is(err, syscall.EHOSTUNREACH)
}

// IsOutOfReach reports whether an error may be a fault of the network or of a node, not of the pod's program.
func IsOutOfReach(err error) bool {
	return isUnreachable(err) && !errors.Is(err, syscall.ECONNREFUSED) && !errors.Is(err, errHandshake)
}

// HasPending reports whether the pod has not begun to answer all requests that picked it.
func (p *Pod) HasPending() bool { return p.pending.Load() > 0 }

// BeginAnswer counts a request until EndAnswer. Call it before RoundTrip, so that the pod is never without either count.
func (p *Pod) BeginAnswer() { p.answering.Add(1) }

// EndAnswer is called when the pod may stop without harm to the request.
func (p *Pod) EndAnswer() { p.answering.Add(-1) }

// IsAnswering reports whether the pod has not ended all its responses.
func (p *Pod) IsAnswering() bool { return p.answering.Load() > 0 }

func (p *Pod) findNode() *node { return p.pool.Nodes.find(p.Node) }

// Skip ends a request that picked the pod, but is not sent.
func (p *Pod) Skip() { p.pending.Add(-1) }

// eject takes the pod out of load balancing for Timeouts.Ejection.
func (p *Pod) eject() {
	p.ejectedAt.Store(new(time.Now()))
	p.closeIdle()
}

func (p *Pod) isEjected() bool {
	at := p.ejectedAt.Load()
	return at != nil && time.Since(*at) < p.timeouts.Ejection
}
