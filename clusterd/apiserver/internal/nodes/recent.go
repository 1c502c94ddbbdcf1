package nodes

import (
	"cmp"
	"context"
	"maps"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/reportbounds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// An edge is the proxy for routes on a node. It counts how its recent requests have ended, and this file adds that up.
//
// Rollouts and routes are judged by what edges report. A hostile edge can fail the rollout of an app behind a route,
// or hide its errors among invented requests. It could as well answer those requests itself.

const (
	// responsesTimeout is short, because a bad release fails requests while the leader waits for a node that hangs.
	responsesTimeout = time.Second
	// maxItems limits the revisions of one app, and the apps of one route, that an edge may report.
	maxItems = 64
)

// serveResponses answers GET /v1/responses with the results of recent requests at all edges.
func (m *Manager) serveResponses(w http.ResponseWriter, r *httpapi.Request) error {
	edges, revision, err := m.admitToEdges(r)
	if err != nil {
		return err
	}

	query, err := api.ParseResponsesQuery(r.URL.Query())
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(m.sumResponses(r.Context(), edges, query)))

	return nil
}

// serveFrontPages answers GET /v1/front-pages. It asks a random edge, so that the next try avoids a broken one.
func (m *Manager) serveFrontPages(w http.ResponseWriter, r *httpapi.Request) error {
	edges, revision, err := m.admitToEdges(r)
	if err != nil {
		return err
	}

	edges = slices.DeleteFunc(edges, func(node *api.Node) bool {
		return node.Status.Health.Verdict != api.VerdictReady || node.Status.EdgeFailure != ""
	})

	answer := api.FrontPagesAnswer{Items: []api.FrontPage{}}

	if len(edges) > 0 {
		node, path := edges[rand.N(len(edges))].Meta.Name, "/v1/front-pages?"+r.URL.Query().Encode()
		if err := m.readFromAgentWithin(
			r.Context(),
			api.FrontPageTimeout+agentTimeout,
			node,
			path,
			&answer,
		); err != nil {
			return api.Errorf(api.Unready, "the edge of node %s does not answer: %s", node, err)
		}
	}

	answer.Items = answer.Items[:min(len(answer.Items), api.MaxFrontPages)]
	reportbounds.Apply(&answer, time.Now(), time.Now())
	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(answer))

	return nil
}

// admitToEdges authorizes a question about requests. It returns the edges, and the revision of the store.
func (m *Manager) admitToEdges(r *httpapi.Request) (edges []*api.Node, revision int64, err error) {
	for _, kind := range []*state.Kind{state.Apps, state.Routes} {
		if err := auth.Authorize(r.By, auth.Action{Verb: api.VerbRead, Kind: kind}); err != nil {
			return nil, 0, err
		}
	}

	snap, err := r.Latest(m.Cache)
	if err != nil {
		return nil, 0, err
	}

	if m.Tunnels != nil { // without tunnels, the server cannot reach any agent
		edges = listDeclaredEdges(snap)
	}

	// Waiting for the nodes must not occupy slots of flow control.
	r.ReleaseSlots()

	return edges, snap.Revision, nil
}

// sumResponses asks the nodes, and adds up their reports.
func (m *Manager) sumResponses(ctx context.Context, edges []*api.Node, query api.ResponsesQuery) api.ResponsesAnswer {
	ctx, cancel := context.WithTimeout(ctx, responsesTimeout)
	defer cancel()

	path := "/v1/responses?" + query.Encode().Encode()
	ask := func(node *api.Node) (report api.ResponsesAnswer, err error) {
		err = m.readFromAgent(ctx, node.Meta.Name, path, &report)
		return report, err
	}

	sums := responseSums{byObject: map[api.Ref]map[string]*responseSum{}, failing: map[api.Ref]bool{}}
	for _, ref := range query.Objects {
		sums.byObject[ref] = map[string]*responseSum{}
	}

	unreachable := askAll(m.quiet.selectDue(edges), ask, func(node *api.Node, report api.ResponsesAnswer) {
		sums.add(report)

		if !report.HasTraffic && len(report.Items) == 0 {
			m.quiet.postpone(node.Meta.Name, len(edges))
		}
	})

	answer := sums.export(query.Objects)

	// A node that is dead or has long been unhealthy is assumed to serve no requests, so the sums lack nothing of it.
	for _, node := range unreachable {
		if mayServe(node.Status.Health) {
			answer.Unreachable = append(answer.Unreachable, node.Meta.Name)
		}
	}

	return answer
}

// By default most nodes are edges, but the load balancer of a large cluster uses few of them. An edge without traffic
// is not asked again for quietPerEdge times the number of edges. So a server asks at most about 50 quiet edges a
// second, whatever the size of the cluster.
const quietPerEdge = 20 * time.Millisecond

// quietEdges are the edges that had no traffic when they were last asked.
type quietEdges struct {
	mu    sync.Mutex
	dueAt map[string]time.Time // by node
}

// postpone records that one of so many edges has no traffic.
func (q *quietEdges) postpone(node string, edges int) {
	q.mu.Lock()
	defer q.mu.Unlock()

	if q.dueAt == nil {
		q.dueAt = map[string]time.Time{}
	}

	// The jitter keeps them from being due together.
	delay := time.Duration(edges) * quietPerEdge
	q.dueAt[node] = time.Now().Add(delay/2 + rand.N(delay))
}

// selectDue returns the edges that are not postponed.
func (q *quietEdges) selectDue(edges []*api.Node) []*api.Node {
	q.mu.Lock()
	defer q.mu.Unlock()

	now := time.Now()
	maps.DeleteFunc(q.dueAt, func(_ string, dueAt time.Time) bool { return !now.Before(dueAt) })

	return slices.DeleteFunc(slices.Clone(edges), func(n *api.Node) bool { return !q.dueAt[n.Meta.Name].IsZero() })
}

// responseSums has the reports of several edges.
type responseSums struct {
	byObject map[api.Ref]map[string]*responseSum // for each object of the query, by revision or app
	failing  map[api.Ref]bool
}

type responseSum struct {
	byAge [api.ResponseSeconds]api.ResponseCount
	rest  api.Responses // its fields beside the seconds
}

// add adds the report of one node. It ignores what was not asked for.
func (s responseSums) add(report api.ResponsesAnswer) {
	now := time.Now()

	for _, ref := range report.Failing[:min(len(report.Failing), api.MaxResponsesObjects)] {
		reportbounds.Apply(&ref, now, now) // clamps the fields, because edges are not trusted
		s.failing[api.Routes.Ref(ref.Namespace, ref.Name)] = true
	}

	items := map[api.Ref]int{}

	for _, item := range report.Items {
		sums := s.byObject[item.Object]
		if sums == nil || items[item.Object] == maxItems {
			continue
		}

		items[item.Object]++

		reportbounds.Apply(&item, now, now)

		sum := sums[item.Revision+item.App]
		if sum == nil {
			sum = &responseSum{rest: api.Responses{Object: item.Object, Revision: item.Revision, App: item.App}}
			sums[item.Revision+item.App] = sum
		}

		for _, count := range item.Seconds {
			if count.Age < api.ResponseSeconds {
				// Edges are not trusted. A part must not exceed its whole, or a rate could be above 100 %.
				count.Failed = min(count.Failed, count.Requests)
				count.Unprovoked = min(count.Unprovoked, count.Failed)
				count.AfterSuccess = min(count.AfterSuccess, count.Failed)
				count.ClientErrors = min(count.ClientErrors, count.Requests-count.Failed)
				count.Spread = min(count.Spread, count.Requests)
				count.SpreadFailed = min(count.SpreadFailed, count.Failed, count.Spread)
				count.SpreadFailed = max(count.SpreadFailed, count.Failed+count.Spread-count.Requests)
				sum.byAge[count.Age] = count.Plus(sum.byAge[count.Age])
			}
		}

		sum.rest.UnavailableSeconds = max(sum.rest.UnavailableSeconds, item.UnavailableSeconds)
		sum.rest.LastFailure = selectNewer(sum.rest.LastFailure, shortenPath(item.LastFailure))
		sum.rest.LastClientError = selectNewer(sum.rest.LastClientError, shortenPath(item.LastClientError))
		sum.rest.LastRetried = selectNewer(sum.rest.LastRetried, shortenPath(item.LastRetried))
	}
}

// shortenPath returns a request with only the first segment of its path. The rest may have a secret, as in
// /reset/TOKEN, and the messages of rollouts quote it to readers who may not read the access log.
func shortenPath(r api.FailedRequest) api.FailedRequest {
	if first, rest, _ := strings.Cut(strings.TrimPrefix(r.Path, "/"), "/"); rest != "" {
		r.Path = "/" + first + "/..."
	}

	return r
}

// selectNewer returns the newer of two requests. One without a method does not exist.
func selectNewer(a, b api.FailedRequest) api.FailedRequest {
	if b.Method != "" && (a.Method == "" || b.Age < a.Age) {
		return b
	}

	return a
}

// export returns the sums of the objects in their order.
func (s responseSums) export(objects []api.Ref) api.ResponsesAnswer {
	answer := api.ResponsesAnswer{Items: []api.Responses{}}
	answer.Failing = slices.SortedFunc(maps.Keys(s.failing), func(a, b api.Ref) int {
		return cmp.Compare(a.String(), b.String())
	})

	for _, ref := range objects {
		for _, key := range slices.Sorted(maps.Keys(s.byObject[ref])) {
			sum := s.byObject[ref][key]

			item := sum.rest
			item.Seconds = slices.DeleteFunc(slices.Clone(sum.byAge[:]), isIdleSecond)
			answer.Items = append(answer.Items, item)
		}
	}

	return answer
}

// isIdleSecond reports whether a second had no requests.
func isIdleSecond(c api.ResponseCount) bool { return c.Requests+c.Retried == 0 }
