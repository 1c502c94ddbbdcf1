package workload

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file decides which apps and jobs of a product clusterd rollout undo --label takes back.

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

// isStateful reports whether the object is a stateful app. Its previous version may be unable to read its data, so it
// goes back only if the user names it.
func (u undoable) isStateful() bool {
	app, isApp := u.object.(*api.App)
	return isApp && app.Spec.Stateful != nil
}

// findNewestRelease returns the newest change of an image among the objects that a label can take back, or nil.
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

	// The object may have got the release under another name, or in another container.
	if last := u.findRelease(); last != nil && last.isPartOf(undone) {
		undone = *last
	}

	switch {
	case u.isOneTimeJob():
		step.note = "it has no schedule, so going back would run it"
	case u.isStateful():
		step.note = "it is stateful, so it goes back only if you name it. It runs " + api.ShortImage(u.current.Image)
	case listImages(u.current)[undone.container] != undone.to:
		step.note = "it runs " + api.ShortImage(u.current.Image)
		step.isUndone = u.history[0].Reason == api.ReasonUndo && u.history[0].Phase != api.RolloutComplete
	default:
		step.restored = u.findHealthy(func(r api.Rollout) bool { return listImages(r)[undone.container] != undone.to })
		if step.restored == nil {
			step.isStuck = true
			step.note = "its history has no healthy generation without " + api.ShortImage(undone.to)
		}
	}

	return step
}
