package nodes

import (
	"encoding/json"
	"net/http"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Pods stop without losing connections: the agent stops the pod's containers only after the proxies of all
// nodes send new connections to other pods. The proxies report which revision of the endpoints they use, and
// for which removed pods their edge still has requests. These reports are not in the store.

// maxReportBytes is enough for the most pods in an api.AppliedReport.
const maxReportBytes = 128 << 10

// proxyReports has the last report of the proxy of each node.
type proxyReports struct {
	mu      sync.Mutex
	byNode  map[string]api.AppliedReport
	overdue map[string]int64 // by node: a revision that it has not acknowledged within servedTimeout
	changed chan struct{}    // closed and replaced after each change
}

func newProxyReports() *proxyReports {
	return &proxyReports{
		byNode:  map[string]api.AppliedReport{},
		overdue: map[string]int64{},
		changed: make(chan struct{}),
	}
}

func (p *proxyReports) set(node string, report api.AppliedReport) {
	slices.Sort(report.Pending)

	p.mu.Lock()
	defer p.mu.Unlock()

	if last := p.byNode[node]; report.Revision == last.Revision && slices.Equal(report.Pending, last.Pending) {
		return
	}

	p.byNode[node] = report // the revision may be lower than before if the proxy has restarted
	close(p.changed)
	p.changed = make(chan struct{})
}

// AppliedRevision returns the revision of endpoints that the proxy of a node reported last.
func (m *Manager) AppliedRevision(node string) int64 {
	m.applied.mu.Lock()
	defer m.applied.mu.Unlock()

	return m.applied.byNode[node].Revision
}

// checkDrained returns what the nodes report about a pod that the endpoints lack since a revision.
func (p *proxyReports) checkDrained(
	nodes []string, uid string, revision int64,
) (answer api.DrainedAnswer, changed <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()

	for _, n := range nodes {
		report := p.byNode[n]
		if report.Revision < revision {
			answer.Waiting = append(answer.Waiting, n)
		}

		if _, isPending := slices.BinarySearch(report.Pending, uid); isPending {
			answer.Pending = append(answer.Pending, n)
		}
	}

	slices.Sort(answer.Waiting)
	slices.Sort(answer.Pending)
	answer.Drained = answer.Waiting == nil

	return answer, p.changed
}

// listUnreported returns the nodes whose agent has not reported to this server, or is not connected now. Their
// edges outlive agents and servers, so their requests count as pending until the node is dead.
func (m *Manager) listUnreported(snap *state.Snapshot, nodes, connected []string) []string {
	return slices.DeleteFunc(slices.Clone(nodes), func(name string) bool {
		hasReported := slices.Contains(connected, name) && m.AppliedRevision(name) > 0
		node, err := state.View[*api.Node](snap.Get(state.Nodes.Key("", name)))

		return hasReported || err != nil || node == nil || !mayServe(node.Status.Health)
	})
}

// serveApplied answers POST /v1/nodes/{name}/applied, with which proxies report their revision.
func (m *Manager) serveApplied(w http.ResponseWriter, r *httpapi.Request) error {
	node := r.PathValue("name")
	if err := auth.AuthorizeNode(r.By, node); err != nil {
		return err
	}

	report, err := httpapi.DecodeBody[api.AppliedReport](w, r, maxReportBytes, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	if count := len(report.Pending); count > api.MaxPendingPods {
		return api.Errorf(api.BadRequest, "pending must have at most %d pods, got %d", api.MaxPendingPods, count)
	}

	m.applied.set(node, report)
	w.WriteHeader(http.StatusNoContent)

	return nil
}

// Limits for the query parameter timeout.
const (
	defaultTimeout = 2 * time.Second
	maxTimeout     = 30 * time.Second
)

// parseTimeout returns how long a request may wait for nodes.
func parseTimeout(r *httpapi.Request) (time.Duration, error) {
	text := r.URL.Query().Get("timeout")
	if text == "" {
		return defaultTimeout, nil
	}

	timeout, err := time.ParseDuration(text)
	if err != nil || timeout < 0 {
		return 0, api.Errorf(api.BadRequest, "timeout must be a duration such as 2s, got %q", text)
	}

	return min(timeout, maxTimeout), nil
}

// serveDrained answers GET …/pods/{name}/drained. It responds as soon as no node sends new connections to the
// pod, or after the timeout. With answered=true, it also waits until no edge has pending requests for the pod.
// The parameter pending repeats the nodes of the previous answer, which may have been that of another server.
func (m *Manager) serveDrained(w http.ResponseWriter, r *httpapi.Request) error {
	timeout, err := parseTimeout(r)
	if err != nil {
		return err
	}

	pod, snap, err := m.findPod(r, api.VerbRead)
	if err != nil {
		return err
	}

	r.ReleaseSlots()

	answer, err := m.waitUntilDrained(r, pod, snap, timeout)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(answer))

	return nil
}

func (m *Manager) waitUntilDrained(
	r *httpapi.Request, pod *state.Object, snap *state.Snapshot, timeout time.Duration,
) (answer api.DrainedAnswer, err error) {
	timer := time.NewTimer(timeout)
	defer timer.Stop()

	waitsForRequests := r.URL.Query().Get("answered") == "true"
	wasPending := slices.Compact(slices.Sorted(slices.Values(r.URL.Query()["pending"])))

	removedAt := int64(0) // revision of the endpoints without the pod
	for {
		cacheChanged := m.Cache.Changed()
		if current := m.Cache.Current(); current != nil {
			snap = current
		}

		if removedAt == 0 {
			removedAt, err = findRemoval(snap, pod)
			if err != nil {
				return answer, err
			}
		}

		var proxiesChanged <-chan struct{}
		if removedAt != 0 {
			connected := m.Connected()
			unreported := m.listUnreported(snap, wasPending, connected) // first, or a report could fall between the two
			answer, proxiesChanged = m.applied.checkDrained(connected, pod.Meta.UID, removedAt)
			answer.Pending = slices.Compact(slices.Sorted(slices.Values(append(unreported, answer.Pending...))))

			isHeld := waitsForRequests && len(answer.Pending) > 0
			if answer.Drained && !isHeld {
				return answer, nil
			}

			cacheChanged = nil
		}

		select {
		case <-cacheChanged:
		case <-proxiesChanged:
		case <-timer.C:
			return answer, nil
		case <-r.Context().Done():
			return answer, r.Context().Err()
		}
	}
}

// noEndpoints is the result of findRemoval for a pod that no service has. All proxies have reached it.
const noEndpoints = -1

// findRemoval returns the revision since which no service sends new connections to the pod: the newest one of
// the endpoints of its app's services. It returns 0 if a service still uses the pod.
func findRemoval(snap *state.Snapshot, pod *state.Object) (revision int64, err error) {
	revision = noEndpoints

	snap.EachWhere(state.Services, "app", pod.Indexed("app"), func(svc *state.Object) bool {
		if svc.Meta.Namespace != pod.Meta.Namespace {
			return true
		}

		snap.EachWhere(state.EndpointSlices, "service", svc.Meta.Name, func(slice *state.Object) bool {
			if slice.Meta.Namespace != pod.Meta.Namespace {
				return true
			}

			var spec api.EndpointsSpec

			err = json.Unmarshal(slice.Spec, &spec)
			if err != nil {
				return false
			}

			for _, a := range spec.Addresses {
				getsConnections := !a.Draining || a.Fallback
				if a.UID == pod.Meta.UID && getsConnections {
					revision = 0
				}
			}

			if revision != 0 {
				revision = max(revision, slice.Meta.Revision)
			}

			return revision != 0
		})

		return err == nil && revision != 0
	})

	return revision, err
}
