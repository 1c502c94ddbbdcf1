package nodes

import (
	"context"
	"net/http"
	"net/url"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

// Servers keep no series. They ask all nodes, because the store has no record of where deleted pods ran.

// recordingDelay is the time that agents have to record a step after it has ended.
const recordingDelay = 2 * time.Second

// serveSeries answers GET …/series of an app or a route.
func (m *Manager) serveSeries(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role == state.RoleNode {
		return api.Errorf(api.Denied, "a node cannot send requests to other nodes")
	}

	object, snap, err := m.findObject(r, r.Action(api.VerbRead, nil))
	if err != nil {
		return err
	}

	if m.Tunnels == nil {
		return errNoTunnels()
	}

	query, err := selectSeries(r, snap, object)
	if err != nil {
		return err
	}

	r.ReleaseSlots()

	sum, unreachable, err := m.sumSeries(r.Context(), snap, query)
	if err != nil {
		return err
	}

	// An earlier namespace with this name may have belonged to another team.
	since := object.Meta.CreatedAt
	if namespace := snap.Get(state.Namespaces.Key("", object.Meta.Namespace)); namespace != nil {
		since = namespace.Meta.CreatedAt
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(api.Series{
		Step:        api.Duration(series.Step.String()),
		Points:      sum.Points(since),
		Unreachable: unreachable,
	}))

	return nil
}

// selectSeries returns the query for agents. It asks for usage only if the caller may read pods.
func selectSeries(r *httpapi.Request, snap *state.Snapshot, object *state.Object) (url.Values, error) {
	namespace := object.Meta.Namespace
	subject := series.App(namespace, object.Meta.Name)
	apps := []string{object.Meta.Name}

	if r.Kind == state.Routes {
		subject = series.Route(namespace, object.Meta.Name)

		var err error
		if apps, err = listAppsBehind(snap, object); err != nil {
			return nil, err
		}
	}

	query := url.Values{"traffic": {string(subject)}}

	if auth.Authorize(r.By, auth.Action{Verb: api.VerbRead, Kind: state.Pods, Namespace: namespace}) == nil {
		for _, app := range apps {
			query.Add("usage", string(series.App(namespace, app)))
		}
	}

	return query, nil
}

// listAppsBehind returns the names of the apps of a route's services.
func listAppsBehind(snap *state.Snapshot, object *state.Object) (apps []string, err error) {
	route, err := state.View[*api.Route](object)
	if err != nil {
		return nil, err
	}

	for _, name := range route.Effective.ServiceNames() {
		found := snap.Get(state.Services.Key(route.Meta.Namespace, name))
		if found == nil {
			continue
		}

		service, err := state.View[*api.Service](found)
		if err != nil {
			return nil, err
		}

		apps = append(apps, service.Effective.App)
	}

	return apps, nil
}

// sumSeries adds up the reports of all nodes. It also returns the sorted names of those whose report is missing.
func (m *Manager) sumSeries(
	ctx context.Context, snap *state.Snapshot, query url.Values,
) (sum *series.Sum, unreachable []string, err error) {
	network, err := snap.Network()
	if err != nil {
		return nil, nil, err
	}

	nodes, err := state.ViewAll(snap, api.Nodes)
	if err != nil {
		return nil, nil, err
	}

	sum = &series.Sum{End: time.Now().Add(-recordingDelay).Truncate(series.Step)}
	query.Set("age", time.Since(sum.End).String())
	path := "/v1/series?" + query.Encode()

	ask := func(node *api.Node) (*series.Report, error) {
		report := new(series.Report)
		return report, m.readFromAgent(ctx, node.Meta.Name, path, report)
	}
	add := func(node *api.Node, report *series.Report) { sum.Add(report, describeSource(node, network)) }

	for _, node := range askAll(nodes, ask, add) {
		if mayHaveServed(node) {
			unreachable = append(unreachable, node.Meta.Name)
		}
	}

	return sum, unreachable, ctx.Err()
}

func describeSource(node *api.Node, network api.Network) series.Source {
	capacity := node.Status.Capacity

	return series.Source{
		JoinedAt: node.Meta.CreatedAt,
		IsEdge:   network.Effective.IsEdge(node.Meta.Labels),
		Capacity: series.Usage{
			Pods:   int64(node.Status.Allocatable.Pods),
			CPU:    capacity.CPU.Milli() * 1000,
			Memory: capacity.Memory.Bytes(),
		},
	}
}

// mayHaveServed reports whether a node may have had pods or requests in the time of a series.
func mayHaveServed(node *api.Node) bool {
	health := node.Status.Health

	switch health.Verdict {
	case api.VerdictJoining:
		return false
	case api.VerdictDead, api.VerdictLeft:
		return time.Since(health.Since) < series.Steps*series.Step
	default:
		return true
	}
}
