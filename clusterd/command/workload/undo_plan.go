package workload

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
)

// This file decides what clusterd rollout undo restores of one app or job. Its functions are pure.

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

	// The spec of a paused rollout is the healthy one if only a config has changed.
	isPaused := u.history[0].Phase == api.RolloutPaused
	lastHealthy := u.findHealthy(func(api.Rollout) bool { return true })

	if isPaused && lastHealthy != nil && len(diffRollouts(u.current, *lastHealthy)) > 0 {
		return undoStep{undoable: u, restored: lastHealthy}, nil
	}

	restored := u.findHealthy(func(earlier api.Rollout) bool { return !u.isCurrent(earlier) })
	if restored == nil {
		return undoStep{}, fmt.Errorf("%s: its history has no other healthy generation to restore", ref)
	}

	// Whoever wants to end the pause of a database after a new password must not get the version before its upgrade.
	if isPaused {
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
	if restored.Spec, err = u.restoreSpec(restored); err != nil {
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
	spec, err := u.restoreSpec(earlier)
	earlier.Spec = api.KeepScale(spec, u.current.Spec)

	return earlier, err == nil
}

// restoreSpec returns the spec that goes back to an entry of the history, with its number of pods.
//
// If a config that it uses by name has changed since, the spec names the version with which the entry has last run.
// The config itself stays, because other apps may need its new version.
func (u undoable) restoreSpec(earlier api.Rollout) (json.RawMessage, error) {
	// Without a function for versions, a key that the current spec does not name follows its secret.
	spec, err := api.RestoreSpec(earlier.Spec, u.current.Spec, nil)
	if err != nil {
		return nil, err
	}

	// If the current spec names a version, the history does not tell which one the config has now.
	isNamed := readTemplate(u.current).UsedContents()

	changed := maps.Clone(earlier.Contents)
	maps.DeleteFunc(changed, func(of, version string) bool {
		return !isNamed[of] && u.history[0].Contents[of] == version
	})

	return api.PinConfigs(spec, changed)
}

// isCurrent reports whether an entry of the history has nothing that an undo would restore. Configs that both use by
// name do not count, because their versions also change with keys that the pods do not use.
func (u undoable) isCurrent(earlier api.Rollout) bool {
	restored, ok := u.restore(earlier)
	current := u.current

	// A spec that cannot be read is not ok.
	restored.Spec, _ = api.PinConfigs(restored.Spec, earlier.Contents)
	current.Spec, _ = api.PinConfigs(current.Spec, earlier.Contents)

	return ok && len(diffRollouts(current, restored)) == 0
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

// skipsScaling reports whether a step keeps the last change of an app, because that has only changed the number of
// pods, and takes back an older one. A user who means to undo the scaling must learn that.
func (s undoStep) skipsScaling() bool {
	isScaled := func(r api.Rollout) bool { return !bytes.Equal(api.KeepScale(r.Spec, s.current.Spec), r.Spec) }

	// With --to, the number of pods goes back, too.
	if s.kind() != api.Apps || isScaled(*s.restored) {
		return false
	}

	other := slices.IndexFunc(s.history, func(r api.Rollout) bool { return !s.isCurrent(r) })

	return other > 0 && slices.ContainsFunc(s.history[:other], isScaled)
}

// readTemplate returns the declared template of an entry of a history.
func readTemplate(r api.Rollout) (template api.PodTemplate) {
	_ = json.Unmarshal(r.Spec, &template) // the API server has validated it
	template.Image = cmp.Or(template.Image, r.Image)

	return template
}

// listImages returns the images of an entry of a history by container, with their digests.
func listImages(r api.Rollout) map[string]string { return readTemplate(r).Pinned(r.Images).Images() }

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

	if template := readTemplate(s.current); template.Writes() != "" || template.WritesHost() != "" {
		lines = append(lines, "it writes data, which the previous version must be able to read")
	}

	if s.skipsScaling() {
		lines = append(lines, "the later change of the number of pods stays: this undoes the change before it")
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
