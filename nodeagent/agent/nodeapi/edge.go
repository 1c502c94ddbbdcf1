package nodeapi

import (
	"context"
	"net/http"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/logfile/logstream"
)

// Edge is the node's proxy for routes.
type Edge interface {
	// WaitForRoute waits until the edge serves this revision of a route, or a later one. If that is
	// impossible or ctx ends, it returns the reason.
	WaitForRoute(ctx context.Context, namespace, name string, revision int64) api.EdgeProblem
	// WaitForDomain is WaitForRoute for a domain.
	WaitForDomain(ctx context.Context, namespace, name string, revision int64) api.EdgeProblem
	// AskDomain asks the app of a route whether a host is its own. An error means that this is unknown.
	AskDomain(ctx context.Context, namespace, route, host string) (api.DomainAnswer, error)
	// AccessLogPath returns the file with the access log of all routes, or "" if there is none.
	AccessLogPath() string
	// ReadDemand returns the requests that the edge has for apps that scale by them.
	ReadDemand(ctx context.Context) ([]api.Demand, error)
	// ReadResponses returns how the recent requests of routes and apps have ended.
	ReadResponses(ctx context.Context, query api.ResponsesQuery) (api.ResponsesAnswer, error)
	// CompareFrontPages asks a pod of the revision, and one of another, for the front pages of an app's routes.
	CompareFrontPages(ctx context.Context, app api.Ref, revision string) (api.FrontPagesAnswer, error)
}

// serveWait returns a handler that responds with the reason why the edge does not serve a route or a domain. It is
// empty if it does.
func serveWait(
	waitFor func(ctx context.Context, namespace, name string, revision int64) api.EdgeProblem,
) func(http.ResponseWriter, *http.Request) error {
	return func(w http.ResponseWriter, r *http.Request) error {
		revision, err := strconv.ParseInt(r.FormValue("revision"), 10, 64)
		if err != nil {
			return badQuery("revision", r.FormValue("revision"), "a number")
		}

		timeout, err := time.ParseDuration(r.FormValue("timeout"))
		if err != nil {
			return badQuery("timeout", r.FormValue("timeout"), "a duration such as 2s")
		}

		ctx, cancel := context.WithTimeout(r.Context(), timeout)
		defer cancel()

		return writeJSON(w, waitFor(ctx, r.PathValue("namespace"), r.PathValue("name"), revision))
	}
}

// serveAsk responds with the answer of a route's app about a host, and fails if there is none.
func (h *handler) serveAsk(w http.ResponseWriter, r *http.Request) error {
	answer, err := h.Edge.AskDomain(r.Context(), r.PathValue("namespace"), r.PathValue("name"), r.FormValue("host"))
	if err != nil {
		return api.Errorf(api.Unready, "the edge of node %s has no answer of the app: %s", h.Node, err)
	}

	return writeJSON(w, answer)
}

// serveAccessLog streams the lines of the access log that belong to one route.
func (h *handler) serveAccessLog(w http.ResponseWriter, r *http.Request) error {
	options, err := logstream.ParseOptions(r.URL.Query())
	if err != nil {
		return err
	}

	createdAt, err := time.Parse(time.RFC3339, r.FormValue("created_at"))
	if err != nil {
		return badQuery("created_at", r.FormValue("created_at"), "a time such as 2026-01-02T15:04:05Z")
	}

	path := h.Edge.AccessLogPath()
	if path == "" {
		return api.Errorf(api.NotFound, "node %s does not keep logs", h.Node)
	}

	// Clients cannot forge these fields, because JSON escapes the quotes in their values.
	namespace := `"namespace":` + strconv.Quote(r.PathValue("namespace"))
	route := `"route":` + strconv.Quote(r.PathValue("name"))

	query := options.Query

	// All routes share the file. Earlier lines belong to a deleted route with the same name.
	query.IsSelected = func(l logfile.Line) bool {
		isOfRoute := !l.At.Before(createdAt) && strings.Contains(l.Text, route) && strings.Contains(l.Text, namespace)
		return isOfRoute && (options.IsSelected == nil || options.IsSelected(l))
	}

	out := logstream.NewWriter(w, options.Timestamps)
	_ = out.Copy(r.Context(), path, query) // the response has started, so an error can only end the stream

	return nil
}

// serveDemand answers GET /v1/demand. It fails if the edge does not answer, and servers then count it as busy.
func (h *handler) serveDemand(w http.ResponseWriter, r *http.Request) error {
	demand, err := h.Edge.ReadDemand(r.Context())
	return h.relay(w, api.DemandAnswer{Items: demand}, err)
}

// serveResponses answers GET /v1/responses.
func (h *handler) serveResponses(w http.ResponseWriter, r *http.Request) error {
	query, err := api.ParseResponsesQuery(r.URL.Query())
	if err != nil {
		return err
	}

	answer, err := h.Edge.ReadResponses(r.Context(), query)

	return h.relay(w, answer, err)
}

// serveFrontPages answers GET /v1/front-pages.
func (h *handler) serveFrontPages(w http.ResponseWriter, r *http.Request) error {
	app := api.Apps.Ref(r.FormValue("namespace"), r.FormValue("app"))
	answer, err := h.Edge.CompareFrontPages(r.Context(), app, r.FormValue("revision"))

	return h.relay(w, answer, err)
}

// relay responds with the answer of the edge, unless asking for it has failed with err.
func (h *handler) relay(w http.ResponseWriter, answer any, err error) error {
	if err != nil {
		return api.Errorf(api.Unready, "the edge of node %s does not answer: %s", h.Node, err)
	}

	return writeJSON(w, answer)
}
