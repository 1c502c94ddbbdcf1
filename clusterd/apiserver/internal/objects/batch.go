package objects

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"reflect"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/idempotency"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

func (h *Handler) batchRoutes() []httpapi.Route {
	return []httpapi.Route{
		{
			Pattern:    "POST /v1/batch",
			Internal:   true,
			Operation:  "batch",
			Permission: api.VerbWrite,
			Routine:    true, // batches of nodes skip flow control and the audit log
			Serve:      h.serveBatch,
			Summary:    "Make several writes in one transaction",
			In:         reflect.TypeFor[api.Batch](),
			Out:        reflect.TypeFor[api.BatchAnswer](),
			Header:     writeHeaders,
		},
	}
}

// stagedWrite adds one write of a batch to a transaction. It was validated as far as that is
// possible without the state of the cluster.
type stagedWrite func(t *admission.Txn) error

// serveBatch handles POST /v1/batch. It applies all writes in one transaction, or none.
func (h *Handler) serveBatch(w http.ResponseWriter, r *httpapi.Request) error {
	batch, err := httpapi.DecodeBody[api.Batch](w, r, api.MaxRequest, strictjson.Check)
	if err != nil {
		return err
	}

	writes, err := prepareWrites(r, batch.Writes)
	if err != nil {
		return err
	}

	request := h.Idempotency.Begin(r)

	revision, err := h.Admission.Commit(r.Context(), r.By, func(t *admission.Txn) error {
		return request.Do(t, func() (idempotency.Record, error) {
			return idempotency.Record{Code: http.StatusOK}, stageBatch(t, batch.Preconditions, writes)
		})
	})
	if errors.Is(err, store.ErrTooManyOps) {
		return api.Errorf(api.TooLarge, "%s: split the batch into smaller ones", err)
	}

	if err != nil {
		return err
	}

	// The retry of a batch that was already applied writes nothing. It gets the revision of the first attempt.
	if request.IsRepeated() {
		revision = request.Revision()
	}

	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(api.BatchAnswer{Revision: revision}))

	return nil
}

// prepareWrites prepares all writes of a batch, and adds them to the audit log.
func prepareWrites(r *httpapi.Request, ops []api.BatchWrite) ([]stagedWrite, error) {
	if len(ops) == 0 || len(ops) > api.MaxBatchWrites {
		return nil, state.InvalidField(api.Ref{}, "writes",
			"must have 1 to %d entries, got %d", api.MaxBatchWrites, len(ops))
	}

	var errs batchErrors
	writes := make([]stagedWrite, len(ops))
	for i, op := range ops {
		r.AddAuditedAction(describeWrite(op))

		write, err := prepareWrite(r.By, op)
		writes[i] = write
		errs.add(i, err)
	}

	return writes, errs.err()
}

// stageBatch checks the preconditions of a batch and stages its writes. It continues after a write
// that fails, to report all of them.
func stageBatch(t *admission.Txn, preconditions []api.BatchPrecondition, writes []stagedWrite) error {
	for i, p := range preconditions {
		if err := checkPrecondition(t, p); err != nil {
			return addErrorPath(fmt.Sprintf("preconditions[%d]", i), err)
		}
	}

	var errs batchErrors
	for i, write := range writes {
		errs.add(i, write(t))
	}

	return errs.err()
}

// describeWrite returns the verb and object of a write for the audit log. The reference is
// incomplete if the write is invalid.
func describeWrite(op api.BatchWrite) (api.Verb, api.Ref) {
	verb := api.VerbWrite
	raw := op.Put
	switch {
	case op.Delete != nil:
		if op.Delete.Final {
			return api.VerbFinalize, op.Delete.Ref
		}

		return api.VerbDelete, op.Delete.Ref
	case op.Bind != nil, op.CreatePods != nil:
		return describePodWrite(op)
	case op.Create != nil:
		raw = op.Create
	case op.Status != nil:
		verb = api.VerbStatus
		raw = op.Status
	}

	_, ref, _ := parseRef(raw) // prepareWrite reports the error

	return verb, ref
}

// prepareWrite authorizes and validates one write as far as that is possible without the state of
// the cluster.
func prepareWrite(by state.Caller, op api.BatchWrite) (stagedWrite, error) {
	if n := countOperations(op); n != 1 {
		return nil, api.Errorf(api.BadRequest,
			"must set exactly one of create, put, status, delete, bind and create_pods, got %d", n)
	}

	switch {
	case op.Status != nil:
		return prepareStatus(by, op.Status)
	case op.Delete != nil:
		return prepareDelete(op.Delete)
	case op.Bind != nil:
		return prepareBind(by, op.Bind)
	case op.CreatePods != nil:
		return preparePods(by, op.CreatePods)
	}

	return prepareSpec(by, op)
}

// countOperations returns how many of the alternatives of a write are set.
func countOperations(op api.BatchWrite) (n int) {
	alternatives := []bool{
		op.Create != nil, op.Put != nil, op.Status != nil, op.Delete != nil, op.Bind != nil, op.CreatePods != nil,
	}
	for _, isSet := range alternatives {
		if isSet {
			n++
		}
	}

	return n
}

// prepareSpec prepares a create or a put.
func prepareSpec(by state.Caller, op api.BatchWrite) (stagedWrite, error) {
	raw := op.Put
	if op.Create != nil {
		raw = op.Create
	}

	k, ref, err := parseRef(raw)
	if err != nil {
		return nil, err
	}

	action := auth.Action{Verb: api.VerbWrite, Kind: k, Namespace: ref.Namespace, Name: ref.Name}
	if err := auth.Authorize(by, action); err != nil {
		return nil, err
	}

	in, err := admission.ParseSpec(k, ref.Namespace, ref.Name, raw)
	if err != nil {
		return nil, err
	}

	in.RestoreRollout = op.Rollout

	return func(t *admission.Txn) error {
		_, _, err := admission.PutSpec(t, in, admission.Precondition{CreateOnly: op.Create != nil})
		return err
	}, nil
}

// prepareDelete prepares a deletion. DeleteObject authorizes it.
func prepareDelete(op *api.BatchDelete) (stagedWrite, error) {
	k, err := state.FindKind(op.Ref.Kind)
	if err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error {
		deletion := admission.Deletion{UID: op.UID, Final: op.Final, Force: op.Force}

		_, err := admission.DeleteObject(t, k, op.Ref, deletion)
		isGone := api.Is(err, api.NotFound) || api.Is(err, api.Precondition)
		if op.UID != "" && isGone {
			return nil // the object with this UID was deleted before; Precondition means that another has its name
		}

		return err
	}, nil
}

// prepareStatus prepares a write of an object's status. PutStatus authorizes it.
func prepareStatus(by state.Caller, raw json.RawMessage) (stagedWrite, error) {
	k, ref, err := parseRef(raw)
	if err != nil {
		return nil, err
	}

	in, err := admission.ParseStatus(k, ref.Namespace, ref.Name, raw, httpapi.CheckerFor(by))
	if err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error {
		_, err := admission.PutStatus(t, k.Key(ref.Namespace, ref.Name), in, "") // "": the main status, not a part
		return err
	}, nil
}

// parseRef returns the kind and the reference in the JSON of an object.
func parseRef(raw json.RawMessage) (*state.Kind, api.Ref, error) {
	var head struct {
		Kind string
		Meta struct{ Namespace, Name string }
	}
	if wire.Unmarshal(raw, &head) != nil {
		return nil, api.Ref{}, api.Errorf(api.BadRequest, "must be an object with kind, meta and spec")
	}

	k, err := state.FindKind(head.Kind)
	if err != nil {
		return nil, api.Ref{}, err
	}

	hasNamespace := httpapi.IsPlausibleName(head.Meta.Namespace)
	switch {
	case !httpapi.IsPlausibleName(head.Meta.Name):
		return nil, api.Ref{}, state.InvalidField(api.Ref{}, "meta.name", "must be a valid name")
	case k.Namespaced() && !hasNamespace:
		return nil, api.Ref{}, state.InvalidField(api.Ref{}, "meta.namespace", "must be a valid namespace")
	case !k.Namespaced() && hasNamespace:
		return nil, api.Ref{}, state.InvalidField(api.Ref{}, "meta.namespace",
			"must be empty: objects of kind %s have no namespace", k.Info.Name)
	}

	return k, k.Ref(head.Meta.Namespace, head.Meta.Name), nil
}

// checkPrecondition returns an error if the object in the transaction does not match p.
func checkPrecondition(t *admission.Txn, p api.BatchPrecondition) error {
	k, err := state.FindKind(p.Ref.Kind)
	if err != nil {
		return err
	}

	o := t.Read(k.Key(p.Ref.Namespace, p.Ref.Name))

	// The result reveals the state of the object, so the caller must be allowed to read it.
	err = auth.Authorize(t.By, auth.Action{
		Verb:      api.VerbRead,
		Kind:      k,
		Namespace: p.Ref.Namespace,
		Name:      p.Ref.Name,
		Object:    o,
	})
	if err != nil {
		return err
	}

	// A controller that lacks an unreadable app would remove its pods as orphans.
	if err := t.Base().CheckReadable(k.Key(p.Ref.Namespace, p.Ref.Name)); err != nil {
		return err
	}

	switch {
	case p.Absent && o == nil:
		return nil
	case p.Absent:
		return state.Conflict(api.Precondition, p.Ref, "already exists: %s", admission.DescribeLastWrite(o))
	case o == nil:
		return state.Conflict(api.Precondition, p.Ref, "does not exist")
	case p.UID != "" && p.UID != o.Meta.UID:
		return state.Conflict(api.Precondition, p.Ref, "was deleted and created again: its uid is %s, not %s",
			o.Meta.UID, p.UID)
	case p.Generation != 0 && p.Generation != o.Meta.Generation:
		return state.Conflict(api.Precondition, p.Ref, "generation is %d, not %d", o.Meta.Generation, p.Generation)
	case p.Revision != 0 && p.Revision != o.Meta.Revision:
		return state.Conflict(api.Precondition, p.Ref, "revision is %d, not %d", o.Meta.Revision, p.Revision)
	}

	return nil
}

// batchErrors combines the errors of the writes of a batch. The combined error has the code of the
// first one, and the fields of all.
type batchErrors struct {
	code     api.Code
	fields   api.Errors
	internal error // an error without an API code, which takes precedence
}

// add adds the error of write number i, unless it is nil.
func (b *batchErrors) add(i int, err error) {
	if err == nil {
		return
	}

	e, ok := errors.AsType[*api.Error](addErrorPath(fmt.Sprintf("writes[%d]", i), err))
	if !ok {
		b.internal = err
		return
	}

	b.code = cmp.Or(b.code, e.Code)

	b.fields = append(b.fields, e.Fields...)
}

func (b *batchErrors) err() error {
	if b.internal != nil || b.code == 0 {
		return b.internal
	}

	return &api.Error{
		Code:    b.code,
		Message: "the batch was not applied, because some of its writes failed",
		Fields:  b.fields,
	}
}

// addErrorPath prefixes the fields of an API error with path. The message of the error becomes the
// first field.
func addErrorPath(path string, err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return err
	}

	message := e.Message
	if e.Object != nil {
		message = e.Object.String() + ": " + message
	}

	fields := api.Errors{{Path: path, Message: message}}
	for _, f := range e.Fields {
		separator := "."
		if strings.HasPrefix(f.Path, "[") {
			separator = ""
		}

		f.Path = path + separator + f.Path
		fields = append(fields, f)
	}

	return &api.Error{Code: e.Code, Message: message, Fields: fields}
}
