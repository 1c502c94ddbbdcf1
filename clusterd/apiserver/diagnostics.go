package apiserver

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
)

// diagnosticRoutes returns the routes that examine nodes and servers. They work without a majority of the servers,
// because that is when operators need them.
func (s *Server) diagnosticRoutes() []httpapi.Route {
	logQuery := []httpapi.Param{
		{Name: "follow", Doc: "true: continue with new lines."},
		{Name: "tail", Doc: "Number of last lines to return. Defaults to all lines."},
		httpapi.LogSinceParam,
		httpapi.LogUntilParam,
		httpapi.LogGrepParam,
		{Name: "timestamps", Doc: "true: start each line with its time."},
	}
	profileQuery := []httpapi.Param{
		{Name: "type", Doc: "cpu, heap or goroutine."},
		{Name: "duration", Doc: "Only for cpu: how long to record, at most 1m. Defaults to 5s."},
	}

	return []httpapi.Route{
		{
			Pattern:    "GET /v1/nodes/{name}/logs",
			Kind:       state.Nodes,
			Permission: api.VerbLogs,
			Degraded:   true,
			Serve:      s.nodes.ServeNodeDaemon("logs"),
			Summary:    "Read the log of the supervisor, the agent, containerd and the edge of a node",
			Media:      "text/plain",
			Query:      logQuery,
		},
		{
			Pattern:    "GET /v1/nodes/{name}/profile",
			Kind:       state.Nodes,
			Permission: api.VerbLogs,
			Degraded:   true,
			Serve:      s.nodes.ServeNodeDaemon("profile"),
			Summary:    "Read a profile of the agent of a node, in the format of pprof",
			Media:      "application/octet-stream",
			Query:      profileQuery,
		},
		{
			Pattern:    "GET /v1/servers/{name}/logs",
			Kind:       state.Servers,
			Permission: api.VerbLogs,
			Degraded:   true,
			Serve:      s.nodes.ServeServerDaemon("logs", s.serveOwnLog),
			Summary:    "Read the log of a server",
			Media:      "text/plain",
			Query:      logQuery,
		},
		{
			Pattern:    "GET /v1/servers/{name}/profile",
			Kind:       state.Servers,
			Permission: api.VerbLogs,
			Degraded:   true,
			Serve:      s.nodes.ServeServerDaemon("profile", serveOwnProfile),
			Summary:    "Read a profile of a server, in the format of pprof",
			Media:      "application/octet-stream",
			Query:      profileQuery,
		},
		{
			Pattern:    "GET /v1/servers/{name}/metrics",
			Kind:       state.Servers,
			Permission: api.VerbRead,
			Degraded:   true,
			Serve:      s.nodes.ServeServerDaemon("metrics", s.serveMetrics),
			Summary:    "Read the Prometheus metrics of a server",
			Media:      "text/plain",
		},
	}
}

func (s *Server) serveOwnLog(w http.ResponseWriter, r *request) error {
	return diagnostics.ServeLog(w, r.Request, s.cfg.DaemonLog)
}

func serveOwnProfile(w http.ResponseWriter, r *request) error {
	return diagnostics.ServeProfile(w, r.Request)
}
