package admission

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// A workload is an app or a job. A plan is the dry run of a write, and has two phases: observeWorkload reads what the
// pods depend on within the transaction, and planWorkload then turns that into warnings and a placement forecast.

// workloadRules are the rules of a kind whose objects create pods. Such a kind also needs Rules.charge.
type workloadRules struct {
	// podIndex is the index of pods by their owner of this kind.
	podIndex string
	// getTemplates returns the pod templates of the spec and of the effective spec.
	getTemplates func(o api.Any) (declared, effective api.PodTemplate)
	// applyDefaults sets the effective spec, with the namespace's defaults for containers without cpu or memory.
	// o has the spec of the write, and old is the stored object or nil.
	applyDefaults func(o api.Any, old *state.Object, in *Write, defaults *api.Defaults) error
	// planPods adds the rollout or run that a write starts. It returns the field that declares the number of pods.
	planPods func(run *dryRun, next api.Any, p *Plan) (countField string, err error)
}

// admitPodTemplate applies the defaults and checks the bounds of a workload's namespace. It returns the digests of the
// images.
func admitPodTemplate(t *Txn, old, o *state.Object, in *Write) (digests map[string]string, err error) {
	ns, err := readNamespace(t, o.Meta.Namespace)
	if err != nil {
		return nil, err
	}

	workload := t.rulesOf(o.Kind).workload
	if err := workload.applyDefaults(in.Typed, old, in, ns.Defaults); err != nil {
		return nil, err
	}

	declared, effective := workload.getTemplates(in.Typed)

	// In a plan, postponeBlocked only records a rejection that another object can resolve, so the other checks run,
	// too.
	if err := t.postponeBlocked(checkFileBudget(t, old, in.Ref(), effective)); err != nil {
		return nil, err
	}

	digests, err = resolveDigests(t, old, in, effective)
	if err != nil {
		return nil, err
	}

	if err := retainImages(t, o.Meta.Namespace, effective.Pinned(digests)); err != nil {
		return nil, err
	}

	c := policyCheck{namespace: o.Meta.Namespace, allow: api.Deref(ns.Allow), hasQuota: ns.Quota != nil}

	// Only declared values are refused. Defaults above a bound are lowered in each pod, see bounds.go.
	return digests, t.postponeBlocked(c.checkBounds(o, &declared))
}

// restartWorkload sets the status field that makes the controller treat a replaced workload like a new one.
func restartWorkload(o *state.Object, value any, path ...string) (err error) {
	o.Status, err = setField(o.Status, value, path...)
	if err != nil {
		return fmt.Errorf("restart %s: %w", o.Ref(), err)
	}

	return nil
}

// Planner predicts decisions of the scheduler, which implements it.
type Planner interface {
	// Place returns how many pods of an app, or of a run of a job, would find a node. policy is that of the
	// namespace. volumes are those of the pods that exist already.
	Place(ctx context.Context, o api.Any, policy api.PodPolicy, volumes []*api.Volume) (*api.PlanPlacement, error)
	// Rebalance returns which of the movable pods to move, to spread apps and to relieve the fullest
	// nodes.
	Rebalance(ctx context.Context, movable func(*api.Pod) bool) (*api.Rebalance, error)
}

// workloadState is what the pods of a planned workload depend on.
type workloadState struct {
	workload            *workloadRules
	declared, effective api.PodTemplate

	images  ImageDigests
	missing []missingContent  // references to configs and secrets that do not exist
	binary  []api.ContentUse  // references that need text, and get binary data
	volumes []api.PlanWarning // why pods would wait for their volumes
	mounted []*api.Volume     // volumes of the pods that exist already
	policy  api.PodPolicy     // of the namespace
}

func observeWorkload(t *Txn, in *Write, d *dryRun) (err error) {
	d.workload = t.rulesOf(in.Kind).workload
	d.images = t.Digests

	d.declared, d.effective, err = readPodTemplates(t, d.next)
	if err != nil {
		return err
	}

	d.missing, err = findMissingContents(t, d.next, d.declared)
	if err != nil {
		return err
	}

	d.volumes, err = findVolumeWarnings(t, d.next, d.effective)
	if err != nil {
		return err
	}

	d.mounted, err = listMountedVolumes(t, d.next, d.effective)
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

	d.policy = api.Deref(api.Deref(namespace).Effective.Allow).ForPods()
	d.binary, err = findBinaryVariables(t, d.next, d.effective)

	return err
}

// planWorkload adds what follows once the write is accepted: its images, its rollout or run,
// and the placement of its pods.
func planWorkload(ctx context.Context, run *dryRun, p *Plan) error {
	p.Images = api.DigestsOf(run.declared, run.effective)
	p.warnImages(run.declared, run.images)
	p.warnMissingContents(run.next.Meta.Namespace, run.missing)
	p.warnBinaryVariables(run.next.Meta.Namespace, run.binary)
	p.Warnings = append(p.Warnings, run.volumes...)

	if err := p.warnRootImages(run); err != nil {
		return err
	}

	next, err := run.next.Typed()
	if err != nil {
		return err
	}

	countField, err := run.workload.planPods(run, next, p)
	if err != nil {
		return err
	}

	if run.Planner == nil {
		return nil
	}

	// The write takes the place of another workload. Under that name, the forecast counts the room of its pods
	// as free.
	if run.replaced != nil {
		next.GetMeta().Namespace = run.replaced.Meta.Namespace
		next.GetMeta().Name = run.replaced.Meta.Name
	}

	p.Placement, err = run.Planner.Place(ctx, next, run.policy, run.mounted)
	if err != nil {
		return fmt.Errorf("plan placement of %s: %w", next.Ref(), err)
	}

	at := api.Deref(p.Placement)
	needsRoom := p.Rolls != nil || run.old == nil || run.old.Meta.Generation != run.next.Meta.Generation

	if at.IsTight && needsRoom && run.next.Kind == state.Apps {
		if err := run.Rehearse(ctx, run.txn.Result(), run.next.Ref(), p.Placement); err != nil {
			return fmt.Errorf("plan the rollout of %s: %w", run.next.Ref(), err)
		}
	}

	// Without a declared number of pods, the warning points at the image, which every workload has.
	p.warnInsufficientRoom(cmp.Or(countField, "spec.image"))
	p.warnStalledRollout()
	p.warnAboutDevices()
	p.warnSkippedNodes()

	return nil
}

// missingContent is a reference to a config or secret that does not exist.
type missingContent struct {
	api.ContentUse
	hasLastVersion bool // the object was deleted, and pods can use its last version
}

// findMissingContents returns the references of an app or job to configs and secrets that do not
// exist, one for each of them. It leaves out references with a version: a plan computes those from the
// resource that writes the version, which therefore need not exist yet.
func findMissingContents(t *Txn, o *state.Object, declared api.PodTemplate) (missing []missingContent, err error) {
	lastVersions := api.ResolveContents(declared, func(uses []api.ContentUse) []api.ContentCandidate {
		return listLastVersions(t, o.Meta.Namespace, uses[0].Of)
	}).Contents

	for _, uses := range api.GroupUses(declared.ContentUses()) {
		use := uses[0]

		source, err := peekContentSource(t, o.Meta.Namespace, use)
		if err != nil {
			return nil, err
		}

		if source == nil && api.FindNamedUse(uses) == nil {
			missing = append(missing, missingContent{use, lastVersions[use.Of] != ""})
		}
	}

	return missing, nil
}

// findBinaryVariables returns the references of an app or job that need text, but whose config or secret
// has binary data.
func findBinaryVariables(t *Txn, o *state.Object, effective api.PodTemplate) (binary []api.ContentUse, err error) {
	versions, err := peekVersions(t, o.Meta.Namespace, effective)
	if err != nil {
		return nil, err
	}

	for _, use := range effective.ContentUses() {
		if _, isBinary := slices.BinarySearch(versions[use.Of].BinaryKeys, use.Key); isBinary && !use.IsFile {
			binary = append(binary, use)
		}
	}

	return binary, nil
}

// peekContentSource returns the config or secret of a reference, or nil if it does not exist.
func peekContentSource(t *Txn, namespace string, use api.ContentUse) (*state.Object, error) {
	ref := api.ContentRef(namespace, use.Of)

	k, err := state.FindKind(ref.Kind)
	if err != nil {
		return nil, err
	}

	return t.Peek(k.Key(ref.Namespace, ref.Name)), nil
}

// warnBinaryVariables adds a warning for each reference that needs text and gets binary data.
func (p *Plan) warnBinaryVariables(namespace string, binary []api.ContentUse) {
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
func (p *Plan) warnMissingContents(namespace string, missing []missingContent) {
	for _, m := range missing {
		ref := api.ContentRef(namespace, m.Of)
		name := ref.Name
		summary := "does not exist yet"
		message := "Pods wait until it exists."

		if m.hasLastVersion {
			summary = "was deleted"
			message = "Pods use its last version until it is created again."
		} else if ref.Kind == api.Secrets.Name {
			name = api.MaskName(name)
			message += " This attribute takes a reference: a value belongs into a clusterd_secret."
		}

		p.warn(api.PlanWarning{
			Reason:   api.WarnMissingObject,
			Path:     "spec." + m.At,
			Summary:  ref.Kind + " " + name + " " + summary,
			Message:  message,
			Requires: ref,
		})
	}
}

// warnSkippedNodes adds a warning if nodes get no pod of a per_node app because they lack a capability.
func (p *Plan) warnSkippedNodes() {
	if skipped := api.Deref(p.Placement).Skipped; skipped != "" {
		p.warn(api.PlanWarning{
			Reason:  api.WarnNodesSkipped,
			Path:    "spec.per_node",
			Summary: "some nodes get no pod",
			Message: "of the nodes, " + skipped + "; to see which: clusterd get nodes -o wide",
		})
	}
}

// warnInsufficientRoom adds a warning at a field if some pods of an app or job would not find a node.
func (p *Plan) warnInsufficientRoom(field string) {
	placement := p.Placement
	if placement == nil || placement.Fits >= placement.Wanted || placement.UnknownDevices != "" ||
		placement.Pool != "" {
		return
	}

	p.warn(api.PlanWarning{
		Reason:  api.WarnNoRoom,
		Path:    field,
		Summary: fmt.Sprintf("%d of %d pods fit now", placement.Fits, placement.Wanted),
		Message: placement.Message,
	})
}

// warnStalledRollout adds a warning if the write replaces pods, and a new one has no room beside those that
// must keep running.
func (p *Plan) warnStalledRollout() {
	if stalled := api.Deref(p.Placement).Stalled; stalled != "" && p.Rolls != nil {
		p.warn(api.PlanWarning{
			Reason:  api.WarnNoRoom,
			Path:    "spec.update",
			Summary: "The rollout would fail: no new pod fits beside the old ones",
			Message: stalled,
		})
	}
}

// warnImages adds a warning for each image tag that does not exist or could not be resolved to a
// digest.
func (p *Plan) warnImages(declared api.PodTemplate, images ImageDigests) {
	for _, image := range declared.ImagePaths() {
		path := "spec." + image.Path
		switch unresolved := images.Unresolved[image.Reference]; {
		case errors.Is(unresolved.Err, errTagNotLoaded):
			p.warn(api.PlanWarning{
				Reason:  api.WarnMissingImage,
				Path:    path,
				Summary: "Image " + image.Reference + " is not loaded",
				Message: "Pods cannot start until you load it: clusterd image load --from-docker " + image.Reference,
			})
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

// findVolumeWarnings returns why the pods of an app or job would wait for their volumes.
func findVolumeWarnings(t *Txn, o *state.Object, template api.PodTemplate) ([]api.PlanWarning, error) {
	if len(template.Uses()) == 0 {
		return nil, nil
	}

	replicas, err := countOrdinals(o)
	if err != nil || replicas == 0 {
		return nil, err
	}

	lost, err := findLostVolumes(t, o.Meta.Namespace, template.VolumeNames(replicas))
	if err != nil {
		return nil, err
	}

	writers, err := findOtherWriters(t, o, template)

	return append(lost, writers...), err
}

// findLostVolumes returns a warning for each of the volumes that is lost, or would be once it is declared.
func findLostVolumes(t *Txn, namespace string, names []string) (warnings []api.PlanWarning, err error) {
	const maxWarnings = 10

	nodes, err := state.ViewAll(t.Snapshot(), api.Nodes)
	if err != nil {
		return nil, err
	}

	for _, name := range names {
		v, err := state.View[*api.Volume](t.Peek(state.Volumes.Key(namespace, name)))
		if err != nil {
			return nil, err
		}

		// A volume that is not declared yet is checked, too, because nodes may have data under its name.
		if v == nil {
			v = &api.Volume{Meta: api.Meta{Namespace: namespace, Name: name}}
		}

		problem := volumehold.Find(v, nodes)
		if v.Status.Phase == api.VolumeLost {
			problem = &api.Cause{Reason: v.Status.Reason, Message: v.Status.Message}
		}

		if problem != nil && len(warnings) < maxWarnings {
			warnings = append(warnings, api.PlanWarning{
				Reason:  api.WarnLostVolume,
				Summary: "Pods would wait for the data of volume " + name,
				Message: problem.Message,
			})
		}
	}

	return warnings, nil
}

// listMountedVolumes returns the volumes of an app or job that exist.
func listMountedVolumes(t *Txn, o *state.Object, template api.PodTemplate) (volumes []*api.Volume, err error) {
	replicas, err := countOrdinals(o)
	if err != nil {
		return nil, err
	}

	for _, name := range template.VolumeNames(replicas) {
		v, err := state.View[*api.Volume](t.Peek(state.Volumes.Key(o.Meta.Namespace, name)))
		if err != nil {
			return nil, err
		}

		if v != nil {
			volumes = append(volumes, v)
		}
	}

	return volumes, nil
}

// countOrdinals returns the replicas of an app while it is awake, and 1 for a job.
func countOrdinals(o *state.Object) (int, error) {
	if o.Kind != state.Apps {
		return 1, nil
	}

	app, err := state.View[*api.App](o)
	if err != nil {
		return 0, err
	}

	return api.DesiredAwake(app), nil
}

// setField returns a copy of a JSON object in which the field at path has the value.
func setField(object json.RawMessage, value any, path ...string) (json.RawMessage, error) {
	if len(path) == 0 {
		return state.Marshal(value), nil
	}

	fields := map[string]json.RawMessage{}
	if len(object) > 0 {
		if err := json.Unmarshal(object, &fields); err != nil {
			return nil, err
		}
	}

	field, err := setField(fields[path[0]], value, path[1:]...)
	if err != nil {
		return nil, err
	}

	fields[path[0]] = field

	return state.Marshal(fields), nil
}
