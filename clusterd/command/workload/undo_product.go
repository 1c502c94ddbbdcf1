package workload

import (
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// This file decides which apps and jobs of a product clusterd rollout undo --label takes back.

// markData sets hasOwnData and isDatabase of the objects of a product. The previous version of a database may be unable
// to read its data. A volume that several objects write, such as that of uploads, is no database.
func markData(product []undoable) {
	writers := map[string]int{}

	for _, u := range product {
		for _, storage := range u.listStorage() {
			writers[storage]++
		}
	}

	withData, withoutData := map[string]bool{}, map[string]bool{} // programs of apps

	for i, u := range product {
		app, isApp := u.object.(*api.App)
		if !isApp {
			continue
		}

		isOnlyWriter := slices.ContainsFunc(u.listStorage(), func(storage string) bool { return writers[storage] == 1 })
		if app.Spec.Stateful != nil || isOnlyWriter {
			product[i].hasOwnData = true
			withData[u.readProgram()] = true
		} else {
			withoutData[u.readProgram()] = true
		}
	}

	// That includes a job with the image of the database, such as pg_dump, which must match the version of its server.
	for i, u := range product {
		product[i].isDatabase = withData[u.readProgram()] && !withoutData[u.readProgram()]
	}
}

// listStorage returns the volumes and the host directory to which an app or a scheduled job writes.
func (u undoable) listStorage() (storage []string) {
	if u.isOneTimeJob() {
		return nil // it may prepare the volume of a database
	}

	template := readTemplate(u.current)

	for _, use := range template.Uses() {
		if !use.ReadOnly {
			storage = append(storage, use.Name)
		}
	}

	if path := template.WritesHost(); path != "" {
		storage = append(storage, path)
	}

	return storage
}

// readProgram returns the image of the main container without its tag and digest.
func (u undoable) readProgram() string {
	ref, _ := api.ParseImage(u.current.Image) // the API server has validated it
	ref.Tag, ref.Digest = "", ""

	return ref.String()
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

// findNewestRelease returns the newest change of an image in a product, or nil. Apps with data of their own do not
// count: the update of a database is no release of the product.
func findNewestRelease(product []undoable) (newest *release) {
	for _, u := range product {
		if u.hasOwnData || u.isDatabase || u.isOneTimeJob() {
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
	own, last := undone, u.findRelease()
	isRelated := last != nil && last.isPartOf(undone)

	if isRelated && !u.hasOwnData && !u.isDatabase {
		own = *last
	}

	switch {
	case u.isOneTimeJob():
		step.note = "it has no schedule, so going back would run it"
	case u.isDatabase || running[own.container] != own.to:
		step.note = "it runs " + api.ShortImage(u.current.Image)

		isExpected := isRelated || (last != nil && last.at.After(undone.at)) // to go back, too
		if u.hasOwnData && isExpected && running[last.container] == last.to {
			step.note += ", which may have converted data. To undo that all the same, name it"
		}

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
