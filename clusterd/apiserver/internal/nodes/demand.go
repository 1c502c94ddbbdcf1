package nodes

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/workloads"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/reportbounds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

// An edge is the ingress proxy of a node. Apps that scale by requests depend on what edges report. A hostile edge can
// wake such an app, keep it awake, or raise it to scale.max, for which the app's quota has room. It cannot hide the
// requests of other edges.

// maxEdgeSilence is how long a node that is neither ready nor dead counts as unreachable. Its edge outlives the
// agent, and may still serve. But one broken machine must not keep all apps awake for ever.
const maxEdgeSilence = time.Hour

// serveDemand answers GET /v1/demand with the requests that all edges have open.
func (m *Manager) serveDemand(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, auth.Action{Verb: api.VerbRead, Kind: state.Apps}); err != nil {
		return err
	}

	if m.Tunnels == nil {
		return errNoTunnels()
	}

	snap, err := r.Latest(m.Cache)
	if err != nil {
		return err
	}

	edges := listDeclaredEdges(snap)

	// Waiting for the edges must not count against the API's limit of concurrent requests.
	r.ReleaseSlots()
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(m.sumDemand(r.Context(), snap, edges)))

	return nil
}

// sumDemand asks the nodes, and adds up their reports about the services that exist.
func (m *Manager) sumDemand(ctx context.Context, snap *state.Snapshot, edges []*api.Node) (answer api.DemandAnswer) {
	ask := func(node *api.Node) (report api.DemandAnswer, err error) {
		err = m.readFromAgent(ctx, node.Meta.Name, "/v1/demand", &report)
		return report, err
	}

	byService := map[api.Ref]api.Demand{}
	add := func(_ *api.Node, report api.DemandAnswer) { addDemand(byService, report.Items, snap) }

	// askAll returns the nodes that have not answered. Their edges may have requests: if they counted as idle, their
	// apps would be put to sleep.
	for _, node := range askAll(edges, ask, add) {
		if mayServe(node.Status.Health) {
			answer.Unreachable = append(answer.Unreachable, node.Meta.Name)
		}
	}

	answer.Items = slices.AppendSeq([]api.Demand{}, maps.Values(byService)) // never nil, so that JSON has []
	slices.SortFunc(answer.Items, func(a, b api.Demand) int {
		return cmp.Or(cmp.Compare(a.Namespace, b.Namespace), cmp.Compare(a.Service, b.Service))
	})

	return answer
}

// addDemand adds the report of one node to the sums by service.
func addDemand(sums map[api.Ref]api.Demand, report []api.Demand, snap *state.Snapshot) {
	now := time.Now()

	for _, d := range report {
		reportbounds.Apply(&d, now, now) // nodes are not trusted; implausible times become now

		ref := api.Services.Ref(d.Namespace, d.Service)
		if sum, exists := sums[ref]; exists {
			sums[ref] = sum.Plus(d)
			continue
		}

		// A name with a slash could have the key of another service.
		if service := snap.Get(state.Services.Key(ref.Namespace, ref.Name)); service != nil && service.Ref() == ref {
			sums[ref] = d
		}
	}
}

// mayServe reports whether the edge of a node that does not answer counts as busy.
func mayServe(health api.NodeHealth) bool {
	switch health.Verdict {
	case api.VerdictReady:
		return true
	case api.VerdictDead, api.VerdictLeft:
		return false
	default:
		return clock.Since(health.Since, api.Now()) < maxEdgeSilence
	}
}

// serveWake answers POST /v1/nodes/{name}/wake, with which an edge asks for the pods of sleeping apps.
func (m *Manager) serveWake(w http.ResponseWriter, r *httpapi.Request) error {
	const maxBody = 32 << 10

	node := r.PathValue("name")
	if err := auth.AuthorizeNode(r.By, node); err != nil {
		return err
	}

	request, err := httpapi.DecodeBody[api.WakeRequest](w, r, maxBody, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	if n := len(request.Services); n > api.MaxWakes {
		return api.Errorf(api.BadRequest, "services must have at most %d entries, got %d", api.MaxWakes, n)
	}

	_, err = m.Admission.Commit(r.Context(), r.By, func(t *admission.Txn) error {
		if err := checkEdge(t.Base(), node); err != nil {
			return err
		}

		var errs []error
		for _, service := range request.Services {
			errs = append(errs, workloads.WakeApp(t, service))
		}

		return errors.Join(errs...)
	})
	if err != nil {
		return err
	}

	w.WriteHeader(http.StatusNoContent)

	return nil
}

// checkEdge returns an error unless a node serves routes.
func checkEdge(snap *state.Snapshot, name string) error {
	if snap.Get(state.Nodes.Key("", name)) == nil {
		return snap.Missing(state.Nodes.Ref("", name))
	}

	if snap.IsEdge(name) {
		return nil
	}

	return api.Errorf(api.Denied, "node %s serves no routes, so it cannot wake apps", name)
}
