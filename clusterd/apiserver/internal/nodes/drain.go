package nodes

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Pods stop without losing connections: the agent stops the pod's containers only after the proxies of all
// nodes send new connections to other pods. The proxies report which revision of the endpoints they use, and
// for which removed pods their edge still has requests.

// checkDrained returns what the nodes report about a pod that the endpoints lack since a revision. wasPending are
// the nodes that had requests for it before.
func (m *Manager) checkDrained(
	snap *state.Snapshot, uid string, revision int64, wasPending []string,
) (answer api.DrainedAnswer) {
	// The edge, a node's ingress proxy, outlives agents and servers. So the requests of a silent node count as pending
	// until the node is dead. Revision 0 means that this server has no report from the node.
	for _, node := range wasPending {
		report, _ := m.applied.get(node)
		if isSilent := report.Revision == 0 && mayServe(readHealth(snap, node)); isSilent || isPending(report, uid) {
			answer.Pending = append(answer.Pending, node)
		}
	}

	for _, node := range m.Connected() {
		report, _ := m.applied.get(node)
		if report.Revision < revision {
			answer.Waiting = append(answer.Waiting, node)
		}

		if isPending(report, uid) {
			answer.Pending = append(answer.Pending, node)
		}
	}

	slices.Sort(answer.Waiting)
	slices.Sort(answer.Pending)

	answer.Pending = slices.Compact(answer.Pending)
	answer.Drained = answer.Waiting == nil

	return answer
}

// isPending reports whether the edge of a node has requests that a pod has not begun to answer.
func isPending(report api.AppliedReport, uid string) bool {
	_, isListed := slices.BinarySearch(report.Pending, uid)
	return isListed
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

	r.ReleaseSlots() // of flow control, so that the wait for the nodes delays no other request

	answer, err := m.waitUntilDrained(r, pod, timeout)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(answer))

	return nil
}

func (m *Manager) waitUntilDrained(
	r *httpapi.Request, pod *state.Object, timeout time.Duration,
) (answer api.DrainedAnswer, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), timeout)
	defer cancel()

	removedAt, err := m.waitForRemoval(ctx, pod)
	if err != nil || removedAt == 0 {
		// A timeout is no error, but the answer "not drained". So only the context of the request counts, not ctx.
		return answer, cmp.Or(err, r.Context().Err())
	}

	waitsForRequests := r.Flag("answered")
	wasPending := slices.Compact(slices.Sorted(slices.Values(r.URL.Query()["pending"])))
	hasApplied := func(report api.AppliedReport) bool { return report.Revision >= removedAt }
	isAnswered := func(report api.AppliedReport) bool { return report.Revision > 0 && !isPending(report, pod.Meta.UID) }

	m.applied.askAll(removedAt)

	for {
		answer = m.checkDrained(m.Cache.Current(), pod.Meta.UID, removedAt, wasPending)

		switch {
		case ctx.Err() != nil:
			return answer, r.Context().Err()
		case !answer.Drained:
			m.applied.await(ctx, answer.Waiting, hasApplied)
		case waitsForRequests && len(answer.Pending) > 0:
			m.applied.await(ctx, answer.Pending, isAnswered)
		default:
			return answer, nil
		}
	}
}

// waitForRemoval returns the result of findRemoval once that is not 0, or when ctx ends.
func (m *Manager) waitForRemoval(ctx context.Context, pod *state.Object) (int64, error) {
	for {
		changed := m.Cache.Changed()

		revision, err := findRemoval(m.Cache.Current(), pod)
		if err != nil || revision != 0 {
			return revision, err
		}

		select {
		case <-changed:
		case <-ctx.Done():
			return 0, nil
		}
	}
}

// noEndpoints is the result of findRemoval for a pod that no service has. It is lower than any revision that a proxy
// reports, so no proxy is waited for.
const noEndpoints = -1

// findRemoval returns the revision since which no service sends new connections to the pod: the newest one of
// the endpoints of its app's services. It returns 0 if a service still uses the pod.
func findRemoval(snap *state.Snapshot, pod *state.Object) (int64, error) {
	services, err := state.ViewWhere(snap, api.Services, pod.Meta.Namespace, "app", pod.Indexed("app"))
	if err != nil {
		return 0, err
	}

	// A fallback endpoint is draining, but still gets connections while no pod is ready.
	getsConnections := func(e api.Endpoint) bool { return e.UID == pod.Meta.UID && (!e.Draining || e.Fallback) }
	revision := int64(noEndpoints)

	for _, service := range services {
		endpoints, err := state.ViewWhere(snap, api.EndpointSlices, pod.Meta.Namespace, "service", service.Meta.Name)
		if err != nil {
			return 0, err
		}

		for _, slice := range endpoints {
			if slices.ContainsFunc(slice.Spec.Addresses, getsConnections) {
				return 0, nil
			}

			revision = max(revision, slice.Meta.Revision)
		}
	}

	return revision, nil
}
