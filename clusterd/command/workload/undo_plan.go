package workload

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

// This file decides what clusterd rollout undo restores. Its functions are pure.

// undoable is an app or job with its history.
type undoable struct {
	object  api.Any
	current api.Rollout   // the declared generation
	history []api.Rollout // newest first; it begins with the declared generation
}

// newUndoable returns an app or job with its history. spec is its spec as the user wrote it.
func newUndoable(object api.Any, spec json.RawMessage) undoable {
	u := undoable{object: object}

	switch o := object.(type) {
	case *api.App:
		u.current = api.DescribeGeneration(&o.Meta, spec, o.Spec.PodTemplate, o.Effective.PodTemplate)
		if o.Status.Rollout.Generation > 0 {
			u.history = append([]api.Rollout{o.Status.Rollout}, o.Status.History...)
		}
	case *api.Job:
		u.current = api.DescribeGeneration(&o.Meta, spec, o.Spec.PodTemplate, o.Effective.PodTemplate)
		u.history = o.Status.History
	}

	// The controller may not have seen the last write yet, such as that of an undo with --no-wait.
	if len(u.history) == 0 || u.history[0].Generation < u.current.Generation {
		u.history = append([]api.Rollout{u.current}, u.history...)
	}

	return u
}

// undoStep is what an undo does with one app or job.
type undoStep struct {
	undoable
	restored *api.Rollout // the entry of the history, with the spec to write; nil if the object stays
	note     string       // why it stays
	isStuck  bool         // it has to go back, and cannot
	isUndone bool         // an earlier undo has written it, and the command waits for that
}

// isOneTimeJob reports whether the object is a job without a schedule, such as a migration. A write would run it.
func (u undoable) isOneTimeJob() bool {
	job, isJob := u.object.(*api.Job)
	return isJob && job.Spec.Schedule == ""
}

func (u undoable) isStateful() bool {
	app, isApp := u.object.(*api.App)
	return isApp && app.Spec.Stateful != nil
}

// planUndo returns the step that takes one app or job back to a generation. For 0, that is the last healthy one that
// differs in something that an undo restores.
func planUndo(u undoable, generation int64) (undoStep, error) {
	ref := u.object.Ref()

	switch {
	case u.isOneTimeJob():
		return undoStep{}, fmt.Errorf("%s has no schedule, so going back would run it. To run another image: "+
			"clusterd set image job/%s <image> -n %s", ref, ref.Name, ref.Namespace)
	case generation > 0:
		return planGeneration(u, generation)
	case u.wasUndone():
		// A second undo would bring the bad release back, or go further back than the first was meant to.
		note := "its last release is undone already. To go elsewhere, add --to: " + u.listGenerations()
		return undoStep{undoable: u, note: note, isUndone: true}, nil
	}

	restored := u.findHealthy(func(earlier api.Rollout) bool { return !u.isCurrent(earlier) })
	if restored == nil {
		return undoStep{}, fmt.Errorf("%s: its history has no other healthy generation to restore", ref)
	}

	// Whoever wants to end the pause of a database after a new password must not get the version before its upgrade.
	lastHealthy := u.findHealthy(func(api.Rollout) bool { return true })
	if u.history[0].Phase == api.RolloutPaused && lastHealthy.Number != restored.Number {
		return undoStep{}, fmt.Errorf("%s: its paused rollout has changed nothing that an undo restores, such as a "+
			"secret. Correct that, or go back to image %s: clusterd rollout undo app/%s -n %s --to %d",
			ref, api.ShortImage(restored.Image), ref.Name, ref.Namespace, restored.Generation)
	}

	return undoStep{undoable: u, restored: restored}, nil
}

// planGeneration returns the step that restores a generation with its number of pods, even one that has failed.
func planGeneration(u undoable, generation int64) (step undoStep, err error) {
	// A generation has several rollouts after restarts, and after changes of configs.
	i := slices.IndexFunc(u.history, func(r api.Rollout) bool {
		return r.Generation == generation && r.Phase == api.RolloutComplete
	})
	if i < 0 {
		i = slices.IndexFunc(u.history, func(r api.Rollout) bool { return r.Generation == generation })
	}

	if i < 0 {
		return step, fmt.Errorf("%s: generation %d is not in its history: %s",
			u.object.Ref(), generation, u.listGenerations())
	}

	if generation == u.current.Generation {
		return undoStep{undoable: u, note: "this generation is already declared"}, nil
	}

	restored := u.history[i]
	if restored.Spec, err = api.RestoreSpec(restored.Spec, u.current.Spec, nil); err != nil {
		return step, fmt.Errorf("%s: %w", u.object.Ref(), err)
	}

	return undoStep{undoable: u, restored: &restored}, nil
}

// listGenerations returns the generations of the history with their images, for a message.
func (u undoable) listGenerations() string {
	var entries []string
	for _, r := range u.history {
		entries = append(entries, fmt.Sprintf("%d (%s)", r.Generation, api.ShortImage(r.Image)))
	}

	return "it has the generations " + strings.Join(slices.Compact(entries), ", ")
}

// findHealthy returns the newest complete rollout that isWanted accepts, with the spec that restores it, or nil. It
// skips those with an image that was undone before.
func (u undoable) findHealthy(isWanted func(api.Rollout) bool) *api.Rollout {
	for _, earlier := range u.history {
		images := slices.Collect(maps.Values(listImages(earlier)))
		isUndone := slices.ContainsFunc(u.object.GetMeta().Undone, func(undone api.UndoneImage) bool {
			return slices.Contains(images, undone.Image)
		})

		if earlier.Phase != api.RolloutComplete || isUndone || !isWanted(earlier) {
			continue
		}

		if restored, ok := u.restore(earlier); ok {
			return &restored
		}
	}

	return nil
}

// restore returns an entry of the history with the spec that an undo without --to writes. ok is false if the entry has
// no readable spec.
func (u undoable) restore(earlier api.Rollout) (restored api.Rollout, ok bool) {
	// Without a function for versions, a key that the current spec does not name follows its secret.
	spec, err := api.RestoreSpec(earlier.Spec, u.current.Spec, nil)
	earlier.Spec = keepScale(spec, u.current.Spec)

	return earlier, err == nil
}

// isCurrent reports whether an undo to an entry of the history would change nothing.
func (u undoable) isCurrent(earlier api.Rollout) bool {
	restored, ok := u.restore(earlier)
	return ok && len(diffRollouts(u.current, restored)) == 0
}

// wasUndone reports whether an undo has led to what the object has now. Later changes of secrets, access rules or
// replicas do not count. Nor does the restore of a failed generation, which is a way to release it.
func (u undoable) wasUndone() bool {
	other := slices.IndexFunc(u.history, func(r api.Rollout) bool { return !u.isCurrent(r) })
	if other < 1 || u.history[other-1].Reason != api.ReasonUndo {
		return false
	}

	return slices.ContainsFunc(u.history[other:], func(r api.Rollout) bool {
		return r.Phase == api.RolloutComplete && u.isCurrent(r)
	})
}

// keepScale returns an earlier spec with the current number of pods, autoscaling and suspend: these are rarely the
// reason for an undo. It returns the spec unchanged if either spec has per_node, because the nodes then decide the
// number of pods.
func keepScale(earlier, current json.RawMessage) json.RawMessage {
	var spec, currentSpec map[string]json.RawMessage
	if json.Unmarshal(earlier, &spec) != nil || json.Unmarshal(current, &currentSpec) != nil {
		return earlier
	}

	if spec["per_node"] != nil || currentSpec["per_node"] != nil {
		return earlier
	}

	for _, field := range []string{"replicas", "scale", "suspend"} {
		delete(spec, field)

		if currentSpec[field] != nil {
			spec[field] = currentSpec[field]
		}
	}

	out, err := json.Marshal(spec)
	if err != nil {
		return earlier
	}

	return out
}

// release is the replacement of one container's image. The images have their digests.
type release struct {
	container string
	from, to  string
	at        time.Time
	run       string // ID of the CI job or Terraform run, or ""
}

// findRelease returns the last change of an image, also one that has failed, or nil. Going back is no release. If
// several images changed at once, that of the main container stands for all.
func (u undoable) findRelease() *release {
	for i, r := range u.history[:len(u.history)-1] {
		if r.Reason == api.ReasonUndo || r.IsRollback() {
			continue
		}

		before, after := listImages(u.history[i+1]), listImages(r)

		for _, name := range append([]string{api.MainContainer}, slices.Sorted(maps.Keys(after))...) {
			if before[name] != "" && before[name] != after[name] {
				return &release{name, before[name], after[name], r.StartedAt, api.Deref(r.Origin).Run}
			}
		}
	}

	return nil
}

// isPartOf reports whether two changes of images belong to one release: they have the same new image, come from the
// same run of a pipeline, or lead from the same tag to the same tag, as with frontend:1.5 and backend:1.5.
func (r release) isPartOf(other release) bool {
	readTag := func(image string) string {
		ref, _ := api.ParseImage(image) // the API server has validated it
		return ref.Tag
	}

	from, to := readTag(r.from), readTag(r.to)

	isSameRun := r.run != "" && r.run == other.run
	hasSameTags := from != to && from == readTag(other.from) && to == readTag(other.to)

	return r.to == other.to || isSameRun || hasSameTags
}

// findNewestRelease returns the newest change of an image in a product, or nil. Stateful apps do not count: the update
// of a database is no release of the product, and its previous version may be unable to read the data.
func findNewestRelease(product []undoable) (newest *release) {
	for _, u := range product {
		if u.isStateful() || u.isOneTimeJob() {
			continue
		}

		if r := u.findRelease(); r != nil && (newest == nil || r.at.After(newest.at)) {
			newest = r
		}
	}

	return newest
}

// planReleaseUndo returns what the undo of a release does with one app or job of the product. It depends on what the
// object runs now, so a second undo only does what the first has left.
func planReleaseUndo(u undoable, undone release) undoStep {
	step := undoStep{undoable: u}
	running := listImages(u.current)

	// The object may have got the release under another name, or in another container.
	own := undone
	if r := u.findRelease(); r != nil && !u.isStateful() && r.isPartOf(undone) {
		own = *r
	}

	switch {
	case u.isOneTimeJob():
		step.note = "it has no schedule, so going back would run it"
	case running[own.container] != own.to:
		step.note = "it runs " + api.ShortImage(u.current.Image)
		step.isUndone = u.history[0].Reason == api.ReasonUndo && u.history[0].Phase != api.RolloutComplete
	default:
		step.restored = u.findHealthy(func(r api.Rollout) bool { return listImages(r)[own.container] != own.to })
		if step.restored == nil {
			step.isStuck = true
			step.note = "its history has no healthy generation without " + api.ShortImage(own.to)
		}
	}

	return step
}

// listImages returns the images of an entry of a history by container, with their digests.
func listImages(r api.Rollout) map[string]string {
	var template api.PodTemplate

	_ = json.Unmarshal(r.Spec, &template) // the API server has validated it
	template.Image = cmp.Or(template.Image, r.Image)

	return template.Pinned(r.Images).Images()
}

// String returns the lines that show the step to the user.
func (s undoStep) String() string {
	ref := s.object.Ref()
	if s.restored == nil {
		return fmt.Sprintf("%s: no change, %s\n", ref, s.note)
	}

	// A digest is only news if its tag stays.
	digests := slices.DeleteFunc(diff.Maps(s.current.Images, s.restored.Images, "digest"), func(c api.Change) bool {
		return c.From == nil || c.To == nil
	})
	lines := output.FormatChanges(append(diff.Specs(s.current.Spec, s.restored.Spec, ""), digests...))

	var template api.PodTemplate

	_ = json.Unmarshal(s.restored.Spec, &template) // the API server has validated it

	for _, of := range slices.Sorted(maps.Keys(s.restored.Contents)) {
		isChanged := s.history[0].Contents[of] != s.restored.Contents[of]
		if strings.HasPrefix(of, "config/") && isChanged && len(template.FollowedUses(of)) > 0 {
			lines = append(lines, of+" may have changed since, and does not go back: it is used by name, not by refs")
		}
	}

	if job, isJob := s.object.(*api.Job); isJob && job.Status.LastRun().Phase == api.RunRunning {
		lines = append(lines, "its run in progress continues; to end it: "+api.CancelCommand(job))
	}

	text := fmt.Sprintf("%s: restoring generation %d\n", ref, s.restored.Generation)
	for _, line := range lines {
		text += "  " + line + "\n"
	}

	return text
}
