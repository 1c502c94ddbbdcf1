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
// nodes send new connections to other pods. The proxies report which revision of the endpoints they use. These
// reports are not in the store.

// proxyRevisions has the revision of the endpoints that the proxy of each node uses.
type proxyRevisions struct {
	mu      sync.Mutex
	byNode  map[string]int64
	changed chan struct{} // closed and replaced after each change
}

func newProxyRevisions() *proxyRevisions {
	return &proxyRevisions{byNode: map[string]int64{}, changed: make(chan struct{})}
}

func (a *proxyRevisions) set(node string, revision int64) {
	a.mu.Lock()
	defer a.mu.Unlock()

	if revision == a.byNode[node] {
		return
	}

	a.byNode[node] = revision // it may be lower than before if the proxy has restarted
	close(a.changed)
	a.changed = make(chan struct{})
}

// AppliedRevision returns the revision of endpoints that the proxy of a node reported last.
func (m *Manager) AppliedRevision(node string) int64 {
	m.applied.mu.Lock()
	defer m.applied.mu.Unlock()

	return m.applied.byNode[node]
}

// outdated returns the nodes whose proxies use endpoints that are older than revision.
func (a *proxyRevisions) outdated(nodes []string, revision int64) (outdated []string, changed <-chan struct{}) {
	a.mu.Lock()
	defer a.mu.Unlock()

	for _, n := range nodes {
		if a.byNode[n] < revision {
			outdated = append(outdated, n)
		}
	}

	slices.Sort(outdated)

	return outdated, a.changed
}

// ServeApplied answers POST /v1/nodes/{name}/applied, with which proxies report their revision.
func (m *Manager) ServeApplied(w http.ResponseWriter, r *httpapi.Request) error {
	node := r.PathValue("name")
	if err := auth.AuthorizeNode(r.By, node); err != nil {
		return err
	}

	rep, err := httpapi.DecodeBody[api.AppliedReport](w, r, 1<<10, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	m.applied.set(node, rep.Revision)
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
	q := r.URL.Query().Get("timeout")
	if q == "" {
		return defaultTimeout, nil
	}

	d, err := time.ParseDuration(q)
	if err != nil || d < 0 {
		return 0, api.Errorf(api.BadRequest, "timeout must be a duration such as 2s, got %q", q)
	}

	return min(d, maxTimeout), nil
}

// ServeDrained answers GET …/pods/{name}/drained. It responds as soon as no node sends new connections to the
// pod, or after the timeout.
func (m *Manager) ServeDrained(w http.ResponseWriter, r *httpapi.Request) error {
	wait, err := parseTimeout(r)
	if err != nil {
		return err
	}

	o, snap, err := m.pod(r, api.VerbRead)
	if err != nil {
		return err
	}

	r.ReleaseSlots()

	ans, err := m.waitUntilDrained(r, o, snap, wait)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(ans))

	return nil
}

func (m *Manager) waitUntilDrained(
	r *httpapi.Request, pod *state.Object, snap *state.Snapshot, wait time.Duration,
) (ans api.DrainedAnswer, err error) {
	timer := time.NewTimer(wait)
	defer timer.Stop()

	removedAt := int64(0) // revision of the endpoints without the pod
	for {
		advanced := m.Cache.Changed()
		if now := m.Cache.Current(); now != nil {
			snap = now
		}

		if removedAt == 0 {
			if removedAt, err = findRemoval(snap, pod); err != nil {
				return ans, err
			}
		}

		ans.Waiting = nil
		var changed <-chan struct{}
		if removedAt != 0 {
			var nodes []string
			if m.Tunnels != nil {
				nodes = m.Tunnels.Connected()
			}

			ans.Waiting, changed = m.applied.outdated(nodes, removedAt)
			if ans.Waiting == nil {
				ans.Drained = true
				return ans, nil
			}

			advanced = nil
		}

		select {
		case <-advanced:
		case <-changed:
		case <-timer.C:
			return ans, nil
		case <-r.Context().Done():
			return ans, r.Context().Err()
		}
	}
}

// noEndpoints is the result of findRemoval for a pod that no service has. All proxies have reached it.
const noEndpoints = -1

// findRemoval returns the revision since which no service sends new connections to the pod: the newest one of
// the endpoints of its app's services. It returns 0 if a service still uses the pod.
func findRemoval(snap *state.Snapshot, pod *state.Object) (revision int64, err error) {
	revision = noEndpoints
	services := state.Services
	endpoints := state.EndpointSlices
	snap.EachWhere(services, "app", pod.Indexed("app"), func(svc *state.Object) bool {
		if svc.Meta.Namespace != pod.Meta.Namespace {
			return true
		}

		snap.EachWhere(endpoints, "service", svc.Meta.Name, func(slice *state.Object) bool {
			if slice.Meta.Namespace != pod.Meta.Namespace {
				return true
			}

			var spec api.EndpointsSpec
			if err = json.Unmarshal(slice.Spec, &spec); err != nil {
				return false
			}

			for _, a := range spec.Addresses {
				if a.UID == pod.Meta.UID && !a.Draining {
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
