package objects

import (
	"net/http"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/kinds"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/idempotency"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// servePut handles PUT of an object.
func (h *Handler) servePut(w http.ResponseWriter, r *httpapi.Request) error {
	verb := api.VerbWrite
	if r.IsDryRun {
		verb = api.VerbPlan
	}

	if err := auth.Authorize(r.By, r.Action(verb, nil)); err != nil {
		return err
	}

	// Key is called only to reject an impossible name.
	if _, err := r.Key(); err != nil {
		return err
	}

	pre, err := parsePrecondition(r)
	if err != nil {
		return err
	}

	raw, err := httpapi.ReadBody(w, r, api.MaxRequest)
	if err != nil {
		return err
	}

	in, err := admission.ParseSpec(r.Kind, r.PathValue("namespace"), r.PathValue("name"), raw)
	if err != nil {
		return err
	}

	if err := parseWriteOptions(r, in); err != nil {
		return err
	}

	return h.commit(w, r, func(t *admission.Txn) (*state.Object, int, error) {
		o, created, err := admission.PutSpec(t, in, pre)
		if created {
			return o, http.StatusCreated, err
		}

		return o, http.StatusOK, err
	})
}

// parseWriteOptions sets the fields of in that come from the query of a PUT.
func parseWriteOptions(r *httpapi.Request, in *admission.Write) error {
	if err := parseDigests(r, in); err != nil {
		return err
	}

	query := r.URL.Query()
	in.Accepted = query["accept"]

	if text := query.Get("rollout"); text != "" {
		number, err := strconv.ParseInt(text, 10, 64)
		if err != nil || number <= 0 {
			return api.Errorf(api.BadRequest,
				"rollout must be the number of a rollout in the app's history, got %q", text)
		}

		in.RestoreRollout = number
	}

	switch images := query.Get("images"); images {
	case "":
	case "resolve":
		in.ResolveImages = true
	default:
		return api.Errorf(api.BadRequest,
			"images must be \"resolve\" to resolve the image tags again, or empty, got %q", images)
	}

	// A takeover makes another Terraform resource the manager of an existing object. With the parameter replaces, the
	// object starts over like a new one. With adopt, it continues as it is.
	in.Takeover = admission.Takeover{Replaced: parseClaim(r, "replaces"), Adopt: r.Flag("adopt")}

	return nil
}

// parseDigests sets the digests of in from the parameters digest=IMAGE@DIGEST.
func parseDigests(r *httpapi.Request, in *admission.Write) error {
	for _, text := range r.URL.Query()["digest"] {
		if image, err := api.ParseImage(text); err != nil || image.Digest == "" {
			return api.Errorf(api.BadRequest,
				"digest must be an image of the spec with its digest, such as nginx:1.27@sha256:…, got %q", text)
		}

		if in.Digests == nil {
			in.Digests = map[string]string{}
		}

		reference, digest, _ := strings.Cut(text, "@")
		in.Digests[reference] = digest
	}

	return nil
}

// parsePrecondition parses the headers If-None-Match: * and If-Match: GENERATION, and the parameter claim.
// A claim identifies the resource that manages an object, such as a resource in a Terraform state.
func parsePrecondition(r *httpapi.Request) (pre admission.Precondition, err error) {
	if v := r.Header.Get("If-None-Match"); v != "" {
		if v != "*" {
			return pre, api.Errorf(api.BadRequest, "If-None-Match must be * (create only), got %q", v)
		}

		pre.CreateOnly = true
	}

	if v := strings.Trim(r.Header.Get("If-Match"), `"`); v != "" {
		pre.Generation, err = strconv.ParseInt(v, 10, 64)
		if err != nil || pre.Generation <= 0 {
			return pre, api.Errorf(api.BadRequest,
				"If-Match must be the generation of the object when it was read, got %q", v)
		}
	}

	pre.Claim = parseClaim(r, "claim")

	return pre, nil
}

// commit runs stage in a transaction and responds with the object and HTTP status that it returns.
// With ?dry_run=true nothing is written.
func (h *Handler) commit(
	w http.ResponseWriter, r *httpapi.Request, stage func(*admission.Txn) (*state.Object, int, error),
) error {
	run := h.Admission.Commit
	if r.IsDryRun {
		run = h.Admission.DryRun
	}

	var response idempotency.Response
	request := h.Idempotency.Begin(r)

	revision, err := run(r.Context(), r.By, func(t *admission.Txn) error {
		return request.Do(t, func() (idempotency.Record, error) {
			o, code, err := stage(t)
			if err != nil {
				return idempotency.Record{}, err
			}

			response = idempotency.Response{Code: code, Object: o}

			return idempotency.Record{Key: o.Key, Code: code, Delete: t.IsRemoved(o.Key)}, nil
		})
	})
	if err != nil {
		return err
	}

	response.Revision = revision

	// A retry with a known idempotency key gets the result of the first request.
	if request.IsRepeated() {
		response, err = request.Result(r.Context())
		if err != nil {
			return err
		}
	}

	await := kinds.Rules.Of(response.Object.Kind).AwaitRemoval
	if await != nil && r.Method == http.MethodDelete && !r.IsDryRun {
		if err := await(r.Context(), h.Admission, r.Ref()); err != nil {
			return err
		}
	}

	response.Object = hideLogLines(r.By, response.Object)
	body := response.Object.Body

	// An object that this transaction has staged has no revision yet. The cache shares it by now, so only a copy may be
	// changed.
	if response.Object.Meta.Revision == 0 {
		written := response.Object.Copy()
		written.Meta.Revision = response.Revision
		body = written.Encode()
	}

	if r.By.Role == state.RoleUser && !auth.CanRead(r.By, response.Object.Ref()) {
		body = encodeIdentity(response.Object)
	}

	setETag(w, response.Object)
	httpapi.Respond(w, response.Code, response.Revision, body)

	return nil
}

// encodeIdentity returns an object without its contents, for callers that may write or plan it but not read it.
func encodeIdentity(o *state.Object) []byte {
	meta := api.Meta{Name: o.Meta.Name, Namespace: o.Meta.Namespace, UID: o.Meta.UID, Generation: o.Meta.Generation}
	return (&state.Object{Kind: o.Kind, Meta: &meta, Spec: []byte(`{}`)}).Encode()
}

// maxStatusRequest is lower than api.MaxRequest, because no quota bounds what a node reports.
const maxStatusRequest = 1 << 20

// serveStatus handles PUT of an object's status, or of one part of the status if part is not empty.
// The rest of the body is ignored. Status fields that this server's version does not know are
// preserved. admission.PutStatus authorizes the write, because the rights of a node depend on the stored object.
func (h *Handler) serveStatus(w http.ResponseWriter, r *httpapi.Request, part string) error {
	key, err := r.Key()
	if err != nil {
		return err
	}

	raw, err := httpapi.ReadBody(w, r, maxStatusRequest)
	if err != nil {
		return err
	}

	ref := r.Ref()

	in, err := admission.ParseStatus(r.Kind, ref.Namespace, ref.Name, raw, httpapi.CheckerFor(r.By))
	if err != nil {
		return err
	}

	return h.commit(w, r, func(t *admission.Txn) (*state.Object, int, error) {
		o, err := admission.PutStatus(t, key, in, part)
		return o, http.StatusOK, err
	})
}

// parseClaim returns the claim in a query parameter, or nil without the parameter. An empty
// parameter means an object without a claim.
func parseClaim(r *httpapi.Request, param string) *api.Claim {
	if !r.URL.Query().Has(param) {
		return nil
	}

	return new(api.Claim(r.URL.Query().Get(param)))
}

// serveDelete handles DELETE of an object. admission.DeleteObject authorizes it.
func (h *Handler) serveDelete(w http.ResponseWriter, r *httpapi.Request) error {
	if _, err := r.Key(); err != nil {
		return err
	}

	pre, err := parsePrecondition(r)
	if err != nil {
		return err
	}

	if kinds.Rules.Of(r.Kind).ContainsObjects {
		// The transaction checks with the cache whether the object is empty. Update the cache first.
		if _, err := r.Latest(h.Cache); err != nil {
			return err
		}
	}

	// A controller sets Final to remove an object that is marked as deleted, after it has cleaned up. Force also
	// deletes a volume that is mounted or on a dead node, and a namespace with objects.
	d := admission.Deletion{
		UID:        r.URL.Query().Get("uid"),
		Generation: pre.Generation,
		Claim:      pre.Claim,
		Final:      r.Flag("final"),
		Force:      r.Flag("force"),
	}

	return h.commit(w, r, func(t *admission.Txn) (*state.Object, int, error) {
		o, err := admission.DeleteObject(t, r.Kind, r.Ref(), d)
		return o, http.StatusOK, err
	})
}

// serveUnprotect handles DELETE of an object's protection: the object can be deleted for an
// hour, and its declared spec stays. Like a change of deletion_protection, this takes the
// permission to write the object. The permission to delete is not enough.
func (h *Handler) serveUnprotect(w http.ResponseWriter, r *httpapi.Request) error {
	return h.changeExisting(w, r, api.VerbWrite, func(t *admission.Txn, old *state.Object) (*state.Object, error) {
		next := old.Copy()
		next.Meta.UnprotectedUntil = t.Now.Add(api.UnprotectedFor)

		return next, t.Put(next)
	})
}

// changeExisting commits a change of the request's object, if the caller has the permission.
func (h *Handler) changeExisting(
	w http.ResponseWriter, r *httpapi.Request, verb api.Verb,
	change func(*admission.Txn, *state.Object) (*state.Object, error),
) error {
	key, err := r.Key()
	if err != nil {
		return err
	}

	return h.commit(w, r, func(t *admission.Txn) (*state.Object, int, error) {
		old := t.Read(key)
		if err := auth.Authorize(t.By, r.Action(verb, old)); err != nil {
			return nil, 0, err
		}

		if old == nil {
			return nil, 0, t.Missing(r.Ref())
		}

		o, err := change(t, old)

		return o, http.StatusOK, err
	})
}
