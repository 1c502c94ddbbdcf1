package objects

import (
	"cmp"
	"fmt"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/hosts"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/problems"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// errorsParam is not the default, like requestsParam.
var errorsParam = httpapi.Param{
	Name: "errors",
	Doc:  "true: also ask a node for a recent error in the log of one pod. That needs the permission to read logs.",
}

// serveExplanation handles GET …/{name}/why. It explains the state of an object from one snapshot of
// the object, its events, and its pods with their nodes and volumes.
func (h *Handler) serveExplanation(w http.ResponseWriter, r *httpapi.Request) error {
	key, err := r.Key()
	if err != nil {
		return err
	}

	snap, err := r.Snapshot(h.Cache)
	if err != nil {
		return err
	}

	// The explanation contains the state of pods, so the caller must also be allowed to read pods.
	for _, k := range []*state.Kind{r.Kind, state.Pods} {
		action := r.Action(api.VerbRead, nil)
		action.Kind = k
		if err := auth.Authorize(r.By, action); err != nil {
			return err
		}
	}

	o := snap.Get(key)
	if o == nil {
		return snap.Missing(r.Ref())
	}

	stored, err := state.Parse[*api.Events](snap.Get(state.EventsKey(o.Ref())))
	if err != nil {
		return err
	}

	inquiry := explain.Inquiry{
		CanRead:  func(ref api.Ref) bool { return auth.CanRead(r.By, ref) },
		Events:   api.Deref(stored).Spec.Entries,
		Version:  h.Version,
		Requests: h.readRequests(r, snap, o.Ref()),
	}

	canReadLogs := auth.CanReadLogs(r.By, o.Meta.Namespace)
	if canReadLogs && r.Flag(errorsParam.Name) {
		inquiry.ReadError = func(pod *api.Pod) *api.LoggedError {
			r.ReleaseSlots() // the node may take seconds to answer
			return h.ReadError(r.Context(), pod)
		}
	}

	isRoute := r.Kind.Info.Name == api.Routes.Name
	if isRoute {
		if err := h.inquireAboutRoute(r, snap, o, &inquiry); err != nil {
			return fmt.Errorf("explain %s: %w", o.Ref(), err)
		}
	}

	explanation := problems.NewCluster(snap).Explain(o.Shared(), inquiry)

	if isRoute && api.IsProvider(r.UserAgent()) {
		explain.SelectForApply(&explanation)
	}

	if !canReadLogs {
		for i := range explanation.Causes {
			explanation.Causes[i].Log = nil
		}
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(explanation))

	return nil
}

// inquireAboutRoute adds the current state of a route's hosts, users and edges to an inquiry.
func (h *Handler) inquireAboutRoute(
	r *httpapi.Request, snap *state.Snapshot, o *state.Object, inquiry *explain.Inquiry,
) (err error) {
	route := state.View[*api.Route](o)

	// Grants are the hosts that namespaces may use (allow.hosts), which may have changed since the route was admitted.
	// A delegated route needs none, because its hosts belong to the route that delegates to it.
	grants := hosts.ReadGrants(snap, o.Meta.Namespace, route.Spec.Hosts...)
	for _, host := range route.Spec.Hosts {
		if route.Effective.DelegatedBy == "" {
			inquiry.Revoked = cmp.Or(inquiry.Revoked, grants.Check(o.Meta.Namespace, host))
		}
	}

	if _, inquiry.Trust, err = h.ResolveTrust(snap.Get, route); err != nil {
		return err
	}

	// An edge may take seconds to answer, which must not hold slots of flow control.
	// The timeout 0 asks for the current state, without waiting for edges that lack the route.
	r.ReleaseSlots()
	inquiry.Edges, err = h.AskEdges(r.Context(), snap, o, 0)

	return err
}
