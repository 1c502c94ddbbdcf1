package agent

import (
	"encoding/json"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// routes returns the agent's own HTTP API.
func (a *Agent) routes() http.Handler {
	mux := http.NewServeMux()
	handle := func(pattern string, f func(http.ResponseWriter, *http.Request) error) {
		mux.HandleFunc(pattern, func(w http.ResponseWriter, r *http.Request) {
			if err := f(w, r); err != nil {
				a.writeError(w, r, err)
			}
		})
	}

	handle("GET /v1/logs", a.serveLogList)
	handle("GET /v1/pods/{uid}/logs", a.serveLogs)
	handle("GET /v1/pods/{uid}/log-tail", a.serveLogTail)
	handle("POST /v1/pods/{uid}/exec", a.serveExec)
	handle("POST /v1/pods/{uid}/connect", a.serveConnect)
	handle("GET /v1/pods/{uid}/proxy", a.serveProxy)
	handle("GET /v1/pods/{uid}/gauge", a.serveGauge)
	handle("GET /v1/daemon/logs", a.serveDaemonLog)
	handle("GET /v1/daemon/profile", diagnostics.ServeProfile)
	handle("GET /v1/daemon/maintenance", a.serveMaintenanceStatus)
	handle("POST /v1/daemon/maintenance", a.serveMaintenanceRequest)
	handle("POST /v1/driver", a.serveDriver)
	handle("POST /v1/volumes/{namespace}/{name}/transfer/{operation}", a.moves.ServeTransfer)
	handle("GET /v1/usage", a.usage.serve)
	handle("GET /v1/usage/machine", a.machine.serve)
	handle("GET /v1/series", a.series.serve)
	handle("GET /v1/images", a.serveImages)
	handle("GET /v1/images/archive", a.serveArchive)
	handle("PUT /v1/images", a.serveLoad)
	mux.Handle("GET /v1/applied", a.cfg.Applied)

	if a.cfg.Identity != nil {
		handle("POST /v1/renewal", a.serveRenewal)
	}

	if a.cfg.Edge != nil {
		edge := edgeHandler{a.cfg.Name, a.cfg.Edge}
		handle("GET /v1/routes/{namespace}/{name}", edge.serveRoute)
		handle("GET /v1/routes/{namespace}/{name}/logs", edge.serveAccessLog)
		handle("GET /v1/demand", edge.serveDemand)
		handle("GET /v1/responses", edge.serveResponses)
		handle("GET /v1/front-pages", edge.serveFrontPages)
	}

	if a.cfg.Metrics != nil {
		mux.Handle("GET /metrics", a.cfg.Metrics)
	}

	return mux
}

// writeError answers a request with a problem, in the format of the API server.
func (a *Agent) writeError(w http.ResponseWriter, r *http.Request, err error) {
	e, ok := errors.AsType[*api.Error](err)
	switch {
	case ok:
	case errors.Is(err, runtime.ErrNotFound):
		e = api.Errorf(api.NotFound, "%s", err)
	case errors.Is(err, runtime.ErrNotRunning):
		e = api.Errorf(api.Conflict, "%s", err)
	case errors.Is(err, runtime.ErrCannotStart):
		e = api.Errorf(api.Invalid, "%s", err)
	default:
		e = api.Errorf(api.Internal, "%s", err)
	}

	// A request that its client has cancelled is expected to fail, and is not worth a log line.
	if r.Context().Err() == nil {
		a.log.Debug("request failed", "path", r.URL.Path, "error", err)
	}

	w.Header().Set("Content-Type", "application/problem+json")
	w.WriteHeader(int(e.Code))
	_ = json.NewEncoder(w).Encode(e) // it fails only if the client is gone
}

// containerOf returns the container that a request names, by default the main container.
func containerOf(r *http.Request) string {
	if c := r.URL.Query().Get("container"); c != "" {
		return c
	}

	return api.MainContainer
}

// noContainer returns the error for an unknown container. It lists the existing ones.
func (a *Agent) noContainer(uid, name string) error {
	view, exists, _ := a.pods.View(uid)
	names := slices.Sorted(maps.Keys(view.Containers))
	if !exists && isFileName(uid) { // the logs of a removed pod remain for a while
		entries, _ := os.ReadDir(a.logDir(uid)) // the names are only a hint in the message
		for _, e := range entries {
			if e.IsDir() {
				names = append(names, e.Name())
			}
		}
	}

	if len(names) == 0 {
		return api.Errorf(api.NotFound, "the pod has no container %q that has run on this node", name)
	}

	return api.Errorf(api.NotFound, "the pod has no container %q that has run on this node: it has %s",
		name, strings.Join(names, ", "))
}

// parseFlag returns a boolean parameter of a request. A missing one is false.
func parseFlag(query url.Values, name string) (bool, error) {
	text := query.Get(name)
	if text == "" {
		return false, nil
	}

	value, err := strconv.ParseBool(text)
	if err != nil {
		return false, badQuery(name, text, "true or false")
	}

	return value, nil
}

// isFileName reports whether text names an entry of a directory, so that it is safe in a path.
func isFileName(text string) bool { return filepath.IsLocal(text) && filepath.Base(text) == text }

func badQuery(name, value, accepted string) error {
	return api.Errorf(api.BadRequest, "%s must be %s, got %.40q", name, accepted, value)
}
