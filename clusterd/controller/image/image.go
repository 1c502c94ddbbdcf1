// Package image keeps the loaded images that are needed on several nodes, and removes the others. It only writes
// the objects of images: nodes follow them, and copy or delete the content.
//
// Invariant: it removes an image only if its object has not changed for api.ImageRetention. A load, and the write of
// an app or job that names an unused image, change that object.
package image

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/imageuse"
)

const (
	// After a plan, the next plan for the same images waits pausePerObject for each object that was read, and at most
	// maxPause. Thousands of apps may share an image, and one of them changes all the time.
	pausePerObject = time.Millisecond
	maxPause       = 10 * time.Second
	// retentionInterval is how often unused images are checked.
	retentionInterval = 5 * time.Minute
)

// allCopies is a key in the work queue that names no image. A change of a node enqueues it, and its reconcile searches
// for the images whose copies must be on other nodes now.
var allCopies = api.Images.Ref("", "")

// controller reconciles groups of images, and computes one plan for each. The key of a group (see planOf) is the owning
// namespace, which is "" for shared images, and the base name, such as web for example.com/shop/web:1.
type controller struct {
	plans       *reconcile.Trigger
	pausedUntil map[api.Ref]time.Time
}

// NewLoop returns the controller of loaded images.
func NewLoop() reconcile.Loop {
	c := &controller{plans: reconcile.NewTrigger(), pausedUntil: map[api.Ref]time.Time{}}

	return reconcile.Loop{
		Name: "image",
		Watch: []reconcile.Source{
			reconcile.On(api.Images, listPlansOfImage),
			onUser(api.Apps, selectOfApp, listNamesOfApp),
			onUser(api.Jobs, selectOfJob, listNamesOfJob),
			onUser(api.Pods, workload.SelectEnd, listNamesOfPod),
			reconcile.OnChange(api.Namespaces, workload.SelectPolicy, listPlansOfNamespace),
			reconcile.OnChange(api.Nodes, selectOfNode, func(*reconcile.Snapshot, *api.Node) []api.Ref {
				return []api.Ref{allCopies}
			}),
			c.plans.Source(),
		},
		Reconcile: c.reconcile,
	}
}

func (c *controller) reconcile(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	if left := time.Until(c.pausedUntil[r.Ref]); left > 0 {
		return left, nil
	}

	snap := r.Snapshot
	if r.Ref == allCopies {
		c.enqueueMisplaced(snap)
		return 0, nil
	}

	named := imagesByName.List(snap, r.Ref.Namespace, r.Ref.Name)

	// Shared and own images of one name have separate plans. named keeps both, because an own one hides a shared one.
	images := slices.DeleteFunc(slices.Clone(named), func(i *api.Image) bool { return planOf(i) != r.Ref })
	if len(images) == 0 {
		delete(c.pausedUntil, r.Ref)
		return 0, nil
	}

	w := imageuse.Workloads{
		Apps: appsByName.List(snap, r.Ref.Namespace, r.Ref.Name),
		Jobs: jobsByName.List(snap, r.Ref.Namespace, r.Ref.Name),
		Pods: podsByName.List(snap, r.Ref.Namespace, r.Ref.Name),
	}
	c.pause(r.Ref, len(named)+len(w.Apps)+len(w.Jobs)+len(w.Pods))

	owner := reconcile.Get(snap, api.Namespaces, "", r.Ref.Namespace)
	p := computePlan(images, imageuse.Find(named, w), snap.Nodes(), owner, api.Now())
	if r.Doubt().Delay(api.ImageRetention) > 0 {
		p.remove = nil
	}

	r.LogPlan(p)

	if slices.ContainsFunc(images, isUnused) {
		requeueAfter = retentionInterval
	}

	return requeueAfter, applyPlan(ctx, r, p)
}

func (c *controller) pause(ref api.Ref, objects int) {
	c.pausedUntil[ref] = time.Now().Add(min(time.Duration(objects)*pausePerObject, maxPause))
}

// enqueueMisplaced enqueues the images that need other nodes. It reads no workloads.
func (c *controller) enqueueMisplaced(snap *reconcile.Snapshot) {
	images := reconcile.List(snap, api.Images, "")
	c.pause(allCopies, len(images))

	for _, image := range images {
		if isMisplaced(image, reconcile.Get(snap, api.Namespaces, "", api.FindImageOwner(image)), snap.Nodes()) {
			c.plans.Enqueue(planOf(image))
		}
	}
}

func applyPlan(ctx context.Context, r *reconcile.Request, p plan) error {
	var errs []error

	// A load, a node's report or a new user may have changed the image since the snapshot.
	apply := func(w batch.Write) error {
		return batch.Apply(ctx, r, []batch.Write{w}, r.Snapshot.RequireUnchanged(w.Ref))
	}

	for _, image := range p.update {
		if err := apply(batch.PutStatus(api.Images, image)); !batch.IsGone(err) { // a change starts the next plan
			errs = append(errs, err)
		}
	}

	for _, image := range p.remove {
		switch err := apply(batch.Delete(batch.RefOf(api.Images, image), image.Meta.UID)); {
		case err == nil:
			r.Log.Info("removed unused image", "namespace", image.Meta.Namespace, "image", image.Spec.Reference())
		case !batch.IsGone(err):
			errs = append(errs, err)
		}
	}

	return errors.Join(errs...)
}
