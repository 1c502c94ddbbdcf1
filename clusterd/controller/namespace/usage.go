package namespace

import (
	"context"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// usageInterval is the shortest time between two reports of what a namespace uses. The API enforces the
// quota itself, and does not depend on them.
const usageInterval = time.Second

// reportUsage writes what a namespace uses into its status. It also removes the message of a deletion that
// was cancelled.
func (c *controller) reportUsage(ctx context.Context, ns *api.Namespace) (requeueAfter time.Duration, err error) {
	used := c.sumCharges(ns.Meta.Name).Used()
	wasCancelled := ns.Status.Reason != ""
	if used == ns.Status.Used && !wasCancelled {
		return 0, nil
	}

	left := usageInterval - time.Since(c.reportedAt[ns.Meta.Name])
	if left > 0 && left <= usageInterval && !wasCancelled {
		return left, nil
	}

	c.reportedAt[ns.Meta.Name] = time.Now()

	o := *ns
	o.Status = api.NamespaceStatus{Used: used}
	if _, err := c.namespaces.PutStatus(ctx, &o); err != nil && !batch.IsGone(err) {
		return 0, fmt.Errorf("write the usage of %s: %w", ns.Ref(), err)
	}

	return 0, nil
}

// sumCharges returns what the objects of a namespace are charged, as the API calculates it.
func (c *controller) sumCharges(namespace string) (sum api.Charge) {
	for _, app := range c.caches.Apps.List() {
		if app.Meta.Namespace == namespace {
			pods := func() []*api.Pod { return c.caches.Pods.By("app", namespace, app.Meta.Name) }
			sum = sum.Plus(chargeOf(app.Effective.Charge(), app.Effective.Elastic(), pods))
		}
	}

	for _, job := range c.caches.Jobs.List() {
		if job.Meta.Namespace == namespace {
			pods := func() []*api.Pod { return c.caches.Pods.By("job", namespace, job.Meta.Name) }
			sum = sum.Plus(chargeOf(job.Effective.Charge(), job.Effective.Elastic(), pods))
		}
	}

	for _, v := range c.caches.Volumes.List() {
		if v.Meta.Namespace == namespace {
			sum = sum.Plus(v.Effective.Charge())
		}
	}

	return sum
}

// chargeOf returns the charge of a workload: what it declares, or what its pods request if that is more.
// The pods are counted only for elastic workloads, whose number of pods is not declared.
func chargeOf(declared api.Charge, isElastic bool, pods func() []*api.Pod) api.Charge {
	if !isElastic {
		return declared
	}

	var requested api.Charge
	for _, pod := range pods() {
		if !pod.Status.Phase.HasEnded() {
			requested = requested.Plus(pod.Spec.Charge())
		}
	}

	return declared.Max(requested)
}

// isChargedByPods reports whether the app or job of a pod is elastic.
func (c *controller) isChargedByPods(pod *api.Pod) bool {
	if app := c.caches.Apps.Get(pod.Meta.Namespace, pod.Spec.App); app != nil {
		return app.Effective.Elastic()
	}

	job := c.caches.Jobs.Get(pod.Meta.Namespace, pod.Spec.Job)

	return job != nil && job.Effective.Elastic()
}
