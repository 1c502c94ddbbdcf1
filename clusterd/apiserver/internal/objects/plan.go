package objects

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

// Planner predicts decisions of the scheduler, which implements it.
type Planner interface {
	// Place returns how many pods of an app, or of a run of a job, would find a node. With nodes it
	// also reports for each node whether a pod could run there. powers are those of the namespace.
	// shared are the volumes that keep all the pods on one node.
	Place(
		ctx context.Context, o api.Any, powers api.PodPowers, shared []*api.Volume, nodes bool,
	) (*api.PlanPlacement, error)
	// Rebalance returns which of the movable pods to move, to spread apps and to relieve the fullest
	// nodes.
	Rebalance(ctx context.Context, movable func(*api.Pod) bool) (*api.Rebalance, error)
}

// isWorkload reports whether the objects of a kind create pods.
func isWorkload(k *state.Kind) bool { return k == state.Apps || k == state.Jobs }

// writePlan collects the errors, warnings and effects of a planned write.
type writePlan struct{ api.WritePlan }

// warn adds a warning.
func (p *writePlan) warn(w api.PlanWarning) { p.Warnings = append(p.Warnings, w) }

// addRejection adds the reason why the write would be rejected. An invalid object is an error. What
// other changes may resolve before the write is only a warning. Any other error is returned.
func (p *writePlan) addRejection(err error) error {
	e, ok := errors.AsType[*api.Error](err)
	if !ok {
		return err
	}

	switch {
	case e.Code == api.Invalid && e.Blocker == nil:
		p.Errors = append(p.Errors, e.Fields...)
		if len(e.Fields) == 0 {
			p.Errors = append(p.Errors, api.FieldError{Message: e.Message})
		}

		return nil
	case e.Blocker != nil, e.Code == api.Conflict, e.Code == api.Precondition, e.Code == api.NotFound:
		p.Warnings = append(p.Warnings, e.Warnings()...)
		return nil
	}

	return err
}

// addRollout adds how the change of an app replaces its current pods, and warns if all of them may be
// down at once. It adds nothing if the pods stay. Parameter old is nil for a new app.
func (p *writePlan) addRollout(old, next *api.App) {
	if old == nil || old.Status.Replicas == 0 {
		return
	}

	if old.Effective.Revision(nil, time.Time{}) == next.Effective.Revision(nil, time.Time{}) {
		return
	}

	update := api.Deref(next.Effective.Update)
	mayStopAll := update.Surge.IsNone() && update.MinAvailable != nil && *update.MinAvailable == 0

	p.Rolls = &api.Rolls{
		Pods:        old.Status.Replicas,
		MaxParallel: update.CountParallel(*cmp.Or(next.Effective.Replicas, &old.Status.Desired)),
		Strategy:    update.Strategy,
		Outage:      update.Strategy == api.StrategyRecreate || mayStopAll,
	}
	if !p.Rolls.Outage {
		return
	}

	p.warn(api.PlanWarning{
		Reason:  api.WarnOutage,
		Path:    "spec.update",
		Summary: p.Rolls.String(),
		Message: "The app is unavailable until new pods are ready. " + describeOutageAdvice(old, next),
	})
}

// describeOutageAdvice returns how to avoid the outage during a rollout, or why that is not possible.
func describeOutageAdvice(old, next *api.App) string {
	switch volume := next.Effective.Writes(); {
	case next.Spec.Stateful != nil && old.Status.Replicas == 1:
		return "The old pod always stops before its replacement starts, and the app has only one."
	case next.Spec.Stateful != nil || api.Deref(next.Spec.PerNode):
		return "An old pod always stops before its replacement starts. " +
			"To keep other pods running, set max_parallel below the number of pods."
	case volume != "":
		return "The old pod stops before the new one starts, because it writes to volume " + volume + ". " +
			`If both may write at once, set writers = "node" for the volume, and surge = 1 with strategy = "rolling".`
	}

	return "To avoid this, set strategy = \"rolling\" and surge = 1: then new pods are ready before old ones stop."
}

// missingContent is a reference to a config or secret that does not exist.
type missingContent struct {
	api.ContentUse
	hasLastVersion bool // the object was deleted, and pods can use its last version
}

// findMissingContents returns the references of an app or job to configs and secrets that do not
// exist, one for each of them. It leaves out references with a version: a plan computes those from the
// resource that writes the version, which therefore need not exist yet.
func findMissingContents(t *admission.Txn, o *state.Object) (missing []missingContent, err error) {
	declared, _, err := admission.ReadPodTemplates(o)
	if err != nil {
		return nil, err
	}

	lastVersions := api.ResolveContents(declared, func(of string) []api.ContentCandidate {
		return admission.ListLastVersions(t, o.Meta.Namespace, of)
	}).Contents

	for _, use := range declared.ContentUses() {
		source, err := peekContentSource(t, o.Meta.Namespace, use)
		if err != nil {
			return nil, err
		}

		isListed := slices.ContainsFunc(missing, func(m missingContent) bool { return m.Of == use.Of })
		if source == nil && use.Version == "" && !isListed {
			missing = append(missing, missingContent{use, lastVersions[use.Of] != ""})
		}
	}

	return missing, nil
}

// findBinaryVariables returns the references of an app or job that need text, but whose config or secret
// has binary data.
func findBinaryVariables(t *admission.Txn, o *state.Object) (binary []api.ContentUse, err error) {
	declared, _, err := admission.ReadPodTemplates(o)
	if err != nil {
		return nil, err
	}

	for _, use := range declared.ContentUses() {
		if use.IsFile {
			continue
		}

		version, err := peekVersion(t, o.Meta.Namespace, use)
		if err != nil {
			return nil, err
		}

		if version != nil && slices.Contains(version.Spec.BinaryKeys, use.Key) {
			binary = append(binary, use)
		}
	}

	return binary, nil
}

// peekContentSource returns the config or secret of a reference, or nil if it does not exist.
func peekContentSource(t *admission.Txn, namespace string, use api.ContentUse) (*state.Object, error) {
	ref := api.ContentRef(namespace, use.Of)

	k, err := state.FindKind(ref.Kind)
	if err != nil {
		return nil, err
	}

	return t.Peek(k.Key(ref.Namespace, ref.Name)), nil
}

// peekVersion returns the version that a reference names, or else the current one. It is nil if there is none.
func peekVersion(t *admission.Txn, namespace string, use api.ContentUse) (*api.Content, error) {
	if use.Version != "" {
		return state.View[*api.Content](t.Peek(state.Contents.Key(namespace, api.ContentName(use.Of, use.Version))))
	}

	source, err := peekContentSource(t, namespace, use)
	if err != nil || source == nil {
		return nil, err
	}

	typed, err := source.Shared()
	if err != nil {
		return nil, err
	}

	hash := api.VersionOf(typed)

	return state.View[*api.Content](t.Peek(state.Contents.Key(namespace, api.ContentName(use.Of, hash))))
}

// warnBinaryVariables adds a warning for each reference that needs text and gets binary data.
func (p *writePlan) warnBinaryVariables(namespace string, binary []api.ContentUse) {
	for _, use := range binary {
		ref := api.ContentRef(namespace, use.Of)
		p.warn(api.PlanWarning{
			Reason:   api.WarnBinaryData,
			Path:     "spec." + use.At,
			Summary:  ref.Kind + " " + ref.Name + " has binary data in key " + use.Key,
			Requires: ref,
			Message:  "Only files can have binary data. Use the key in files, or declare it in data.",
		})
	}
}

// warnMissingContents adds a warning for each missing config and secret.
func (p *writePlan) warnMissingContents(namespace string, missing []missingContent) {
	for _, m := range missing {
		ref := api.ContentRef(namespace, m.Of)
		summary := "does not exist yet"
		message := "Pods wait until it exists."
		if m.hasLastVersion {
			summary = "was deleted"
			message = "Pods use its last version until it is created again."
		}

		p.warn(api.PlanWarning{
			Reason:   api.WarnMissingObject,
			Path:     "spec." + m.At,
			Summary:  ref.Kind + " " + ref.Name + " " + summary,
			Message:  message,
			Requires: ref,
		})
	}
}

// warnSkippedNodes adds a warning if nodes get no pod of a per_node app because they lack a capability.
func (p *writePlan) warnSkippedNodes() {
	if skipped := api.Deref(p.Placement).Skipped; skipped != "" {
		p.warn(api.PlanWarning{
			Reason:  api.WarnNodesSkipped,
			Path:    "spec.per_node",
			Summary: "some nodes get no pod",
			Message: "of the nodes, " + skipped + "; to see which: clusterd get nodes -o wide",
		})
	}
}

// warnInsufficientRoom adds a warning if some pods of an app or job would not find a node.
func (p *writePlan) warnInsufficientRoom(o api.Any) {
	placement := p.Placement
	if placement == nil || placement.Fits >= placement.Wanted {
		return
	}

	field := "spec.image"
	switch v := o.(type) {
	case *api.App:
		switch {
		case v.Spec.Scale != nil:
			field = "spec.scale.min"
		case api.Deref(v.Spec.PerNode):
			field = "spec.per_node"
		case v.Spec.Replicas != nil:
			field = "spec.replicas"
		}
	case *api.Job:
		if v.Spec.Parallelism != nil {
			field = "spec.parallelism"
		}
	}

	p.warn(api.PlanWarning{
		Reason:  api.WarnNoRoom,
		Path:    field,
		Summary: fmt.Sprintf("%d of %d pods fit now", placement.Fits, placement.Wanted),
		Message: placement.Message,
	})
}

// warnImages adds a warning for each image tag that does not exist or could not be resolved to a
// digest.
func (p *writePlan) warnImages(declared api.PodTemplate, images admission.ImageDigests) {
	for _, image := range declared.ImagePaths() {
		path := "spec." + image.Path
		switch unresolved := images.Unresolved[image.Reference]; {
		case api.Is(unresolved.Err, api.NotFound):
			p.warn(api.PlanWarning{
				Reason:  api.WarnMissingImage,
				Path:    path,
				Summary: "Image " + image.Reference + " does not exist",
				Message: fmt.Sprintf(
					"Its registry does not have it (%v). "+
						"Pods cannot start until it is pushed. Check the name and the tag.",
					unresolved.Err,
				),
			})
		case unresolved.Err != nil:
			p.warn(api.PlanWarning{
				Reason:   api.WarnUnknownImage,
				Path:     path,
				Summary:  "No digest for image " + image.Reference,
				Requires: unresolved.PullSecret,
				Message: fmt.Sprintf(
					"The cluster could not resolve the tag: %v. Each node resolves it when it starts a pod. "+
						"If the tag is pushed again in between, nodes run different images.",
					unresolved.Err,
				),
			})
		}
	}
}

// addImages adds the digests of an object's images, and warnings about those without one.
func (p *writePlan) addImages(o *state.Object, images admission.ImageDigests) error {
	declared, effective, err := admission.ReadPodTemplates(o)
	if err != nil {
		return err
	}

	p.Images = api.DigestsOf(declared, effective)
	p.warnImages(declared, images)

	return nil
}

// ServePlan handles POST …/{name}/plan. It returns what a write of the object in the body would do,
// and does not write it.
func (h *Handler) ServePlan(w http.ResponseWriter, r *httpapi.Request) error {
	if err := auth.Authorize(r.By, r.Action(api.VerbPlan, nil)); err != nil {
		return err
	}

	if _, err := r.Key(); err != nil {
		return err
	}

	raw, err := httpapi.ReadBody(w, r, api.MaxObject)
	if err != nil {
		return err
	}

	p, revision, err := h.planWrite(r, raw)
	if err != nil {
		return err
	}

	httpapi.Respond(w, http.StatusOK, revision, state.Marshal(p.WritePlan))

	return nil
}

// planWrite runs the write of raw as a dry run on the latest state, and predicts the placement of its
// pods. With ?nodes=true the placement covers each node, and image tags are not resolved. With
// ?only_images=true it only resolves the tags.
func (h *Handler) planWrite(r *httpapi.Request, raw []byte) (p writePlan, revision int64, err error) {
	in, err := admission.ParseSpec(r.Kind, r.PathValue("namespace"), r.PathValue("name"), raw)
	if err != nil {
		return h.planInvalid(r, err)
	}

	if err := parseDigests(r, in); err != nil {
		return p, 0, err
	}

	if r.Flag("only_images") {
		revision, err = h.Admission.DryRun(r.Context(), r.By, func(t *admission.Txn) (err error) {
			p.Images, err = admission.LookUpDigests(t, in)
			return err
		})

		return p, revision, err
	}

	var run dryRun
	revision, err = h.Admission.DryRun(r.Context(), r.By, func(t *admission.Txn) error {
		t.IsPlan = true
		t.Digests.NoQueries = r.Flag("nodes")

		return run.stage(t, in)
	})

	for _, rejection := range run.blocked {
		p.Warnings = append(p.Warnings, rejection.Warnings()...)
	}

	p.Quota = run.quota
	if auth.CanRead(r.By, in.Ref()) { // even the paths would tell whether a guessed value is right
		p.Changes = diff.Specs(run.oldSpec(), run.newSpec(in), "spec")
	}

	if err != nil {
		err = p.addRejection(err)
		return p, cmp.Or(revision, h.Cache.Revision()), err
	}

	switch {
	case isWorkload(in.Kind):
		err = h.planEffects(r, &run, &p)
	case in.Kind == state.Routes:
		err = h.planProtections(run.base, run.next, &p)
	case in.Kind == state.Volumes:
		err = p.warnMove(run.base, run.old, run.next)
	case in.Kind == state.Networks:
		err = p.warnDNSSecrets(run.base, r.By, run.next)
	}

	if err == nil && (in.Kind == state.Volumes || in.Kind == state.Namespaces) {
		err = p.warnLongFreeze(run.base, run.next)
	}

	return p, revision, err
}

// planInvalid returns the plan of a body that admission cannot check: why it is not valid, and
// whether its namespace is missing.
func (h *Handler) planInvalid(r *httpapi.Request, invalid error) (p writePlan, revision int64, err error) {
	if err := p.addRejection(invalid); err != nil {
		return p, 0, err
	}

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return p, 0, err
	}

	if missing := snap.Missing(r.Ref()); api.BlockerOf(missing) != nil {
		err = p.addRejection(missing)
	}

	return p, snap.Revision, err
}

// dryRun is what the transaction of a planned write has found.
type dryRun struct {
	base    *state.Snapshot // before the write
	old     *state.Object   // nil if the write creates the object
	next    *state.Object
	blocked []*api.Error // rejections that other objects can resolve
	images  admission.ImageDigests
	missing []missingContent
	binary  []api.ContentUse
	volumes []api.PlanWarning
	shared  []*api.Volume
	quota   []api.QuotaEffect
	powers  api.PodPowers // of the namespace
}

// stage stages a write, and records what it would do.
func (d *dryRun) stage(t *admission.Txn, in *admission.Write) (err error) {
	d.old = t.Peek(in.Kind.Key(in.Meta.Namespace, in.Meta.Name))
	d.base = t.Base()
	writeErr := d.stageSpec(t, in)
	d.blocked = t.Blocked

	if !isWorkload(in.Kind) {
		return writeErr
	}

	// A rejected write also shows its effect on the quota, which may be the reason.
	d.quota, err = admission.ComputeQuotaEffect(t, in, d.old)
	if err != nil {
		return err
	}

	return writeErr
}

func (d *dryRun) stageSpec(t *admission.Txn, in *admission.Write) (err error) {
	d.next, _, err = admission.PutSpec(t, in, admission.Precondition{})
	if err != nil || !isWorkload(in.Kind) {
		return err
	}

	d.images = t.Digests

	d.missing, err = findMissingContents(t, d.next)
	if err != nil {
		return err
	}

	d.volumes, err = findVolumeWarnings(t, d.next)
	if err != nil {
		return err
	}

	d.shared, err = listSharedVolumes(t, d.next)
	if err != nil {
		return err
	}

	namespace, err := state.View[*api.Namespace](t.Read(state.Namespaces.Key("", d.next.Meta.Namespace)))
	if err != nil {
		return err
	}

	if namespace == nil {
		d.missing = nil // the warning about the namespace covers its objects
	}

	d.powers = api.Deref(api.Deref(namespace).Effective.Powers).ForPods()
	d.binary, err = findBinaryVariables(t, d.next)

	return err
}

// oldSpec returns the spec before the write, which is empty for a new object.
func (d *dryRun) oldSpec() json.RawMessage {
	if d.old == nil {
		return json.RawMessage(`{}`)
	}

	return d.old.Spec
}

// newSpec returns the spec after the write. That of a secret never has its values.
func (d *dryRun) newSpec(in *admission.Write) json.RawMessage {
	switch {
	case in.Kind != state.Secrets:
		return in.Spec
	case d.next != nil:
		return d.next.Spec
	}

	return d.oldSpec()
}

// planEffects adds what follows once the write is accepted: its images, its rollout or run,
// and the placement of its pods.
func (h *Handler) planEffects(r *httpapi.Request, run *dryRun, p *writePlan) error {
	if err := p.addImages(run.next, run.images); err != nil {
		return err
	}

	p.warnMissingContents(run.next.Meta.Namespace, run.missing)
	p.warnBinaryVariables(run.next.Meta.Namespace, run.binary)
	p.Warnings = append(p.Warnings, run.volumes...)

	if err := p.warnUnrouted(run.base, run.old, run.next); err != nil {
		return err
	}

	next, err := run.next.Typed()
	if err != nil {
		return err
	}

	if err := p.addNewPods(run.old, next); err != nil {
		return err
	}

	if h.Planner == nil {
		return nil
	}

	p.Placement, err = h.Planner.Place(r.Context(), next, run.powers, run.shared, r.Flag("nodes"))
	if err != nil {
		return fmt.Errorf("plan placement of %s: %w", next.Ref(), err)
	}

	p.warnInsufficientRoom(next)
	p.warnSkippedNodes()

	return nil
}

// addNewPods adds the rollout of an app, or the run of a job, that the write starts. old may be nil.
func (p *writePlan) addNewPods(old *state.Object, next api.Any) error {
	switch v := next.(type) {
	case *api.App:
		oldApp, err := state.View[*api.App](old)
		if err != nil {
			return err
		}

		p.addRollout(oldApp, v)
		p.warnDriverUpdate(oldApp)
	case *api.Job:
		oldJob, err := state.View[*api.Job](old)
		if err != nil {
			return err
		}

		isChanged := oldJob == nil || v.Effective.Revision() != oldJob.Status.Revision
		p.Runs = isChanged && v.Spec.Schedule == "" && !api.Deref(v.Spec.Suspend)
	}

	return nil
}
