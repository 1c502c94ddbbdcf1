package provider

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/notice"
)

// This file has Create, Read, Update and Delete for all kinds. Hooks such as r.follow are nil for kinds without them.
//
// A claim records which resource manages an object, and is stored both in the state and in the object. An object is
// foreign if another state has claimed it, and claimable if it is ours but needs a new claim: see findOwnership.
// A plan leaves the attribute claim unknown if apply may write a new claim.
//
// Create may take over an existing object. The origin says how: from the resource that this one replaces (replaced),
// with adopt = true (adopted), or unchanged from a lost state (recovered).

// Default timeouts: of operations without an attribute timeouts, and of single writes.
const (
	rolloutTimeout = 30 * time.Minute
	deleteTimeout  = 10 * time.Minute
	writeTimeout   = 20 * time.Second
)

// Operations, as named in the attribute timeouts.
const (
	operationCreate = "create"
	operationRead   = "read" // has no timeout
	operationUpdate = "update"
	operationDelete = "delete"
)

// getTimeout returns the timeout that a configuration sets for an operation, or unset if it
// sets none.
func getTimeout(v hcl.Attributes, operation string, unset time.Duration) time.Duration {
	s, _ := hcl.GetAttributes(v["timeouts"]).GetString(operation)
	if d, err := api.ParseDuration(s); err == nil {
		return d
	}

	return unset
}

// findDefaultTimeout returns how long to wait for a change of o if the configuration sets no timeout.
func (r *kindResource[O]) findDefaultTimeout(ctx context.Context, o O) time.Duration {
	if r.findDelay == nil {
		return rolloutTimeout
	}

	return rolloutTimeout + r.findDelay(ctx, r, o)
}

// Create creates the object and waits for its rollout. If the rollout fails, the object
// and its logs stay, and so does the state: the next plan replaces it.
func (r *kindResource[O]) Create(ctx context.Context, req resource.CreateRequest, resp *resource.CreateResponse) {
	ctx, stopReports := notice.ReportWaits(ctx, notice.Print)
	defer stopReports()

	plan := hcl.GetAttributes(req.Plan.Raw)

	declared, ok := r.readDeclared(plan, nil, hcl.GetAttributes(req.Config.Raw), &resp.Diagnostics)
	if !ok || !r.checkCluster(ctx, operationCreate, plan, resp.Private, &resp.Diagnostics) {
		return
	}

	if !r.cluster.recheckWrite(ctx, r.getRef(declared.GetMeta()), &resp.Diagnostics) {
		return
	}

	var (
		written O
		source  origin
	)

	// The writer sends the image digests of the plan. A new resource has no previous object and no prior state.
	writer := r.withDigests(declared, r.kind.Make(), plan, nil)

	err := r.cluster.waiter.Retry(ctx, getTimeout(plan, operationCreate, rolloutTimeout), func() (err error) {
		written, source, err = r.recoverOrCreate(ctx, writer, declared, plan)
		return err
	})
	if err != nil {
		addCreateError(ctx, r, declared, err, &resp.Diagnostics)
		return
	}

	r.recordWrite(ctx, written, "object created")
	r.cluster.waiter.MarkWritten(written.Ref())

	// After an error, the next apply replaces the object. That must not happen to one that existed before.
	r.reportWritten(ctx, written, source == created, &resp.Diagnostics)

	resp.State.Raw = r.buildState(written, plan, resp.State.Raw.Type())
	r.setIdentity(ctx, resp.Identity, written.GetMeta(), &resp.Diagnostics)
	storeObjectRef(ctx, resp.Private, r.getRef(written.GetMeta()), &resp.Diagnostics)
	r.cluster.storeDescription(ctx, resp.Private, &resp.Diagnostics)

	// A recovery has written no spec, so there is no rollout to wait for. See kind_recover.go.
	if source == recovered {
		// Terraform requires the planned values after a create. The actual ones arrive with the next refresh.
		resp.State.Raw = fillUnknown(req.Plan.Raw, resp.State.Raw)
		return
	}

	if r.shouldWait(plan) {
		r.followCreation(ctx, written, source, plan, resp)
	}

	// The plan of a creation does not warn of missing configs and secrets. If no pod starts now, as with a cron job,
	// nothing else would.
	if r.usesContents != nil && r.usesContents(written) && !resp.Diagnostics.HasError() {
		r.warnOfMissingObjects(ctx, declared, &resp.Diagnostics)
	}
}

// shouldWait reports whether apply waits until the cluster runs what it has written.
func (r *kindResource[O]) shouldWait(plan hcl.Attributes) bool {
	return r.follow != nil && plan.GetBool("wait", true)
}

// followCreation waits for the first rollout. If it fails, followCreation decides whether the resource
// stays in the state.
func (r *kindResource[O]) followCreation(
	ctx context.Context, written O, source origin, plan hcl.Attributes, resp *resource.CreateResponse,
) {
	limited, cancel := context.WithTimeout(ctx, getTimeout(plan, operationCreate, rolloutTimeout))
	defer cancel()

	fail := r.follow(limited, r, written)
	if fail == nil {
		return
	}

	// A tainted node would be deleted, and its machine could not join again. The next apply waits for the drain.
	if r.isNode() {
		fail.addWarning(&resp.Diagnostics)
		return
	}

	mayBeHealthy := fail.outcome == follow.Unknown || fail.outcome == follow.Superseded
	if mayBeHealthy && source != adopted {
		fail.detail += "\n\nTerraform will replace the object, because its creation ended with an error. " +
			"If it is healthy, keep it with: terraform untaint " + r.getResourceType() + ".NAME"
	}

	isEmptyVolume := source == created && fail.noDataCause != ""
	if isEmptyVolume {
		fail.detail = fail.noDataCause + " Once that is solved, apply again."
	}

	fail.addTo(&resp.Diagnostics)

	// After an error, Terraform taints a resource that stays in the state, and the next apply replaces its object.
	onFailure, _ := plan.GetString("on_create_failure")

	switch {
	case fail.isWarning(): // a warning taints nothing
	case source == adopted:
		resp.State.RemoveResource(ctx) // the next apply must not replace an object that existed before
	case mayBeHealthy: // it stays in the state
	case source == replaced && fail.outcome == follow.RolledBack:
		resp.State.RemoveResource(ctx) // the previous version serves again, and must not be replaced
	case ctx.Err() != nil: // Terraform was interrupted, so no deletion is started
	case isEmptyVolume:
		// Its deletion protection would prevent the replacement.
		protection := client.Path(r.kind.Info(), written.GetMeta().Namespace, written.GetMeta().Name) + "/protection"
		_ = r.cluster.client.Call(ctx, http.MethodDelete, protection, nil, nil, nil) // the deletion reports a failure

		r.deleteFailed(ctx, written.GetMeta(), plan, resp)
	case source == created && onFailure == deleteOnFailure:
		r.deleteFailed(ctx, written.GetMeta(), plan, resp)
	}
}

// deleteFailed deletes an object whose creation has failed, and removes its resource from the state.
func (r *kindResource[O]) deleteFailed(
	ctx context.Context, m *api.Meta, plan hcl.Attributes, resp *resource.CreateResponse,
) {
	ctx, cancel := context.WithTimeout(ctx, getTimeout(plan, operationDelete, deleteTimeout))
	defer cancel()

	if _, err := r.deleteObject(ctx, m); err != nil {
		r.addError(&resp.Diagnostics, "Cannot delete "+r.formatObject(m)+" after its failed creation", err)
		return
	}

	resp.State.RemoveResource(ctx)
}

// reportWritten adds the problem of an object that apply has just written, if there is one. Without mayFail, an error
// becomes a warning.
func (r *kindResource[O]) reportWritten(ctx context.Context, o O, mayFail bool, diags *diag.Diagnostics) {
	if r.checkWritten == nil {
		return
	}

	switch f := r.checkWritten(ctx, r, o); {
	case f == nil:
	case f.outcome == follow.Failed && mayFail:
		f.addTo(diags)
	default:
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

	hasClient := r.requireClient(diags)

	return o, hasClient && len(dec.Errors) == 0
}

// completeWrite sends a write and waits for its response even if Terraform is interrupted.
// Otherwise the cluster might have an object that is not in the state.
func completeWrite[O any](ctx context.Context, write func(context.Context) (O, error)) (O, error) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), writeTimeout)
	defer cancel()

	return write(ctx)
}

// Read refreshes the state, the identity and the private data.
func (r *kindResource[O]) Read(ctx context.Context, req resource.ReadRequest, resp *resource.ReadResponse) {
	prior := hcl.GetAttributes(req.State.Raw)
	ref := r.getStateRef(prior)
	r.setIdentity(ctx, resp.Identity, &api.Meta{Namespace: ref.Namespace, Name: ref.Name}, &resp.Diagnostics)

	// This comes first: an object that another cluster lacks would count as deleted, and be created there.
	if r.cluster.hasClient() && !r.checkCluster(ctx, operationRead, prior, req.Private, &resp.Diagnostics) {
		return
	}

	// The resource belongs to another cluster, which the user has declared lost.
	if r.cluster.isLost(prior) {
		resp.State.RemoveResource(ctx)
		return
	}

	resp.State.Raw = r.readState(ctx, req.State.Raw, &resp.Diagnostics)
	if !resp.State.Raw.IsNull() {
		storeObjectRef(ctx, resp.Private, ref, &resp.Diagnostics)
		r.cluster.storeDescription(ctx, resp.Private, &resp.Diagnostics)
	}
}

// readState returns the refreshed state, which is null if the object no longer exists. It updates the attributes
// unfinished and claim in prior, from which buildState copies them.
//
// It also stores the object's problem in r.cluster.problems, which a plan without changes then shows. There is one
// per object, and the last of these wins: that of findProblem, that of an app's volume, a foreign claim.
func (r *kindResource[O]) readState(ctx context.Context, state tftypes.Value, diags *diag.Diagnostics) tftypes.Value {
	if !r.cluster.hasClient() {
		return state // keep it until the cluster is known
	}

	prior := hcl.GetAttributes(state)
	ref := r.getStateRef(prior)

	current, err := getCache(r.cluster, r.kind, ref.Namespace).get(ctx, ref.Name)
	switch {
	case api.Is(err, api.NotFound):
		r.noteEdits(prior, nil) // lets the plan warn of changes outside of Terraform
		return tftypes.NewValue(state.Type(), nil)
	case err != nil:
		r.addError(diags, "Cannot read "+r.formatObject(&api.Meta{Namespace: ref.Namespace, Name: ref.Name}), err)
		return state
	}

	// The attribute unfinished shows what has failed or not ended since the last apply. Without it, the next apply
	// would have no changes and report success.
	// The object does not show that a node lacks its protection, so that value stays until an apply has checked again.
	isAwaited, wasDeploy := awaitsProtection(prior), prior[unfinished].Equal(deployUnfinished)
	if r.canResume() && !isAwaited {
		prior[unfinished] = hcl.NullString()
	}

	if r.findProblem != nil {
		if f := r.findProblem(current); f != nil {
			if !f.isWarning() && (wasDeploy || r.hasDeployedImages(current, prior)) {
				leaveToPipeline(f, prior)
			} else if !f.isWarning() && !isAwaited {
				prior[unfinished] = hcl.NewString(f.summary)
			}

			r.cluster.problems.Store(current.Ref(), f)
		}
	}

	// A volume without its data explains more than the rollout that waits for it.
	if app, ok := any(current).(*api.App); ok {
		if f := findOrdinalVolumeProblem(ctx, r.cluster, app); f != nil {
			r.cluster.problems.Store(current.Ref(), f)
		}
	}

	if meta := current.GetMeta(); meta.CheckSpecIsKnown() != nil {
		diags.AddWarning(human.Capitalize(r.formatObject(meta))+" has a setting that this plan cannot show",
			meta.Unknown.Error()+". Until then, the resource cannot be changed, and a replacement loses the setting.")
	}

	r.noteEdits(prior, current.GetMeta())

	if isImported := prior["id"].IsNull(); isImported {
		checkImport(r, current.GetMeta(), diags)
	} else {
		r.refreshClaim(prior, current.GetMeta()) // stores a problem if the object is foreign
	}

	return r.buildState(current, prior, state.Type())
}

// Update replaces the spec and waits for the rollout. If the cluster rolled the change
// back, the state keeps its prior values, so that the next plan shows the change again.
func (r *kindResource[O]) Update(ctx context.Context, req resource.UpdateRequest, resp *resource.UpdateResponse) {
	ctx, stopReports := notice.ReportWaits(ctx, notice.Print)
	defer stopReports()

	plan := hcl.GetAttributes(req.Plan.Raw)
	prior := hcl.GetAttributes(req.State.Raw)

	declared, ok := r.readDeclared(plan, prior, hcl.GetAttributes(req.Config.Raw), &resp.Diagnostics)
	if !ok || !r.checkCluster(ctx, operationUpdate, prior, req.Private, &resp.Diagnostics) {
		return
	}

	previous, _ := r.readObject(prior) // the second result is the decoder, not an error
	r.setIdentity(ctx, resp.Identity, declared.GetMeta(), &resp.Diagnostics)

	if !r.cluster.recheckWrite(ctx, r.getRef(declared.GetMeta()), &resp.Diagnostics) {
		return
	}

	var written O

	writer := r.withDigests(declared, previous, plan, prior)

	err := r.cluster.waiter.Retry(ctx, getTimeout(plan, operationUpdate, rolloutTimeout), func() (err error) {
		written, err = writer.replaceObject(ctx, declared, previous, plan, prior)
		return err
	})
	if errors.Is(err, errForeign) {
		resp.Diagnostics.AddError(r.describeForeign(written.GetMeta(), prior))
		return
	}

	if err != nil {
		r.addError(&resp.Diagnostics, "Cannot update "+r.formatObject(declared.GetMeta()), err)
		return
	}

	// A rollback does not undo a takeover, so the state needs the new claim even if it keeps its other values.
	if !plan["claim"].IsKnown() {
		resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("claim"), string(written.GetMeta().Claim))...)
	}

	r.recordWrite(ctx, written, "object updated")
	r.warnDeployedImages(written, declared, &resp.Diagnostics)
	r.cluster.waiter.MarkWritten(written.Ref())

	changesSpec := !hasSameSpec(declared, previous) || len(writer.movedTags) > 0
	r.reportWritten(ctx, written, changesSpec, &resp.Diagnostics)

	// A plan clears the attribute unfinished to make this apply resume what an earlier one has not completed.
	resumes := hcl.IsSet(prior[unfinished]) && !hcl.IsSet(plan[unfinished])
	hasWork := changesSpec || resumes

	if r.canResume() && !plan[unfinished].IsKnown() {
		plan[unfinished] = hcl.NullString()
	}

	if !hasWork || !r.shouldWait(plan) {
		resp.State.Raw = r.buildUpdatedState(written, plan, resp.State.Raw.Type())
		return
	}

	ctx, cancel := context.WithTimeout(ctx, getTimeout(plan, operationUpdate, r.findDefaultTimeout(ctx, written)))
	defer cancel()

	// Writing the same spec starts nothing, so a failed rollout or run needs an explicit retry.
	if !changesSpec && r.retry != nil {
		written, err = r.retry(ctx, r, written)
		if err != nil {
			r.addError(&resp.Diagnostics, "Cannot retry "+r.formatObject(declared.GetMeta()), err)
			return
		}
	}

	if fail := r.follow(ctx, r, written); fail != nil {
		// A change of a variable cannot repair a broken image, and must not keep the pipeline from deploying the next.
		isOfDeploy := prior[unfinished].Equal(deployUnfinished) && plan["image"].Equal(prior["image"])
		if isOfDeploy && fail.outcome == follow.Failed && !writer.movedTags[findImage(declared, "spec.image")] {
			leaveToPipeline(fail, plan)
		}

		fail.addTo(&resp.Diagnostics)

		if fail.outcome == follow.RolledBack {
			return
		}

		if r.canResume() && !fail.isWarning() {
			plan[unfinished] = hcl.NewString(fail.summary)
		}
	}

	if fail := awaitProtection(ctx, r.cluster, previous, written, prior); fail != nil {
		fail.addTo(&resp.Diagnostics)

		plan[unfinished] = hcl.NewString(protectionAwaited)
	}

	resp.State.Raw = r.buildUpdatedState(written, plan, resp.State.Raw.Type())
}

// errForeign is returned with an object that the resource may not update.
var errForeign = errors.New("another resource has taken it over")

// replaceObject writes declared if the object still has the declaration in previous, which the plan was made from.
// It does not compare generations: an automatic rollback increases them without a change that the author would see.
// Images that were deployed since the plan stay.
func (r *kindResource[O]) replaceObject(
	ctx context.Context, declared, previous O, plan, prior hcl.Attributes,
) (written O, err error) {
	for {
		current, err := r.objects.Get(ctx, declared.GetMeta().Namespace, declared.GetMeta().Name)
		switch {
		case api.Is(err, api.NotFound):
			return written, errors.New("it was deleted after the plan was made: plan again")
		case err != nil:
			return written, err
		case current.GetMeta().IsDeleting():
			return written, fmt.Errorf("its deletion began at %s: wait until it no longer exists, and plan again",
				formatTime(*current.GetMeta().DeletedAt))
		}

		owner := r.findOwnership(getClaim(prior), current.GetMeta())
		needsClaim := owner == claimable || owner == foreign
		takesOver := needsClaim && !plan["claim"].IsKnown() // apply must not change a value that the plan knows

		wanted, expected := r.mergeDeployedImages(declared, previous, current)
		isUpToDate := hasSameDeclaration(current, wanted)

		switch {
		case owner == foreign && !isAdopting(plan, prior):
			return current, errForeign
		case isUpToDate && !takesOver && len(r.movedTags) == 0:
			return current, nil
		case !isUpToDate && !hasSameDeclaration(current, expected):
			return written, fmt.Errorf(
				"it was changed by %s at %s, after the plan was made: "+
					"plan again to review that change before it is overwritten",
				current.GetMeta().WrittenBy, formatTime(current.GetMeta().WrittenAt),
			)
		}

		written, err = completeWrite(ctx, func(ctx context.Context) (O, error) {
			if takesOver {
				return r.objects.Adopt(ctx, wanted, current.GetMeta())
			}

			return r.objects.ReplaceClaimed(ctx, wanted, current.GetMeta())
		})
		// A failed precondition means that another write came after the read. Compare with that one, too.
		if !api.Is(err, api.Precondition) {
			return written, err
		}
	}
}

// hasSameDeclaration reports whether two objects have the same spec and labels.
func hasSameDeclaration[O api.Any](a, b O) bool {
	return hasSameSpec(a, b) && maps.Equal(a.GetMeta().Labels, b.GetMeta().Labels)
}

// hasSameSpec reports whether the specs of two objects are equal as JSON.
func hasSameSpec[O api.Any](a, b O) bool {
	specA, errA := marshalSpec(a)
	specB, errB := marshalSpec(b)

	return errA == nil && errB == nil && bytes.Equal(specA, specB)
}

// marshalSpec returns a spec as JSON. The expiry of a token is in UTC, as in the state: another client may have
// written it with a time zone, which must not count as a change since the plan.
func marshalSpec(o api.Any) ([]byte, error) {
	if token, ok := o.(*api.Token); ok {
		spec := token.Spec
		spec.ExpiresAt = spec.ExpiresAt.UTC()

		return json.Marshal(spec)
	}

	return json.Marshal(o.GetSpec())
}

// Delete deletes the object and waits until it no longer exists.
func (r *kindResource[O]) Delete(ctx context.Context, req resource.DeleteRequest, resp *resource.DeleteResponse) {
	ctx, stopReports := notice.ReportWaits(ctx, notice.Print)
	defer stopReports()

	state := hcl.GetAttributes(req.State.Raw)

	object, _ := r.readObject(state)
	if !r.requireClient(&resp.Diagnostics) {
		return
	}

	if !r.checkCluster(ctx, operationDelete, state, req.Private, &resp.Diagnostics) {
		return
	}

	ctx, cancel := context.WithTimeout(ctx, getTimeout(state, operationDelete, deleteTimeout))
	defer cancel()

	m := object.GetMeta()
	m.Claim = getClaim(state)

	if r.kind.Name == api.Apps.Name {
		r.cluster.hasDeletedApp.Store(true)
	}

	var kept *api.Meta // set if the object stays because this resource does not own it

	// A volume that was empty when its deletion was planned must not be deleted if it has got data since.
	wasEmpty := takeEmptyMark(ctx, resp.Private, &resp.Diagnostics)

	if !r.recheckDeletion(ctx, m, &resp.Diagnostics) {
		return
	}

	err := r.cluster.waiter.Retry(ctx, getTimeout(state, operationDelete, deleteTimeout), func() (err error) {
		if wasEmpty {
			if err := checkStillEmpty(ctx, r, m); err != nil {
				return err
			}
		}

		kept, err = r.deleteObject(ctx, m)

		return err
	})
	if err != nil {
		addDeleteError(r, m, err, &resp.Diagnostics)
		return
	}

	if kept != nil {
		warnOfKept(r, m.Claim, kept, &resp.Diagnostics)
	}
}

// deleteObject deletes the object that meta names, and waits until it no longer exists. An
// object that the claim in meta does not own is not deleted, and its metadata is returned.
func (r *kindResource[O]) deleteObject(ctx context.Context, meta *api.Meta) (kept *api.Meta, err error) {
	current, err := r.objects.Get(ctx, meta.Namespace, meta.Name)
	if api.Is(err, api.NotFound) {
		return nil, nil
	}

	if err != nil {
		return nil, err
	}

	// A foreign object is kept, but destroying its resource may still do harm: after a node, Terraform would destroy
	// the machine with its data. checkHandover refuses that.
	owner := r.findOwnership(meta.Claim, current.GetMeta())
	if owner == foreign && r.checkHandover != nil {
		return current.GetMeta(), r.checkHandover(ctx, r, current)
	}

	if !owner.canDelete() {
		return current.GetMeta(), nil
	}

	claim := current.GetMeta().Claim

	if r.prepareDeletion != nil {
		if err := r.prepareDeletion(ctx, r, current); err != nil {
			return nil, err
		}
	}

	getCache(r.cluster, r.kind, meta.Namespace).invalidate(meta.Name)

	now, err := r.objects.DeleteClaimed(ctx, meta.Namespace, meta.Name, current.GetMeta().UID, claim)
	switch {
	case api.Is(err, api.NotFound):
		return nil, nil
	case err != nil:
		return nil, err
	case now.GetMeta().Claim != claim: // another resource has taken it over since the read, so nothing was deleted
		return now.GetMeta(), nil
	case isDefaultNamespace(r.getRef(meta)):
		return nil, nil // the default namespace is only reset, and never disappears
	}

	return nil, awaitGone(ctx, r, now)
}

// errDeletionCancelled ends the wait for a deletion that a user has cancelled.
var errDeletionCancelled = errors.New(
	"the deletion was cancelled, and the remaining objects are kept; apply again to delete them",
)

// awaitGone waits until an object no longer exists. marked is the object as the request
// for its deletion returned it.
func awaitGone[O api.Any](ctx context.Context, r *kindResource[O], marked O) error {
	if !r.kind.TwoStep { // the request has removed the object, and not only marked it
		return nil
	}

	last := marked
	gone := false
	cancelled := false
	err := r.watch(ctx, marked, func(now O) bool {
		// Another UID means that the object was deleted, and its name was used again.
		gone = now.IsNil() || now.GetMeta().UID != marked.GetMeta().UID
		if !gone {
			last = now
			cancelled = now.GetMeta().IsDeletionCancelled(marked.GetMeta())

			if r.describeBlocker != nil && r.describeBlocker(now) != "" {
				notice.SetWait(ctx, r.formatObject(now.GetMeta())+": "+r.describeBlocker(now))
			}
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
		why = cmp.Or(r.describeBlocker(last), why)
	}

	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf(
			"it is marked for deletion, but still exists: "+
				"%s; apply again to continue waiting, or increase timeouts.delete",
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
func (r *kindResource[O]) recordWrite(ctx context.Context, o O, message string) {
	m := o.GetMeta()
	getCache(r.cluster, r.kind, m.Namespace).invalidate(m.Name)

	tflog.Info(ctx, message, map[string]any{
		"ref":        r.getRef(m).String(),
		"generation": m.Generation,
		"revision":   m.Revision,
	})
}

// requireClient adds an error if the provider has no cluster, and returns whether it has one.
func (r *kindResource[O]) requireClient(diags *diag.Diagnostics) bool {
	if !r.cluster.hasClient() {
		diags.AddError(
			"The cluster is not known",
			"The address, token or CA certificate in the provider block is still unknown during apply. "+
				"Derive them from resources that are created first.",
		)

		return false
	}

	return true
}
