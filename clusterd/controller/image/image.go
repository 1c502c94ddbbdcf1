// Package image keeps the loaded images that are needed on several nodes, and removes the others. It only writes
// the objects of images: nodes follow them, and copy or delete the content.
//
// Invariant: it removes an image only if its object has not changed for api.ImageRetention. A load, and the write of
// an app or job that names an unused image, change that object.
package image

import (
	"context"
	"errors"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/imageuse"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	// minInterval is the pause after a plan. It reads all workloads, which change all the time in a large cluster.
	minInterval = time.Second
	// maxInterval is the longest time between two plans. The loop does not watch pods.
	maxInterval = 5 * time.Minute
)

// allImages stands for all images, because those of one name depend on each other.
var allImages = api.Images.Ref("", "")

var loaded = reconcile.NewSubset(api.Images, func(*api.Image) bool { return true })

// NewLoop returns the controller of loaded images.
func NewLoop() reconcile.Loop {
	var watch []reconcile.Source

	for _, k := range []api.AnyKind{api.Images, api.Apps, api.Jobs, api.Nodes, api.Namespaces} {
		watch = append(watch, reconcile.OnKind(k, func(snap *reconcile.Snapshot, _ api.Any) []api.Ref {
			return reconcile.If(!loaded.IsEmpty(snap), allImages)
		}))
	}

	return reconcile.Loop{Name: "image", Watch: watch, Reconcile: reconcileImages}
}

func reconcileImages(ctx context.Context, r *reconcile.Request) (requeueAfter time.Duration, err error) {
	images := loaded.List(r.Snapshot, "")
	if len(images) == 0 {
		return 0, nil
	}

	workloads := imageuse.Workloads{
		Apps: reconcile.List(r.Snapshot, api.Apps, ""),
		Jobs: reconcile.List(r.Snapshot, api.Jobs, ""),
		Pods: reconcile.List(r.Snapshot, api.Pods, ""),
	}

	namespaces := map[string]*api.Namespace{}
	for _, ns := range reconcile.List(r.Snapshot, api.Namespaces, "") {
		namespaces[ns.Meta.Name] = ns
	}

	p := computePlan(images, workloads, r.Snapshot.Nodes(), namespaces, api.Now())
	r.LogPlan(p)

	var errs []error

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

	_ = wait.Sleep(ctx, minInterval) // the loop ends with ctx

	return maxInterval, errors.Join(errs...)
}
