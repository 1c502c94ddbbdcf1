package objects

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/idempotency"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/strictjson"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/wire"
)

// stagedWrite adds one write of a batch to a transaction. It was validated as far as that is
// possible without the state of the cluster.
type stagedWrite func(t *admission.Txn) error

// ServeBatch handles POST /v1/batch. It applies all writes in one transaction, or none.
func (h *Handler) ServeBatch(w http.ResponseWriter, r *httpapi.Request) error {
	b, err := httpapi.DecodeBody[api.Batch](w, r, api.MaxBatch, strictjson.Check)
	if err != nil {
		return err
	}

	if n := len(b.Writes); n == 0 || n > api.MaxBatchWrites {
		return state.Invalid(api.Ref{}, api.Errors{
			{Path: "writes", Message: fmt.Sprintf("must have 1 to %d entries, got %d", api.MaxBatchWrites, n)},
		})
	}

	writes := make([]stagedWrite, len(b.Writes))
	var errs batchErrors
	for i, op := range b.Writes {
		r.AddAuditedAction(describeWrite(op))
		var err error
		writes[i], err = prepareWrite(r.By, op)
		errs.add(i, err)
	}

	if err := errs.err(); err != nil {
		return err
	}

	once := h.Idempotency.Begin(r)

	revision, err := h.Admission.Commit(r.Context(), r.By, func(t *admission.Txn) error {
		return once.Do(t, func() (idempotency.Record, error) {
			for i, p := range b.Preconditions {
				if err := checkPrecondition(t, p); err != nil {
					return idempotency.Record{}, addErrorPath(fmt.Sprintf("preconditions[%d]", i), err)
				}
			}

			var errs batchErrors
			for i, write := range writes {
				errs.add(i, write(t))
			}

			return idempotency.Record{Code: http.StatusOK}, errs.err()
		})
	})
	if errors.Is(err, store.ErrTooManyOps) {
		return api.Errorf(api.TooLarge, "%s: split the batch into smaller ones", err)
	}

	if err != nil {
		return err
	}

	if once.IsRepeated() {
		revision = once.Revision()
	}

	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(api.BatchAnswer{Revision: revision}))

	return nil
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
	case op.Bind != nil:
		return api.VerbBind, api.Pods.Ref(op.Bind.Namespace, op.Bind.Pod)
	case op.CreatePods != nil:
		return verb, api.Ref{Kind: api.Pods.Name}
	case op.Create != nil:
		raw = op.Create
	case op.Status != nil:
		verb = api.VerbStatus
		raw = op.Status
	}

	k, ns, name, err := parseName(raw)
	if err != nil {
		return verb, api.Ref{}
	}

	return verb, k.Ref(ns, name)
}

// prepareWrite authorizes and validates one write as far as that is possible without the state of
// the cluster.
func prepareWrite(by state.Caller, op api.BatchWrite) (stagedWrite, error) {
	set := 0
	for _, isSet := range []bool{
		op.Create != nil, op.Put != nil, op.Status != nil, op.Delete != nil, op.Bind != nil, op.CreatePods != nil,
	} {
		if isSet {
			set++
		}
	}

	if set != 1 {
		return nil, api.Errorf(api.BadRequest,
			"must set exactly one of create, put, status, delete, bind and create_pods, got %d", set)
	}

	switch {
	case op.Status != nil:
		return prepareStatus(by, op.Status)
	case op.Delete != nil:
		return prepareDelete(op.Delete)
	case op.Bind != nil:
		err := auth.Authorize(by, auth.Action{
			Verb:      api.VerbBind,
			Kind:      state.Pods,
			Namespace: op.Bind.Namespace,
			Name:      op.Bind.Pod,
		})
		if err != nil {
			return nil, err
		}

		return func(t *admission.Txn) error { return admission.BindPod(t, *op.Bind) }, nil
	case op.CreatePods != nil:
		return preparePods(by, op.CreatePods)
	}

	raw := op.Put
	pre := admission.Precondition{}
	if op.Create != nil {
		raw = op.Create
		pre.CreateOnly = true
	}

	k, ns, name, err := parseName(raw)
	if err != nil {
		return nil, err
	}

	if err := auth.Authorize(by, auth.Action{Verb: api.VerbWrite, Kind: k, Namespace: ns, Name: name}); err != nil {
		return nil, err
	}

	in, err := admission.ParseSpec(k, ns, name, raw)
	if err != nil {
		return nil, err
	}

	in.RestoreRollout = op.Rollout

	return func(t *admission.Txn) error { _, _, err := admission.PutSpec(t, in, pre); return err }, nil
}

// prepareDelete prepares a deletion. DeleteObject authorizes it.
func prepareDelete(op *api.BatchDelete) (stagedWrite, error) {
	k, err := state.FindKind(op.Ref.Kind)
	if err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error {
		_, err := admission.DeleteObject(t, k, op.Ref, admission.Deletion{UID: op.UID, Final: op.Final})
		if op.UID != "" && (api.Is(err, api.NotFound) || api.Is(err, api.Precondition)) {
			return nil // the object with this UID was deleted before
		}

		return err
	}, nil
}

// preparePods prepares the creation of many pods. It validates their template only once.
func preparePods(by state.Caller, batch *api.BatchPods) (stagedWrite, error) {
	if by.Role != state.RoleSystem {
		return nil, api.Errorf(api.Denied,
			"only the cluster's controllers may use create_pods: use create for each pod")
	}

	for i, pod := range batch.Pods {
		if !httpapi.IsPlausibleName(pod.Name) || pod.UID == "" {
			return nil, api.Errorf(api.BadRequest, "create_pods.pods[%d] must have a valid name and a uid", i)
		}
	}

	template, err := admission.ParseSpec(state.Pods, "", "", batch.Template)
	if err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error {
		for _, each := range batch.Pods {
			in := *template
			pod := *template.Typed.(*api.Pod)
			in.Meta.Name = each.Name
			in.UID = each.UID

			pod.Meta.Name = each.Name
			pod.Meta.UID = each.UID
			pod.Spec.Node = each.Node
			if each.Node != "" {
				spec, err := admission.SetNodeInSpec(template.Spec, each.Node)
				if err != nil {
					return fmt.Errorf("decode spec of %s: %w", in.Ref(), err)
				}

				in.Spec = spec
			}

			in.Typed = &pod
			if _, _, err := admission.PutSpec(t, &in, admission.Precondition{CreateOnly: true}); err != nil {
				return err
			}
		}

		return nil
	}, nil
}

// prepareStatus prepares a write of an object's status. PutStatus authorizes it.
func prepareStatus(by state.Caller, raw json.RawMessage) (stagedWrite, error) {
	k, ns, name, err := parseName(raw)
	if err != nil {
		return nil, err
	}

	in, err := admission.Parse(k, ns, name, raw, httpapi.CheckerFor(by))
	if err != nil {
		return nil, err
	}

	if err := in.CheckStatus(httpapi.CheckerFor(by)); err != nil {
		return nil, err
	}

	return func(t *admission.Txn) error { _, err := admission.PutStatus(t, k.Key(ns, name), in, ""); return err }, nil
}

// parseName returns the kind, namespace and name in the JSON of an object.
func parseName(raw json.RawMessage) (k *state.Kind, namespace, name string, err error) {
	var head struct {
		Kind string
		Meta struct{ Namespace, Name string }
	}
	if wire.Unmarshal(raw, &head) != nil {
		return nil, "", "", api.Errorf(api.BadRequest, "must be an object with kind, meta and spec")
	}

	if k, err = state.FindKind(head.Kind); err != nil {
		return nil, "", "", err
	}

	if !httpapi.IsPlausibleName(head.Meta.Name) {
		return nil, "", "", state.Invalid(api.Ref{}, api.Errors{{Path: "meta.name", Message: "must be a valid name"}})
	}

	if k.Namespaced() != httpapi.IsPlausibleName(head.Meta.Namespace) {
		message := "must be a valid namespace"
		if !k.Namespaced() {
			message = "must be empty: objects of kind " + k.Info.Name + " have no namespace"
		}

		return nil, "", "", state.Invalid(api.Ref{}, api.Errors{{Path: "meta.namespace", Message: message}})
	}

	return k, head.Meta.Namespace, head.Meta.Name, nil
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

	if b.code == 0 {
		b.code = e.Code
	}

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
	if e.Ref != nil {
		message = e.Ref.String() + ": " + message
	}

	fields := api.Errors{{Path: path, Message: message}}
	for _, f := range e.Fields {
		separator := "."
		if strings.HasPrefix(f.Path, "[") {
			separator = ""
		}

		fields = append(fields, api.FieldError{Path: path + separator + f.Path, Message: f.Message})
	}

	return &api.Error{Code: e.Code, Message: message, Fields: fields}
}
