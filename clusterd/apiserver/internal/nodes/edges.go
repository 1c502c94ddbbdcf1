package nodes

import (
	"cmp"
	"context"
	"fmt"
	"net/http"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Servers do not store which routes an edge serves. They ask the agents, so that every server has the same answer,
// also after a restart or a change of the leader.

const (
	maxEdgeWait    = agentTimeout / 2       // for which an agent may delay its answer
	edgeRetryDelay = 200 * time.Millisecond // before a pending edge is asked again
)

// ServeEdges answers GET …/routes/{name}/edges. It responds as soon as no edge is pending, or after the timeout.
func (m *Manager) ServeEdges(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role == state.RoleNode {
		return api.Errorf(api.Denied, "a node cannot send requests to other nodes")
	}

	route, snap, err := findRoute(m.Cache, r, r.Action(api.VerbRead, nil))
	if err != nil {
		return err
	}

	wait, err := parseTimeout(r)
	if err != nil {
		return err
	}

	r.ReleaseSlots()

	edges, err := m.AskEdges(r.Context(), snap, route, wait)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(edges))

	return nil
}

// ServeAccessLog answers GET …/routes/{name}/logs with the access log of one edge. It requires the permission to
// read the logs of the namespace's pods, which get the same requests.
func (m *Manager) ServeAccessLog(w http.ResponseWriter, r *httpapi.Request) error {
	a := auth.Action{Verb: api.VerbLogs, Kind: state.Pods, Namespace: r.PathValue("namespace")}

	route, _, err := findRoute(m.Cache, r, a)
	if err != nil {
		return err
	}

	query := r.URL.Query()

	node := query.Get("node")
	if node == "" {
		return api.Errorf(api.BadRequest, "node is required: GET …/routes/%s/edges lists the nodes", route.Meta.Name)
	}

	client, err := m.agent(route.Ref(), node)
	if err != nil {
		return err
	}

	m.Audit(r)
	// An earlier route with this name may have belonged to another team.
	query.Set("created_at", route.Meta.CreatedAt.Format(time.RFC3339Nano))
	r.URL.RawQuery = query.Encode()
	m.forward(w, r, a, client, routePathAtAgent(route)+"/logs", route.Ref(), node)

	return nil
}

// findRoute returns the route in the request's path if the caller may perform the action.
func findRoute(cache *state.Cache, r *httpapi.Request, a auth.Action) (*state.Object, *state.Snapshot, error) {
	key, err := r.Key()
	if err := cmp.Or(err, auth.Authorize(r.By, a)); err != nil {
		return nil, nil, err
	}

	snap, err := r.Latest(cache)
	if err != nil {
		return nil, nil, err
	}

	if route := snap.Get(key); route != nil {
		return route, snap, nil
	}

	return nil, nil, snap.Missing(r.Ref())
}

func routePathAtAgent(route *state.Object) string {
	return "/v1/routes/" + route.Meta.Namespace + "/" + route.Meta.Name
}

// AskEdges asks all edges whether they serve a route. It waits for pending edges for at most wait.
func (m *Manager) AskEdges(
	ctx context.Context, snap *state.Snapshot, route *state.Object, wait time.Duration,
) (api.RouteEdges, error) {
	edges := api.RouteEdges{Revision: route.Meta.Revision}
	if m.Tunnels == nil {
		return edges, nil
	}

	nodes, err := listEdges(snap, m.Tunnels)
	if err != nil {
		return edges, err
	}

	problems := make([]api.EdgeProblem, len(nodes))
	deadline := time.Now().Add(wait)
	var wg sync.WaitGroup
	for i, node := range nodes {
		wg.Go(func() { problems[i] = m.waitForEdge(ctx, node, route, deadline) })
	}

	wg.Wait()

	for i, p := range problems {
		switch p.Node = nodes[i]; {
		case p.Reason == "":
			edges.Serving = append(edges.Serving, p.Node)
		case p.IsLasting():
			edges.Failing = append(edges.Failing, p)
		default:
			edges.Pending = append(edges.Pending, p)
		}
	}

	return edges, ctx.Err()
}

// listEdges returns the sorted names of the nodes that must serve routes. Nodes that are known to have no agent are
// left out, so that one broken machine does not block the changes of all routes.
func listEdges(snap *state.Snapshot, tunnels Tunnels) (nodes []string, err error) {
	network, err := snap.Network()
	if err != nil {
		return nil, err
	}

	all, err := state.ViewAll(snap, api.Nodes)
	if err != nil {
		return nil, err
	}

	for _, n := range all {
		_, tunnelErr := tunnels.Client(n.Meta.Name)
		if network.Effective.IsEdge(n.Meta.Labels) && (tunnelErr == nil || n.Status.Health.Schedulable()) {
			nodes = append(nodes, n.Meta.Name)
		}
	}

	return nodes, nil
}

// waitForEdge asks a node until it serves the route, has a lasting problem, or the deadline has passed.
func (m *Manager) waitForEdge(
	ctx context.Context, node string, route *state.Object, deadline time.Time,
) api.EdgeProblem {
	for {
		p := m.askEdge(ctx, node, route, min(max(time.Until(deadline), 0), maxEdgeWait))
		if p.Reason == "" || p.IsLasting() || time.Until(deadline) < edgeRetryDelay {
			return p
		}

		select {
		case <-ctx.Done():
			return p
		case <-time.After(edgeRetryDelay):
		}
	}
}

func (m *Manager) askEdge(
	ctx context.Context, node string, route *state.Object, wait time.Duration,
) (p api.EdgeProblem) {
	path := fmt.Sprintf("%s?revision=%d&timeout=%dms",
		routePathAtAgent(route), route.Meta.Revision, wait.Milliseconds())
	switch err := m.readFromAgent(ctx, node, path, &p); {
	case api.Is(err, api.NotFound):
		return api.EdgeProblem{
			Reason:  api.EdgeUnsupported,
			Message: "this version of nodeagent cannot serve routes: upgrade it, or select other nodes with edge.nodes of the network",
		}
	case err != nil:
		m.Log.Debug("request for the state of a route failed", "node", node, "error", err)

		return api.EdgeProblem{
			Reason:  api.EdgeUnreachable,
			Message: "the agent does not answer: check that the machine and its nodeagent are running",
		}
	}

	return p
}
