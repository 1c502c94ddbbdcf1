package nodes

import (
	"cmp"
	"context"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/reportbounds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
)

// Nodes keep the logs of deleted pods for a while. The store has no record of them, so the server asks the nodes.
// Each node reports the namespace of the logs, for which the caller must have the permission to read logs.

// serveLogs answers GET …/pods/{name}/logs. If the pod was deleted, or another pod has its name now, the log comes
// from the node that keeps it.
func (m *Manager) serveLogs(w http.ResponseWriter, r *httpapi.Request) error {
	uid := r.URL.Query().Get("uid")
	pod, _, err := m.findPod(r, r.Permission)
	switch {
	case err == nil && (uid == "" || uid == pod.Meta.UID):
		return m.streamFromPod(w, r, pod, "logs")
	case err != nil && !api.Is(err, api.NotFound):
		return err
	}

	// The nil is the stored pod, which no longer exists.
	action := r.Action(r.Permission, nil)
	if err := auth.Authorize(r.By, action); err != nil { // m.findPod does not refuse nodes if the pod does not exist
		return err
	}

	ref := r.Ref()

	log, err := m.findLog(r, ref, uid)
	if err != nil {
		return err
	}

	client, err := m.getAgentClient(ref, log.Node)
	if err != nil {
		return err
	}

	m.forward(w, r, agentRequest{
		action:  action,
		subject: ref,
		node:    log.Node,
		client:  client,
		path:    "/v1/pods/" + url.PathEscape(log.UID) + "/logs",
		query:   nameLog(ref),
	})

	return nil
}

// nameLog returns the parameters with which an agent finds the log of an ended pod without searching all others.
func nameLog(pod api.Ref) string {
	return url.Values{"namespace": {pod.Namespace}, "pod": {pod.Name}}.Encode()
}

// serveLogTail answers GET …/pods/{name}/log-tail. The lines are bounded, because they become a part of a status.
func (m *Manager) serveLogTail(w http.ResponseWriter, r *httpapi.Request) error {
	pod, snap, err := m.findPod(r, r.Permission)
	if err != nil {
		return err
	}

	node, _, err := m.agentOfPod(pod)
	if err != nil {
		return err
	}

	r.ReleaseSlots() // of flow control, so that the wait for the node delays no other request

	const maxLines = 10

	var tail api.LogTail

	query := url.Values{"container": {r.URL.Query().Get("container")}}
	path := "/v1/pods/" + url.PathEscape(pod.Meta.UID) + "/log-tail?" + query.Encode()

	if err := m.readFromAgent(r.Context(), node, path, &tail); err != nil {
		return err
	}

	tail.Log = tail.Log[:min(len(tail.Log), maxLines)]
	// The node is not trusted: Bound corrects values that are out of range, and sets implausible times to zero.
	reportbounds.Apply(&tail, time.Now(), time.Time{})
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(tail))

	return nil
}

// ReadLoggedError returns an error that a pod has lately logged, or nil, also if its node does not answer soon.
func (m *Manager) ReadLoggedError(ctx context.Context, pod *api.Pod) *api.LoggedError {
	const (
		timeout  = 2 * time.Second
		maxLines = 3
	)

	var tail api.LogTail

	path := "/v1/pods/" + url.PathEscape(pod.Meta.UID) + "/log-tail?error=true"
	if err := m.readFromAgentWithin(ctx, timeout, pod.Spec.Node, path, &tail); err != nil || tail.Error == nil {
		return nil
	}

	tail.Error.Log = tail.Error.Log[:min(len(tail.Error.Log), maxLines)]
	reportbounds.Apply(&tail, time.Now(), time.Now())

	return tail.Error
}

// findLog returns the log of the newest pod with a name, or of the one with the UID.
func (m *Manager) findLog(r *httpapi.Request, ref api.Ref, uid string) (log api.PodLog, err error) {
	snap, err := r.Latest(m.Cache)
	if err != nil {
		return log, err
	}

	filter := url.Values{"pod": {ref.Name}}
	if uid != "" {
		filter.Set("uid", uid)
	}

	found, err := m.listLogs(r, snap, r.URL.Query().Get("node"), filter)
	if err != nil {
		return log, err
	}

	if len(found.Items) > 0 {
		return found.Items[0], nil
	}

	// Report a missing namespace as such, and not as a missing log.
	if snap.Get(state.Namespaces.Key("", ref.Namespace)) == nil {
		return log, snap.Missing(ref)
	}

	notFound := state.NotFound(ref)
	notFound.Message = "not found, and no node has its log"
	if len(found.Unreachable) > 0 {
		notFound.Message += ". Not reachable: " + strings.Join(found.Unreachable, ", ")
	}

	return log, notFound
}

// serveLogList answers GET /v1/namespaces/{namespace}/logs.
func (m *Manager) serveLogList(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, r.Action(r.Permission, nil)); err != nil {
		return err
	}

	snap, err := r.Latest(m.Cache)
	if err != nil {
		return err
	}

	filter := url.Values{}
	for _, field := range []string{"app", "job", "since", "until"} {
		if q := r.URL.Query(); q.Has(field) {
			filter.Set(field, q.Get(field))
		}
	}

	if _, err := logstream.ParseOptions(filter); err != nil { // nodes that refuse it would look unreachable
		return err
	}

	out, err := m.listLogs(r, snap, "", filter)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(out))

	return nil
}

// listLogs asks all nodes, or only one, which logs of the request's namespace they have. Logs of an earlier namespace
// with the same name are left out, because they may belong to another team.
func (m *Manager) listLogs(
	r *httpapi.Request, snap *state.Snapshot, only string, filter url.Values,
) (out api.PodLogs, err error) {
	if m.Tunnels == nil {
		return out, errNoTunnels()
	}

	out.Items = []api.PodLog{}
	name := r.PathValue("namespace")

	namespace := snap.Get(state.Namespaces.Key("", name))
	if namespace == nil {
		return out, nil
	}

	filter.Set("namespace", name)

	var nodes []string

	snap.Each(state.Nodes.Prefix(""), "", func(o *state.Object) bool {
		if only == "" || only == o.Meta.Name {
			nodes = append(nodes, o.Meta.Name)
		}

		return true
	})

	// The wait for the nodes must not hold slots of flow control, which would delay other requests.
	r.ReleaseSlots()

	ask := func(node string) (found api.PodLogs, err error) {
		err = m.readFromAgent(r.Context(), node, "/v1/logs?"+filter.Encode(), &found)
		return found, err
	}

	out.Unreachable = askAll(nodes, ask, func(node string, found api.PodLogs) {
		// A node that has left out older logs sets NextUntil, the until of the next page. Only the latest of these
		// times skips no node's logs.
		if found.NextUntil.After(out.NextUntil) {
			out.NextUntil = found.NextUntil
		}

		for _, log := range found.Items {
			log.Node = node
			if log.Namespace == name && !log.CreatedAt.Before(namespace.Meta.CreatedAt) {
				out.Items = append(out.Items, log)
			}
		}
	})

	slices.SortFunc(out.Items, func(a, b api.PodLog) int {
		return cmp.Or(b.CreatedAt.Compare(a.CreatedAt), strings.Compare(a.UID, b.UID))
	})

	return out, nil
}
