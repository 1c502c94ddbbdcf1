package provider

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// Default timeouts: of operations without an attribute timeouts, and of single writes.
const (
	rolloutTimeout = 30 * time.Minute
	deleteTimeout  = 10 * time.Minute
	writeTimeout   = 20 * time.Second
)

// getTimeout returns the timeout that a configuration sets for an operation, or unset if it
// sets none.
func getTimeout(v hcl.Attributes, operation string, unset time.Duration) time.Duration {
	s, _ := hcl.GetAttributes(v["timeouts"]).GetString(operation)
	if d, err := time.ParseDuration(s); err == nil {
		return d
	}

	return unset
}

// Create creates the object and waits for its rollout. If the rollout fails, the object
// and its logs stay, and so does the state: the next plan replaces it.
func (r *kindResource[O]) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	plan := hcl.GetAttributes(req.Plan.Raw)

	o, ok := r.readDeclared(plan, nil, hcl.GetAttributes(req.Config.Raw), &resp.Diagnostics)
	if !ok {
		return
	}

	if r.prepareWrite != nil {
		r.prepareWrite(ctx, r.objects, o)
	}

	made, source, err := createOrTakeOver(ctx, r, o, plan)
	if err != nil {
		addCreateError(ctx, r, o, err, &resp.Diagnostics)
		return
	}

	r.recordWrite(ctx, made, "created")
	r.addWarning(ctx, made, &resp.Diagnostics)
	resp.State.Raw = r.buildState(made, plan, resp.State.Raw.Type())
	r.setIdentity(ctx, resp.Identity, made.GetMeta(), &resp.Diagnostics)

	if r.follow == nil || !plan.GetBool("wait", true) {
		return
	}

	limited, done := context.WithTimeout(ctx, getTimeout(plan, "create", rolloutTimeout))
	defer done()

	fail := r.follow(limited, r, made)
	if fail == nil {
		return
	}

	if (fail.unknownOutcome || fail.superseded) && source != adopted {
		fail.detail += "\n\n" + formatUntaintHint(r)
	}

	fail.addTo(&resp.Diagnostics)

	if fail.pending || fail.unknownOutcome && source != adopted {
		return
	}

	onFailure, _ := plan.GetString("on_create_failure")
	switch {
	case source == adopted || source == replaced && fail.reverted:
		resp.State.RemoveResource(ctx) // the previous version serves again, and must not be replaced
	case source == created && onFailure == "delete" && ctx.Err() == nil:
		ctx, done := context.WithTimeout(ctx, getTimeout(plan, "delete", deleteTimeout))
		defer done()

		if _, err := r.deleteObject(ctx, made.GetMeta()); err != nil {
			r.addError(
				&resp.Diagnostics, "Cannot delete "+r.formatObject(made.GetMeta())+" after its failed creation", err,
			)

			return
		}

		resp.State.RemoveResource(ctx)
	}
}

// formatUntaintHint returns how to keep an object that may be healthy although its creation
// ended with an error.
func formatUntaintHint[O api.Any](r *kindResource[O]) string {
	return "Terraform will replace the object, because its creation ended with an error. If it is healthy, keep it with: terraform untaint " +
		r.getResourceType() + ".NAME"
}

// addWarning adds the warning about an object that apply has just written, if there is one.
func (r *kindResource[O]) addWarning(ctx context.Context, o O, diags *diag.Diagnostics) {
	if r.findWarning == nil {
		return
	}

	if f := r.findWarning(ctx, r, o); f != nil {
		f.addWarning(diags)
	}
}

// readDeclared returns the object that a plan declares. It reports unknown keys in values
// that were not known before apply.
func (r *kindResource[O]) readDeclared(plan, prior, config hcl.Attributes, diags *diag.Diagnostics) (O, bool) {
	o, dec := r.readObject(plan)
	if r.writeOnly != nil {
		r.writeOnly.complete(o, plan, prior, config)
	}

	for _, f := range dec.Errors {
		addAttributeError(f, diags)
	}

	return o, r.requireClient(diags) && len(dec.Errors) == 0
}

// completeWrite sends a write and waits for its response even if Terraform is interrupted.
// Otherwise the cluster might have an object that is not in the state.
func completeWrite[O any](ctx context.Context, write func(context.Context) (O, error)) (O, error) {
	ctx, done := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer done()

	return write(ctx)
}

// Read refreshes the state.
func (r *kindResource[O]) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	prior := hcl.GetAttributes(req.State.Raw)
	was, _ := r.readObject(prior)
	r.setIdentity(ctx, resp.Identity, was.GetMeta(), &resp.Diagnostics)

	if r.cluster == nil || r.cluster.client == nil {
		return // keep the state until the cluster is known
	}

	o, err := getCache(r.cluster, r.kind, was.GetMeta().Namespace).get(ctx, was.GetMeta().Name)
	switch {
	case api.Is(err, api.NotFound):
		r.cluster.inventory.update(r.getRef(was.GetMeta()), func(n *record) {
			*n = record{announcing: n.announcing, created: n.created}
		})
		resp.State.RemoveResource(ctx)

		return
	case err != nil:
		r.addError(&resp.Diagnostics, "Cannot read "+r.formatObject(was.GetMeta()), err)
		return
	}

	refreshClaim(r, prior, o.GetMeta(), &resp.Diagnostics)

	if r.canResume() {
		prior[unfinished] = tftypes.NewValue(tftypes.String, nil)
	}

	if r.findProblem != nil {
		if f := r.findProblem(o); f != nil {
			r.cluster.problems.Store(o.Ref(), f)

			if f.unfinished {
				prior[unfinished] = hcl.NewString(f.summary)
			}
		}
	}

	resp.State.Raw = r.buildState(o, prior, req.State.Raw.Type())
}

// Update replaces the spec and waits for the rollout. If the cluster rolled the change
// back, the state keeps its prior values, so that the next plan shows the change again.
func (r *kindResource[O]) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	plan := hcl.GetAttributes(req.Plan.Raw)
	prior := hcl.GetAttributes(req.State.Raw)

	o, ok := r.readDeclared(plan, prior, hcl.GetAttributes(req.Config.Raw), &resp.Diagnostics)
	if !ok {
		return
	}

	was, _ := r.readObject(prior)
	r.setIdentity(ctx, resp.Identity, o.GetMeta(), &resp.Diagnostics)

	if r.prepareWrite != nil {
		r.prepareWrite(ctx, r.objects, o)
	}

	now, err := r.replaceObject(ctx, o, was)
	if err != nil {
		r.addError(&resp.Diagnostics, "Cannot update "+r.formatObject(o.GetMeta()), err)
		return
	}

	r.recordWrite(ctx, now, "updated")
	r.addWarning(ctx, now, &resp.Diagnostics)

	changes := !sameSpec(o, was)
	resumes := hcl.IsSet(prior[unfinished]) && !hcl.IsSet(plan[unfinished])
	if r.follow != nil && plan.GetBool("wait", true) && (changes || resumes) {
		ctx, done := context.WithTimeout(ctx, getTimeout(plan, "update", rolloutTimeout))
		defer done()

		if !changes && r.retry != nil {
			if now, err = r.retry(ctx, r, now); err != nil {
				r.addError(&resp.Diagnostics, "Cannot retry "+r.formatObject(o.GetMeta()), err)
				return
			}
		}

		if fail := r.follow(ctx, r, now); fail != nil {
			fail.addTo(&resp.Diagnostics)

			if fail.reverted {
				return
			}

			if r.canResume() && !fail.pending {
				plan[unfinished] = hcl.NewString(fail.summary)
			}
		}
	}

	resp.State.Raw = r.buildState(now, plan, resp.State.Raw.Type())
}

// replaceObject writes o if the object still has the declaration that the plan was made
// from. It does not compare generations: an automatic rollback increases them without a
// change that the author would see.
func (r *kindResource[O]) replaceObject(ctx context.Context, o, was O) (next O, err error) {
	for {
		now, err := r.objects.Get(ctx, o.GetMeta().Namespace, o.GetMeta().Name)
		switch {
		case api.Is(err, api.NotFound):
			return next, errors.New("it was deleted after the plan was made: plan again")
		case err != nil:
			return next, err
		case now.GetMeta().IsDeleting():
			return next, fmt.Errorf("it is being deleted since %s: wait until it no longer exists, and plan again",
				formatTime(*now.GetMeta().DeletedAt))
		case sameSpec(now, o) && maps.Equal(now.GetMeta().Labels, o.GetMeta().Labels):
			return now, nil
		case !sameSpec(now, was) || !maps.Equal(now.GetMeta().Labels, was.GetMeta().Labels):
			return next, fmt.Errorf(
				"it was changed by %s at %s, after the plan was made: plan again to review that change before it is overwritten",
				now.GetMeta().WrittenBy, formatTime(now.GetMeta().WrittenAt),
			)
		}

		next, err = completeWrite(ctx, func(ctx context.Context) (O, error) {
			return r.objects.Replace(ctx, o, now.GetMeta().Generation)
		})
		if !api.Is(err, api.Precondition) {
			return next, err
		}
	}
}

// sameSpec reports whether two objects have the same spec.
func sameSpec[O api.Any](a, b O) bool {
	x, err1 := json.Marshal(a.GetSpec())
	y, err2 := json.Marshal(b.GetSpec())

	return err1 == nil && err2 == nil && bytes.Equal(x, y)
}

// Delete deletes the object and waits until it no longer exists.
func (r *kindResource[O]) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	state := hcl.GetAttributes(req.State.Raw)

	o, _ := r.readObject(state)
	if !r.requireClient(&resp.Diagnostics) {
		return
	}

	ctx, done := context.WithTimeout(ctx, getTimeout(state, "delete", deleteTimeout))
	defer done()
	claim, _ := state.GetString("claim")

	o.GetMeta().Claim = api.Claim(claim)
	spared, err := r.deleteObject(ctx, o.GetMeta())
	switch {
	case err != nil:
		r.addError(&resp.Diagnostics, "Cannot delete "+r.formatObject(o.GetMeta()), err)
	case spared != nil && !hasSuccessor(spared) && !r.cluster.inventory.get(r.getRef(spared)).hasClaim(spared.Claim):
		resp.Diagnostics.AddWarning(capitalize(r.formatObject(spared))+" was not deleted",
			"Another resource has taken it over and manages it now. It was last written by "+spared.WrittenBy+" at "+
				formatTime(spared.WrittenAt)+".")
	}
}

// deleteObject deletes the object that m names, and waits until it no longer exists. An
// object with another claim than m is not deleted, and its metadata is returned.
func (r *kindResource[O]) deleteObject(ctx context.Context, m *api.Meta) (spared *api.Meta, err error) {
	o, err := r.objects.Get(ctx, m.Namespace, m.Name)
	if api.Is(err, api.NotFound) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	if isOrphaned(o.GetMeta(), m.Claim) {
		m.Claim = o.GetMeta().Claim
	}

	if isTaken(r, m, o.GetMeta()) {
		return o.GetMeta(), nil
	}

	if r.prepareDeletion != nil {
		if err := r.prepareDeletion(ctx, r, o); err != nil {
			return nil, err
		}
	}

	if !r.isNamespaced() {
		r.cluster.namespaces.Delete(m.Name)
	}

	getCache(r.cluster, r.kind, m.Namespace).invalidate(m.Name)

	now, err := r.objects.DeleteClaimed(ctx, m.Namespace, m.Name, o.GetMeta().UID, m.Claim)
	switch {
	case api.Is(err, api.NotFound):
		return nil, nil
	case err != nil:
		return nil, err
	case isTaken(r, m, now.GetMeta()):
		return now.GetMeta(), nil
	case isDefaultNamespace(r.getRef(m)):
		return nil, nil // it was reset
	}

	return nil, awaitGone(ctx, r, now)
}

// isTaken reports whether another resource than the one with m in its state manages the
// object, or will after a rename. Clusters of older versions store no claims. There a
// resource of this run may have taken the object over.
func isTaken[O api.Any](r *kindResource[O], m, now *api.Meta) bool {
	taken := r.cluster.inventory.get(r.getRef(m)).taken

	if hasSuccessor(now) && now.Successor.Moves {
		return true
	}

	return now.Claim != m.Claim || taken != nil && *taken == "" && m.Claim == ""
}

// errDeletionCancelled ends the wait for a deletion that a user has cancelled.
var errDeletionCancelled = errors.New(
	"the deletion was cancelled, and the remaining objects are kept; apply again to delete them",
)

// awaitGone waits until an object no longer exists. marked is the object as the request
// for its deletion returned it.
func awaitGone[O api.Any](ctx context.Context, r *kindResource[O], marked O) error {
	if !r.kind.TwoStep {
		return nil
	}

	last := marked
	gone := false
	cancelled := false
	err := r.watch(ctx, marked, func(now O) bool {
		gone = now.IsNil() || now.GetMeta().UID != marked.GetMeta().UID
		if !gone {
			last = now
			cancelled = now.GetMeta().IsDeletionCancelled(marked.GetMeta())
		}

		return gone || cancelled
	})

	switch {
	case gone:
		return nil
	case cancelled:
		return errDeletionCancelled
	}

	why := "the cluster has not reported what it is waiting for"
	if r.describeBlocker != nil {
		if b := r.describeBlocker(last); b != "" {
			why = b
		}
	}

	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf(
			"it is marked for deletion, but still exists: %s; apply again to continue waiting, or increase timeouts.delete",
			why,
		)
	}

	if errors.Is(err, context.Canceled) {
		return fmt.Errorf("interrupted; the cluster continues the deletion: %s", why)
	}

	return fmt.Errorf("it is marked for deletion, but its progress is unknown: %w; apply again to check", err)
}

// setIdentity sets the resource identity, which every response with a state must have.
func (r *kindResource[O]) setIdentity(
	ctx context.Context, identity *tfsdk.ResourceIdentity, m *api.Meta, diags *diag.Diagnostics,
) {
	if identity == nil {
		return
	}

	diags.Append(identity.SetAttribute(ctx, path.Root("name"), m.Name)...)

	if r.isNamespaced() {
		diags.Append(identity.SetAttribute(ctx, path.Root("namespace"), m.Namespace)...)
	}
}

// recordWrite logs a write, and makes later reads bypass the cache.
func (r *kindResource[O]) recordWrite(ctx context.Context, o O, what string) {
	getCache(r.cluster, r.kind, o.GetMeta().Namespace).invalidate(o.GetMeta().Name)
	tflog.Info(ctx, r.formatObject(o.GetMeta())+" "+what, map[string]any{
		"generation": o.GetMeta().Generation,
		"revision":   o.GetMeta().Revision,
	})
}

// requireClient adds an error if the provider has no cluster, and returns whether it has one.
func (r *kindResource[O]) requireClient(diags *diag.Diagnostics) bool {
	if r.cluster == nil || r.cluster.client == nil {
		diags.AddError(
			"The cluster is not known",
			"The address, token or CA certificate in the provider block is still unknown during apply. Derive them from resources that are created first.",
		)

		return false
	}

	return true
}
