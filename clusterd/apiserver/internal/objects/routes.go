package objects

import (
	"net/http"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/kinds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// Parameters of writes. A claim (api.Claim) marks an object as managed by one Terraform resource, so that the resource
// of another state does not change or delete it by accident.
var (
	digestParam = httpapi.Param{
		Name: "digest",
		Doc:  "Image of an app or job with the digest to use for it, such as nginx:1.27@sha256:…. It may be repeated.",
	}
	versionParams = []httpapi.Param{
		digestParam,
		{Name: "accept", Doc: "Undone image that the write may bring back, such as image/shop:1. It may be repeated."},
		{Name: "images", Doc: "resolve: resolve the image tags of an app or job again."},
		{Name: "rollout", Doc: "Number of the earlier rollout of an app or job that the write restores."},
	}
	ifMatch = httpapi.Param{
		Name: "If-Match",
		Doc:  "Generation that the object must have, or the request fails with 412.",
	}
	requestID = httpapi.Param{
		Name: api.HeaderRequestID,
		Doc:  "Idempotency key of the write. A repeated request with the same key returns the result of the first one.",
	}
	fence = httpapi.Param{
		Name: api.HeaderFence,
		Doc:  "Revision of the leader's fencing key. The write fails if another server has become the leader.",
	}
	originParam = httpapi.Param{
		Name: api.HeaderOrigin,
		Doc: "Run that makes the write, stored as meta.origin: workspace, run, " +
			"commit and url in the form of a query string, such as run=42&commit=3f2c1d0.",
	}
	locationParam = httpapi.Param{
		Name: api.HeaderLocation,
		Doc:  "Location of the writer's Terraform state, stored as meta.claimed_from with a new claim.",
	}
	writeHeaders    = []httpapi.Param{requestID, fence}
	ownershipParams = []httpapi.Param{
		{
			Name: "claim",
			Doc:  "Change an existing object only if it has this claim, or no claim if the value is empty.",
		},
		{
			Name: "replaces",
			Doc: "Claim that the object must have. The writer replaces the resource with this claim: " +
				"the object gets the next claim, apps restart, jobs run again, and secrets are generated again.",
		},
		{
			Name: "adopt",
			Doc:  "true: take over an existing object from the resource that manages it. The object gets a new claim.",
		},
	}
)

// Routes returns the routes that read and write objects.
func (h *Handler) Routes() (all []httpapi.Route) {
	for _, k := range api.Kinds {
		all = append(all, h.kindRoutes(state.KindOf(k))...)
	}

	return slices.Concat(
		all,
		h.namespaceRoutes(),
		h.rebalanceRoutes(),
		h.oneOffRoutes(),
		h.leftoverRoutes(),
		h.batchRoutes(),
		h.effectRoutes(),
		h.volumeRoutes(),
		h.contentRoutes(),
		h.nodeStreamRoutes(),
	)
}

// kindRoutes returns the routes of a kind.
func (h *Handler) kindRoutes(k *state.Kind) []httpapi.Route {
	collection := "/v1/" + k.Info.Plural
	rows := []httpapi.Route{h.listRoute(k, collection)}

	if k.Namespaced() {
		collection = "/v1/namespaces/{namespace}/" + k.Info.Plural
		rows = append(rows, h.listRoute(k, collection))
	}

	one := collection + "/{name}"
	rows = slices.Concat(rows, h.commonRoutes(k, one), h.optionalRoutes(k, one))

	for i := range rows {
		rows[i].Kind = k
		if rows[i].Out == nil {
			rows[i].Out = k.Info.Object
		}
	}

	return rows
}

// listRoute returns the route that lists and watches the collection at path.
func (h *Handler) listRoute(k *state.Kind, path string) httpapi.Route {
	list := httpapi.Route{
		Pattern:    "GET " + path,
		Operation:  httpapi.OperationList,
		Permission: api.VerbRead,
		Serve:      h.serveList,
		Summary:    "List or watch " + k.Info.Plural,
		List:       true,
		Header: []httpapi.Param{
			httpapi.AllowStaleHeader,
			{Name: api.HeaderName, Doc: "Only with watch: stream only the changes of the object with this name."},
		},
		Query: []httpapi.Param{
			{Name: "label", Doc: "Only objects with this label, as key=value. It can be repeated."},
			{Name: "limit", Doc: "Maximum number of objects. The response has a value for continue if there are more."},
			{Name: "continue", Doc: "The value continue of the previous page."},
			{Name: "watch", Doc: "true: stream changes as lines of JSON."},
			{
				Name: "from",
				Doc: "Only with watch: stream changes after this revision. " +
					"Without it, the stream starts with all objects.",
			},
			httpapi.StaleParam,
		},
	}
	if doc := kinds.Rules.Of(k).BriefDoc; doc != "" {
		list.Query = append(list.Query, httpapi.Param{Name: viewParam, Doc: doc})
	}

	for _, name := range k.Info.Indexes {
		list.Query = append(list.Query, httpapi.Param{Name: name, Doc: "Only objects with this " + name + "."})
	}

	return list
}

// deleteRoute returns the route that deletes the object at path.
func (h *Handler) deleteRoute(k *state.Kind, path string) httpapi.Route {
	summary := "Delete one object"
	query := []httpapi.Param{
		{Name: "uid", Doc: "Delete only the object with this UID."},
		{
			Name: "claim",
			Doc: "Delete the object only if it has this claim, or no claim if the value is empty. " +
				"Otherwise the object is returned unchanged.",
		},
		{
			Name: "force",
			Doc:  "true: also delete a namespace with objects, or a volume that is mounted or on a dead node.",
		},
		httpapi.DryRunParam,
	}
	if k.Info.TwoStep {
		summary = "Request the deletion of one object. It is removed when nothing depends on it any more"
		query = append(query, httpapi.Param{
			Name: "final",
			Doc:  "true: remove an object whose deletion was requested. Only controllers may use it.",
		})
	}

	return httpapi.Route{
		Pattern:    "DELETE " + path,
		Operation:  "delete",
		Permission: api.VerbDelete,
		Serve:      h.serveDelete,
		Summary:    summary,
		Query:      query,
		Header:     append([]httpapi.Param{ifMatch, originParam}, writeHeaders...),
	}
}

// commonRoutes returns the routes that every object has at its path one.
func (h *Handler) commonRoutes(k *state.Kind, one string) []httpapi.Route {
	return []httpapi.Route{
		{
			Pattern:    "GET " + one,
			Operation:  "get",
			Permission: api.VerbRead,
			Serve:      h.serveGet,
			Summary:    "Read one object",
			Query:      []httpapi.Param{httpapi.StaleParam},
			Header:     []httpapi.Param{httpapi.AllowStaleHeader},
		},
		{
			Pattern:    "PUT " + one,
			Internal:   k.Info.Derived,
			Operation:  "put",
			Permission: api.VerbWrite,
			Serve:      h.servePut,
			Summary:    "Create one object, or replace its spec and labels",
			In:         k.Info.Object,
			Query:      slices.Concat([]httpapi.Param{httpapi.DryRunParam}, versionParams, ownershipParams),
			Header: append(
				[]httpapi.Param{httpapi.IfAbsentHeader, ifMatch, originParam, locationParam}, writeHeaders...,
			),
		},
		h.deleteRoute(k, one),
		{
			Pattern:    "PUT " + one + "/status",
			Internal:   true,
			Operation:  "status",
			Permission: api.VerbStatus,
			Routine:    true,
			Serve:      h.statusHandler(""),
			Summary:    "Replace the status of one object",
			In:         k.Info.Object,
			Header:     writeHeaders,
		},
	}
}

// optionalRoutes returns the routes below the path one that only the objects of some kinds have.
func (h *Handler) optionalRoutes(k *state.Kind, one string) (rows []httpapi.Route) {
	// Only the system writes derived kinds, so Terraform never plans or replaces their objects.
	if !k.Info.Derived {
		rows = append(rows, httpapi.Route{
			Pattern:    "POST " + one + "/replacements",
			Internal:   true,
			Operation:  "note-replacement",
			Permission: api.VerbWrite,
			Serve:      h.serveNoteReplacement,
			Summary:    "Note that a plan replaces the resource that manages the object. The object does not change",
			In:         reflect.TypeFor[api.Replacement](),
			Status:     http.StatusNoContent,
		}, httpapi.Route{
			Pattern:    "GET " + one + "/replacements",
			Internal:   true,
			Operation:  "replacements",
			Permission: api.VerbRead,
			Serve:      h.serveReplacements,
			Summary:    "List the planned replacements of the resource that manages the object",
			Out:        reflect.TypeFor[api.Replacements](),
		}, httpapi.Route{
			Pattern:    "POST " + one + "/plan",
			Internal:   true,
			Operation:  "plan",
			Permission: api.VerbPlan,
			Serve:      h.servePlan,
			Summary:    "Compute the effects of a write without writing",
			In:         k.Info.Object,
			Out:        reflect.TypeFor[api.WritePlan](),
			Query: []httpapi.Param{
				{Name: "replaces", Doc: "Name of an object of this kind that is deleted first, as in a rename."},
				{Name: "replaces_namespace", Doc: "Namespace of that object."},
				{
					Name: "only_images",
					Doc: "true: for an app or job, return only the current digests of the images, " +
						"as for a new object.",
				},
				digestParam,
			},
		})
	}

	if k.Info.HasProtection() {
		rows = append(rows, httpapi.Route{
			Pattern:    "DELETE " + one + "/protection",
			Operation:  "unprotect",
			Permission: api.VerbWrite,
			Serve:      h.serveUnprotect,
			Summary:    "Allow the deletion of the object for an hour, despite its deletion_protection",
			Out:        k.Info.Object,
			Header:     writeHeaders,
		})
	}

	if explain.IsSupported(k.Info.Name) {
		rows = append(rows, httpapi.Route{
			Pattern:    "GET " + one + "/why",
			Operation:  "why",
			Permission: api.VerbRead,
			Serve:      h.serveExplanation,
			Summary:    "Explain the state of the object, and how to fix problems",
			Out:        reflect.TypeFor[api.Explanation](),
			Header:     []httpapi.Param{httpapi.AllowStaleHeader},
			Query:      []httpapi.Param{httpapi.StaleParam, requestsParam, errorsParam},
		})
	}

	// A part is a key of the status that has a writer of its own.
	for _, part := range k.Info.Parts {
		verb := kinds.Rules.Of(k).VerbOfPart(part)
		rows = append(rows, httpapi.Route{
			Pattern:    "PUT " + one + "/" + part,
			Internal:   verb == api.VerbStatus,
			Operation:  "status",
			Permission: verb,
			Routine:    true,
			Serve:      h.statusHandler(part),
			Summary:    "Replace the " + part + " in the status of one object",
			In:         k.Info.Object,
			Header:     writeHeaders,
		})
	}

	return rows
}

// statusHandler returns the handler that writes one part of a status, or the status itself if part is "".
func (h *Handler) statusHandler(part string) httpapi.Handler {
	return func(w http.ResponseWriter, r *httpapi.Request) error { return h.serveStatus(w, r, part) }
}
