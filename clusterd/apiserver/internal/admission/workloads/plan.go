package workloads

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A plan is the dry run of a write, and has two phases: observeWorkload reads what the pods depend on within the
// transaction, and planWorkload then turns that into warnings and a placement forecast.

// workloadState is what the pods of a planned workload depend on. The transaction of the plan keeps it.
type workloadState struct {
	workload            *admission.WorkloadRules
	declared, effective api.PodTemplate

	images  admission.ImageDigests
	missing []missingContent  // references to configs and secrets that do not exist
	binary  []api.ContentUse  // references that need text, and get binary data
	volumes []api.PlanWarning // why pods would wait for their volumes
	mounted []*api.Volume     // volumes of the pods that exist already
	policy  api.PodPolicy     // of the namespace
}

func observeWorkload(t *admission.Txn, in *admission.Write, d *admission.DryRun) (err error) {
	w := admission.StateOf[workloadState](t)
	w.workload = t.RulesOf(in.Kind).Workload
	w.images = t.Digests

	w.declared, w.effective = admission.ReadPodTemplates(t, d.Next)

	w.missing, err = findMissingContents(t, d.Next, w.declared)
	if err != nil {
		return err
	}

	w.volumes = findVolumeWarnings(t, d.Next, w.effective)
	w.mounted = listMountedVolumes(t, d.Next, w.effective)

	namespace := state.View[*api.Namespace](t.Read(state.Namespaces.Key("", d.Next.Meta.Namespace)))
	if namespace == nil {
		w.missing = nil // the warning about the namespace covers its objects
	}

	w.policy = api.Deref(api.Deref(namespace).Effective.Allow).ForPods()
	w.binary, err = findBinaryVariables(t, d.Next, w.effective)

	return err
}

// planWorkload adds what follows once the write is accepted: its images, its rollout or run,
// and the placement of its pods.
func planWorkload(ctx context.Context, run *admission.DryRun, p *admission.Plan) error {
	w := admission.StateOf[workloadState](run.Txn)

	p.Images = api.DigestsOf(w.declared, w.effective)
	warnImages(p, run.Next.Meta.Namespace, w.declared, w.images)
	warnMissingContents(p, run.Next.Meta.Namespace, w.missing)
	warnBinaryVariables(p, run.Next.Meta.Namespace, w.binary)
	p.Warnings = append(p.Warnings, w.volumes...)
	p.Warnings = append(p.Warnings, findUndoneImages(run.Txn, cmp.Or(run.Replaced, run.Old), w.declared, p.Images)...)

	warnRootImages(p, run, w)
	next := state.Clone[api.Any](run.Next)
	countField := w.workload.PlanPods(run, next, p)

	if run.Planner == nil {
		return nil
	}

	// The write takes the place of another workload. Under that name, the forecast counts the room of its pods
	// as free.
	if run.Replaced != nil {
		next.GetMeta().Namespace = run.Replaced.Meta.Namespace
		next.GetMeta().Name = run.Replaced.Meta.Name
	}

	var err error

	p.Placement, err = run.Planner.Place(ctx, next, w.policy, w.mounted)
	if err != nil {
		return fmt.Errorf("plan placement of %s: %w", next.Ref(), err)
	}

	at := api.Deref(p.Placement)
	needsRoom := p.Rolls != nil || run.Old == nil || run.Old.Meta.Generation != run.Next.Meta.Generation

	if at.IsTight && needsRoom && run.Next.Kind == state.Apps {
		if err := run.Rehearse(ctx, run.Txn.Result(), run.Next.Ref(), p.Placement); err != nil {
			return fmt.Errorf("plan the rollout of %s: %w", run.Next.Ref(), err)
		}
	}

	// Without a declared number of pods, the warning points at the image, which every workload has.
	warnInsufficientRoom(p, cmp.Or(countField, "spec.image"))
	warnStalledRollout(p)
	warnIncompleteDryRun(p)
	warnAboutDevices(p)
	warnSkippedNodes(p)

	return nil
}

// warnSkippedNodes adds a warning if nodes get no pod of a per_node app because they lack a capability.
func warnSkippedNodes(p *admission.Plan) {
	if skipped := api.Deref(p.Placement).Skipped; skipped != "" {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnNodesSkipped,
			Path:    "spec.per_node",
			Summary: "some nodes get no pod",
			Message: skipped + ". To see which: clusterd get nodes -o wide",
		})
	}
}

// warnInsufficientRoom adds a warning at a field if some pods of an app or job would not find a node.
func warnInsufficientRoom(p *admission.Plan, field string) {
	placement := p.Placement
	if placement == nil || placement.Fits >= placement.Wanted || placement.UnknownDevices != "" ||
		placement.Pool != "" {
		return
	}

	p.Warn(api.PlanWarning{
		Reason:  api.WarnNoRoom,
		Path:    field,
		Summary: fmt.Sprintf("%d of %d pods fit now", placement.Fits, placement.Wanted),
		Message: placement.Message,
	})
}

// warnStalledRollout adds a warning if the write replaces pods, and a new one has no room beside those that
// must keep running.
func warnStalledRollout(p *admission.Plan) {
	if stalled := api.Deref(p.Placement).Stalled; stalled != "" && p.Rolls != nil {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnNoRoom,
			Path:    "spec.update",
			Summary: "The rollout would fail: no new pod fits beside the old ones",
			Message: stalled,
		})
	}
}

// warnIncompleteDryRun adds a warning if the dry run has not seen the end of the rollout.
func warnIncompleteDryRun(p *admission.Plan) {
	if api.Deref(p.Placement).IsIncomplete {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnIncomplete,
			Path:    "spec.update",
			Summary: "The rollout was only partly checked",
			Message: "It may still lack room, or preempt other pods: " + api.IncompleteDryRun + ".",
		})
	}
}

// warnAboutDevices adds a warning if no node has a requested kind of device, or if old pods must stop to free theirs.
func warnAboutDevices(p *admission.Plan) {
	placement := api.Deref(p.Placement)
	if placement.UnknownDevices != "" {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnNoRoom,
			Path:    "spec.devices",
			Summary: "Unknown kind of device",
			Message: placement.UnknownDevices + ". Correct the kind, or add a node whose CDI files have it",
		})
	}

	if !placement.StopsFirst || p.Rolls == nil {
		return
	}

	// For an autoscaled app, Wanted is its minimum. However many pods it has now, it may have only those by the apply.
	p.Rolls.Outage = placement.Wanted == 1

	effect := fmt.Sprintf("Fewer than %d pods are ready during the rollout. ", max(placement.Wanted, p.Rolls.Pods))
	if p.Rolls.Outage {
		effect = "With only one pod, the app is unavailable until the new one is ready. " + describeHold()
	}

	p.Warn(api.PlanWarning{
		Reason:  api.WarnOutage,
		Path:    "spec.devices",
		Summary: "The old pod stops first: no device is free for its replacement",
		Message: effect + "To avoid this, keep the devices for one more pod free.",
	})
}

// warnImages adds a warning for each image tag that does not exist or could not be resolved to a
// digest.
func warnImages(p *admission.Plan, namespace string, declared api.PodTemplate, images admission.ImageDigests) {
	for _, image := range declared.ImagePaths() {
		path := "spec." + image.Path
		switch unresolved := images.Unresolved[image.Reference]; {
		case errors.Is(unresolved.Err, admission.ErrTagNotLoaded):
			p.Warn(api.PlanWarning{
				Reason:  api.WarnMissingImage,
				Path:    path,
				Summary: "Image " + image.Reference + " is not loaded",
				Message: "Pods cannot start until you load it: clusterd image load --from-docker " + image.Reference +
					" -n " + namespace,
			})
		case api.Is(unresolved.Err, api.NotFound):
			p.Warn(api.PlanWarning{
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
			p.Warn(api.PlanWarning{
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

// warnRootImages warns of the containers that their node would refuse. A rename would otherwise delete the last pods
// from before allow.root = false, and then fail.
func warnRootImages(p *admission.Plan, run *admission.DryRun, w *workloadState) {
	if !w.policy.ForbidsRoot {
		return
	}

	var pods []*api.Pod

	namespace := run.Next.Meta.Namespace
	run.Base.Each(state.Pods.Prefix(namespace), "", func(o *state.Object) bool {
		if bytes.Contains(o.Status, []byte(`"root_image"`)) {
			pods = append(pods, state.View[*api.Pod](o))
		}

		return true
	})

	for _, c := range admission.ReadImageUsers(pods).FindRootContainers(namespace, w.effective) {
		// Only pods with root images were read, so every harmless image is unknown here, too.
		if !c.IsKnown {
			continue
		}

		// The provider drops a warning about an attribute that is not known yet.
		path := "spec"
		if i := w.effective.FindInit(c.Name); i >= 0 {
			path = "spec." + api.InitPath(i)
		} else if c.Name != api.MainContainer {
			path = api.FieldPath("spec.sidecars", c.Name)
		}

		p.Warn(api.PlanWarning{
			Reason:  api.WarnRefusedNow,
			Path:    path + ".security.user",
			Summary: "New pods would not start",
			Message: c.String(),
		})
	}
}
