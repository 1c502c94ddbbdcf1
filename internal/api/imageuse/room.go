package imageuse

import (
	"cmp"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// deployTime is how long a pipeline may take from the load of an image to its apply.
const deployTime = 30 * time.Minute

// ListRemovable returns the images of one namespace that may go when its quota.storage is short, in the order in which
// they go: unused ones before those of earlier rollouts, and the oldest first. Otherwise a team that releases daily
// would get stuck on images that it cannot even remove.
func ListRemovable(images []*api.Image, w Workloads, now time.Time) []*api.Image {
	// users has all uses of each image, also those by earlier rollouts. needed, below, has only the uses that remain
	// after trimHistory, and only these forbid a removal.
	users := Find(images, w)

	w.Apps = slices.Clone(w.Apps)
	for i, app := range w.Apps {
		w.Apps[i] = trimHistory(app)
	}

	w.Jobs = slices.Clone(w.Jobs)
	for i, job := range w.Jobs {
		w.Jobs[i] = new(*job)
		w.Jobs[i].Status.History = nil // a job never goes back by itself
	}

	needed := Find(images, w)

	// The newest image of a name is about to be deployed: a pipeline loads all its images before the apply.
	newest := map[string]*api.Image{}

	for _, image := range images {
		spec := image.Spec
		if !spec.Loading && !spec.LoadedAt.Before(api.Deref(newest[spec.Repository]).Spec.LoadedAt) {
			newest[spec.Repository] = image
		}
	}

	removable := slices.DeleteFunc(slices.Clone(images), func(i *api.Image) bool {
		isArriving := i.Spec.Loading && now.Sub(i.Spec.LoadedAt) < api.ImageLoadTimeout

		// One release can have several tags of a name, such as shop:web and shop:worker.
		isFresh := len(i.Spec.Tags) > 0 && now.Sub(i.Spec.LoadedAt) < deployTime
		isAwaited := len(users[i]) == 0 && (isFresh || newest[i.Spec.Repository] == i)

		return isArriving || isAwaited || len(needed[i]) > 0
	})

	slices.SortStableFunc(removable, func(a, b *api.Image) int {
		byUse := min(len(users[a]), 1) - min(len(users[b]), 1)
		return cmp.Or(byUse, a.Spec.LoadedAt.Compare(b.Spec.LoadedAt))
	})

	return removable
}

// trimHistory returns a copy of an app with only the rollout to which it may still go back by itself.
func trimHistory(app *api.App) *api.App {
	isComplete := func(r api.Rollout) bool { return r.Phase == api.RolloutComplete }

	trimmed := *app
	trimmed.Status.History = nil

	if i := slices.IndexFunc(app.Status.History, isComplete); i >= 0 && !isComplete(app.Status.Rollout) {
		trimmed.Status.History = app.Status.History[i : i+1]
	}

	// The image of a rolled-back release may go, to make room for its fix. It still stays while the spec names it.
	if app.Status.Rollout.Phase == api.RolloutRolledBack {
		trimmed.Status.Rollout = api.Rollout{}
	}

	return &trimmed
}
