package nodes

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// The service proxy of each node acknowledges the revision up to which it has programmed the endpoints. Stopping pods
// and applies wait for that, so that a rollout loses no request (decision 39).

// Each server keeps one stream in the tunnel of each node, see api.AppliedProtocol. The server sends a question, which
// is a revision, and the node sends reports until it has applied that revision. A server asks only while a request
// waits for the node, so a server without such requests pays nothing for a change.

// maxReportBytes is enough for the most pods in an api.AppliedReport.
const maxReportBytes = 128 << 10

// proxyReports has the last report of the proxy of each node. They are not in the store.
type proxyReports struct {
	mu      sync.Mutex
	byNode  map[string]*proxyReport
	wanted  int64            // the highest revision for which a request has waited
	overdue map[string]int64 // by node: a revision that it has not acknowledged within servedTimeout
	changed chan struct{}    // closed and replaced after each change
}

// proxyReport is the state of the stream to one node.
type proxyReport struct {
	api.AppliedReport

	asked int64       // the revision that the node was last asked for
	ask   wait.Signal // asked has changed
}

func newProxyReports() *proxyReports {
	return &proxyReports{
		byNode:  map[string]*proxyReport{},
		overdue: map[string]int64{},
		changed: make(chan struct{}),
	}
}

var errNoProxy = errors.New("the agent does not acknowledge endpoints")

// FollowProxy receives the acknowledgements of a node until ctx ends. It may be called before the tunnel is open.
func (m *Manager) FollowProxy(ctx context.Context, node string) {
	retry := wait.Backoff{Min: 2 * time.Millisecond, Max: 2 * time.Second}

	for {
		conn, err := m.dialProxy(ctx, node)
		if err == nil {
			err = m.applied.receive(ctx, node, conn)
			m.Log.Debug("acknowledgements of a node ended", "node", node, "error", err)
		}

		if errors.Is(err, errNoProxy) || retry.Sleep(ctx) != nil {
			return
		}
	}
}

// dialProxy opens the stream of acknowledgements.
func (m *Manager) dialProxy(ctx context.Context, node string) (io.ReadWriteCloser, error) {
	client, err := m.Tunnels.Client(node)
	if err != nil {
		return nil, err
	}

	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+node+"/v1/applied", nil)
	if err != nil {
		return nil, err
	}

	req.Header.Set("Connection", "Upgrade")
	req.Header.Set("Upgrade", api.AppliedProtocol)

	resp, err := client.Transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}

	conn, isUpgraded := resp.Body.(io.ReadWriteCloser)
	if !isUpgraded {
		return nil, errors.Join(errNoProxy, resp.Body.Close())
	}

	return conn, nil
}

// receive reads the reports of a node from conn, and writes the questions. It closes conn.
func (p *proxyReports) receive(ctx context.Context, node string, conn io.ReadWriteCloser) error {
	// A node sends its first revision unasked. asked: 1 counts as an open question, so none is sent before that report.
	state := &proxyReport{asked: 1, ask: wait.NewSignal()}

	p.change(func() { p.byNode[node] = state })

	defer p.change(func() {
		if p.byNode[node] == state { // otherwise it belongs to a newer tunnel
			delete(p.byNode, node)
		}
	})

	var questions sync.WaitGroup
	defer questions.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	context.AfterFunc(ctx, func() { _ = conn.Close() })
	questions.Go(func() {
		defer cancel()

		p.writeQuestions(ctx, state, conn)
	})

	lines := bufio.NewScanner(conn)
	lines.Buffer(make([]byte, 0, 128), maxReportBytes)

	for lines.Scan() {
		report, err := decodeReport(lines.Bytes())
		if err != nil {
			return err
		}

		p.change(func() {
			state.AppliedReport = report

			// wanted may have risen while the previous question was open, or before this stream began.
			state.askFor(p.wanted)
		})
	}

	return cmp.Or(lines.Err(), io.EOF)
}

// decodeReport decodes a line from a node, which is not trusted. It sorts the pending pods (those with unanswered
// requests at the node's edge) for the binary search in isPending.
func decodeReport(line []byte) (report api.AppliedReport, err error) {
	if wire.IsTooDeep(line) {
		return report, errors.New("the report is nested too deeply")
	}

	if err := wire.Unmarshal(line, &report); err != nil {
		return report, fmt.Errorf("decode a report: %w", err)
	}

	if count := len(report.Pending); count > api.MaxPendingPods {
		return report, fmt.Errorf("pending must have at most %d pods, got %d", api.MaxPendingPods, count)
	}

	slices.Sort(report.Pending)

	return report, nil
}

// writeQuestions sends each revision that the node is asked for, until that fails or ctx ends.
func (p *proxyReports) writeQuestions(ctx context.Context, state *proxyReport, to io.Writer) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-state.ask:
		}

		p.mu.Lock()
		revision := state.asked
		p.mu.Unlock()

		if _, err := fmt.Fprintln(to, revision); err != nil {
			return
		}
	}
}

// askFor asks the node for a revision that it has not reported. A node has at most one open question, so many
// requests that wait together cost no more than one.
func (r *proxyReport) askFor(revision int64) {
	// The previous question is answered once the reported revision has reached asked.
	if r.asked <= r.Revision && r.Revision < revision {
		r.asked = revision
		r.ask.Notify()
	}
}

// askAll asks the nodes that have not reported a revision to do so once they have applied it.
func (p *proxyReports) askAll(revision int64) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if revision <= p.wanted {
		return
	}

	p.wanted = revision
	for _, state := range p.byNode {
		state.askFor(revision)
	}
}

// change calls f with the lock held, and wakes the requests that wait.
func (p *proxyReports) change(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()

	f()
	close(p.changed)
	p.changed = make(chan struct{})
}

// get returns the last report of a node, which is zero if there is none, and a channel that the next change closes.
func (p *proxyReports) get(node string) (api.AppliedReport, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()

	return api.Deref(p.byNode[node]).AppliedReport, p.changed
}

// recheckInterval is how soon a request notices that it waits for a node which has disconnected or died.
const recheckInterval = 250 * time.Millisecond

// await waits until the reports of all nodes meet a condition, for at most recheckInterval. It looks at one node
// at a time: a look at all of them after each report would be quadratic.
func (p *proxyReports) await(ctx context.Context, nodes []string, isDone func(api.AppliedReport) bool) {
	ctx, cancel := context.WithTimeout(ctx, recheckInterval)
	defer cancel()

	for len(nodes) > 0 {
		report, changed := p.get(nodes[0])
		if isDone(report) {
			nodes = nodes[1:]
			continue
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return
		}
	}
}
