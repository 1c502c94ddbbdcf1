package problems

import (
	"maps"
	"net/http"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// Routes returns the route of the current problems.
func (f *Finder) Routes() []httpapi.Route {
	return []httpapi.Route{{
		Pattern:    "GET /v1/status",
		Permission: api.VerbRead,
		Serve:      f.serveStatus,
		Summary: "List the current problems, and the objects that are not healthy. " +
			"Only objects that the caller may read are included",
		Out:    reflect.TypeFor[api.ClusterStatus](),
		Header: []httpapi.Param{httpapi.AllowStaleHeader},
		Query: []httpapi.Param{
			{Name: "namespace", Doc: "Only objects of this namespace, and those without one, such as nodes."},
			{Name: "bypasses", Doc: "true: also list the ways around the protections of routes."},
			{Name: "stale", Doc: "true: accept an answer that is up to ten seconds old. Use it if you poll."},
		},
	}}
}

// serveStatus answers GET /v1/status.
func (f *Finder) serveStatus(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role == state.RoleNode || r.By.Role == state.RoleServer {
		return api.Errorf(api.Denied, "%s may not read the problems of the cluster: only users may", r.By.Identity)
	}

	query := r.URL.Query()
	if err := httpapi.CheckParameters(query, "namespace", "bypasses", "stale"); err != nil {
		return err
	}

	snap, err := r.Snapshot(f.cache)
	if err != nil {
		return err
	}

	found, err := f.find(r.Context(), snap, r.Flag("stale"))
	if err != nil {
		return err
	}

	reader := reader{by: r.By, namespace: query.Get("namespace")}
	status := api.ClusterStatus{
		Problems:   reader.selectProblems(found.report),
		States:     reader.selectStates(found.report.States),
		NotChecked: reader.listUnreadable(snap),
	}

	// No stored object has this problem, because nothing can be written.
	if r.LastKnown != nil {
		status.Problems = slices.Insert(status.Problems, 0, describeStale(r.Stale))
	}

	for _, note := range found.report.Notes {
		if reader.isShown(note.Object) {
			status.Notes = append(status.Notes, hideDetail(r.By, note))
		}
	}

	if r.Flag("bypasses") {
		bypasses := found.listBypasses(f.cache)

		status.Bypasses = reader.selectBypasses(bypasses)
	}

	httpapi.Respond(w, http.StatusOK, found.revision, state.Marshal(status))

	return nil
}

// describeStale returns the problem of a server that has only its last known state. It concerns every reader.
func describeStale(stale api.Stale) api.Finding {
	p := api.Finding{
		Object:   api.Ref{Kind: "Cluster", Name: "store"},
		Reason:   api.ReasonServerDown,
		Severity: api.StateFailing,
		Message:  "is unavailable: " + stale.Cause,
		Detail: "until it is back, nothing can be changed, and no pod is replaced; " +
			"other problems are shown as server " + stale.Server + " last knew them",
	}
	if len(stale.Missing) > 0 {
		p.Message += "; missing servers: " + strings.Join(stale.Missing, ", ")
	}

	return p
}

// reader selects what a caller has asked for, and may read.
type reader struct {
	by        state.Caller
	namespace string // "" for all
}

func (r reader) canReadKind(kind *state.Kind, namespace string) bool {
	return auth.IsAllowed(r.by, auth.Action{Verb: api.VerbRead, Kind: kind, Namespace: namespace})
}

// isShown reports whether the reader gets the problems and the state of an object.
func (r reader) isShown(object api.Ref) bool {
	if object.Kind == "Cluster" { // a passive cluster starts no scheduled jobs, which concerns everybody
		return true
	}

	if object == api.NetworkRef && r.canReadKind(state.Nodes, "") {
		return true // its problems are those of nodes, and readers of nodes get no covered problems instead
	}

	namespace := object.Namespace
	if object.Kind == api.Namespaces.Name {
		namespace = object.Name
	}

	isInNamespace := r.namespace == "" || namespace == "" || namespace == r.namespace

	return isInNamespace && auth.CanRead(r.by, object)
}

func (r reader) selectProblems(report explain.Report) []api.Finding {
	problems := []api.Finding{} // the JSON has [] instead of null
	for _, p := range report.SelectProblems(r.isShown) {
		problems = append(problems, hideDetail(r.by, p))
	}

	return problems
}

func (r reader) selectStates(all []api.ObjectState) (states []api.ObjectState) {
	canReadNodes := r.canReadKind(state.Nodes, "")

	for _, s := range all {
		if !canReadNodes {
			s.WaitsFor = nil
		}

		if r.isShown(s.Object) {
			states = append(states, s)
		}
	}

	return states
}

func (r reader) selectBypasses(all []api.Bypass) (bypasses []api.Bypass) {
	for _, b := range all {
		namespace := b.Route.Namespace

		// Only an open rule follows from the route alone.
		canReadBackend := r.canReadKind(state.Apps, namespace) &&
			r.canReadKind(state.KindOf(api.Services), namespace) &&
			auth.CanRead(r.by, api.Namespaces.Ref("", namespace))
		if r.isShown(b.Route) && (b.Kind == api.BypassByRule || canReadBackend) {
			bypasses = append(bypasses, b)
		}
	}

	return bypasses
}

// listUnreadable returns what the reader may not read, such as "nodes, servers" and "apps outside of shop".
func (r reader) listUnreadable(snap *state.Snapshot) (unreadable []string) {
	denied := map[string][]string{} // plurals of kinds, by scope: "" or " outside of shop"

	var namespaces []string // in which the reader may read some kind

	for _, k := range explain.ProblemKinds {
		kind := state.KindOf(k)

		namespace := ""
		if kind.Namespaced() {
			namespace = r.namespace
		}

		if r.canReadKind(kind, namespace) {
			continue
		}

		scope := ""

		if kind.Namespaced() && namespace == "" {
			if namespaces == nil {
				namespaces = auth.ReadableNamespaces(r.by, snap)
			}

			isDenied := func(namespace string) bool { return !r.canReadKind(kind, namespace) }
			if readable := slices.DeleteFunc(slices.Clone(namespaces), isDenied); len(readable) > 0 {
				scope = " outside of " + strings.Join(readable, ", ")
			}
		}

		denied[scope] = append(denied[scope], kind.Info.Plural)
	}

	for _, scope := range slices.Sorted(maps.Keys(denied)) {
		unreadable = append(unreadable, strings.Join(denied[scope], ", ")+scope)
	}

	return unreadable
}

// hideDetail returns a finding without what it quotes from other objects, unless the caller may read those.
func hideDetail(by state.Caller, p api.Finding) api.Finding {
	namespace := p.Object.Namespace
	r := reader{by: by}

	switch {
	case namespace != "" && !r.canReadKind(state.Pods, namespace):
		return p.Redact()
	case p.Reason == api.ReasonDiskNearlyFull && !r.canReadKind(state.Images, ""): // it names another namespace
		return p.Redact()
	case auth.CanReadLogs(by, namespace):
	case p.Reason == api.ReasonJobFailed && p.Severity == "": // the detail of a record may quote the log
		return p.Redact()
	default:
		p.Log = nil
	}

	return p
}
