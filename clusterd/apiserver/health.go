package apiserver

import (
	"context"
	"net/http"
	"reflect"
	"strconv"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/flowcontrol"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// metaRoutes returns the routes about this server and its caller.
func (s *Server) metaRoutes() []httpapi.Route {
	return []httpapi.Route{
		{
			Pattern:    "GET /v1/me",
			Permission: api.VerbRead,
			Serve:      s.authenticator.serveMe,
			Summary:    "Read who the caller is, and what it may do",
			Out:        reflect.TypeFor[api.Me](),
			Header:     []httpapi.Param{httpapi.AllowStaleHeader},
		},
		{
			Pattern:    "GET /v1/openapi.json",
			Permission: api.VerbRead,
			Serve:      s.serveOpenAPI,
			Summary:    "Read this document",
			Media:      "application/json",
		},
		{
			Pattern:    "GET /metrics",
			Permission: api.VerbRead,
			Degraded:   true,
			Serve:      s.serveMetrics,
			Summary:    "Read the Prometheus metrics of this server",
			Media:      "text/plain",
		},
		{
			Pattern:    "GET /healthz",
			Public:     true,
			Permission: api.VerbRead,
			Serve:      s.serveHealth,
			Summary:    "Check that the server process responds",
			Media:      "text/plain",
		},
		{
			Pattern:    "GET /readyz",
			Public:     true,
			Permission: api.VerbRead,
			Serve:      s.serveReady,
			Summary:    "Check that the server can read and write",
			Media:      "text/plain",
		},
	}
}

// serveHealth serves GET /healthz. It succeeds while the process can respond.
func (s *Server) serveHealth(w http.ResponseWriter, _ *request) error {
	w.Write([]byte("ok\n"))
	return nil
}

// readyTimeout is the time that GET /readyz waits for the store. Load balancers and probes usually
// wait longer.
const readyTimeout = 2 * time.Second

// serveReady serves GET /readyz. It succeeds if the server can read and write. Another server also learns how many
// nodes this one reaches.
func (s *Server) serveReady(w http.ResponseWriter, r *request) error {
	ctx, cancel := context.WithTimeout(r.Context(), readyTimeout)
	defer cancel()

	if _, err := s.cache.Latest(ctx); err != nil {
		return api.Errorf(api.Unready, "the store does not respond yet")
	}

	if id, ok := s.authenticator.identifyPeer(r.TLS); ok && id.Role == state.RoleServer && s.cfg.CountNodes != nil {
		w.Header().Set(api.HeaderNodes, strconv.Itoa(s.cfg.CountNodes()))
	}

	w.Write([]byte("ok\n"))

	return nil
}

// degradedTimeout is how long a route with Degraded waits for the store, before it authenticates its caller with the
// last known state. GET /metrics queries the store again after that.
const degradedTimeout = time.Second

// serveMetrics serves GET /metrics.
func (s *Server) serveMetrics(w http.ResponseWriter, r *request) error {
	if err := auth.Authorize(r.By, auth.Action{Verb: api.VerbRead, Kind: state.Servers}); err != nil {
		return err
	}

	if s.cfg.Metrics == nil {
		return api.Errorf(api.NotFound, "metrics are not enabled on this server")
	}

	s.cfg.Metrics.ServeHTTP(w, r.Request)

	return nil
}

// Meter measures requests. Watches and other requests that last as long as their client wants are
// not measured.
type Meter interface {
	// ObserveRequest records the duration and the HTTP status of a request. kind is empty for a batch.
	ObserveRequest(verb, kind string, code int, took time.Duration)
}

// measure reports a request to the meter. Routes opt out by having no Operation. A watch needs its own check, because
// it shares the route of a list.
func (s *Server) measure(r *request, code int, took time.Duration) {
	if s.cfg.Meter == nil || r.Operation == "" || r.Flag("watch") {
		return
	}

	kind := ""
	if r.Kind != nil {
		kind = r.Kind.Info.Name
	}

	s.cfg.Meter.ObserveRequest(r.Operation, kind, code, took)
}

// Stats are the current figures of a server, for its metrics.
type Stats struct {
	IsLeader  bool
	IsPassive bool  // the cluster was restored, and not activated
	Level     int   // level of the cluster
	Watches   int   // open watches
	Revision  int64 // newest store revision in the cache
	// Behind is the number of store revisions that the cache lacks, or -1 if the store does not
	// respond.
	Behind   int64
	Requests flowcontrol.Stats // load of flow control
	// Transactions is the number of transactions that the store has accepted from this server since
	// it started. Conflicts is the number that the store rejected because of a concurrent write.
	Transactions, Conflicts           int64
	StoreSize, StoreInUse, StoreQuota int64 // bytes; 0 without a quota
}

// Stats returns the current figures of the server.
func (s *Server) Stats(ctx context.Context) Stats {
	stats := Stats{
		IsLeader: s.leadership.IsLeader(),
		Watches:  s.cache.CountWatchers(),
		Behind:   -1,
	}
	stats.Transactions, stats.Conflicts = s.committer.Transactions()
	stats.Requests.Rejected = s.overBudget.Load()

	for _, queue := range []*flowcontrol.Queue{s.userQueue, s.adminQueue} {
		load := queue.Stats()
		stats.Requests.InUse += load.InUse
		stats.Requests.Queued += load.Queued
		stats.Requests.Rejected += load.Rejected
	}

	if snap := s.cache.Current(); snap != nil {
		stats.Revision = snap.Revision
		stats.IsPassive = snap.IsPassive()

		if level, err := snap.ClusterLevel(); err == nil {
			stats.Level = level.Level
		}
	}

	if newest, err := s.store.Revision(ctx); err == nil {
		stats.Behind = max(0, newest-stats.Revision)
	}

	if usage := s.space.Last(); usage != nil {
		stats.StoreSize = usage.Size
		stats.StoreInUse = usage.InUse
		stats.StoreQuota = usage.Quota
	}

	return stats
}
