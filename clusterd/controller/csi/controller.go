// Package csi creates, attaches, grows and deletes the volumes of CSI drivers, and writes their status.
//
// Invariants:
//   - The users of a volume are its pods that have not ended. Nothing else is stored about them.
//   - A call is made only while the stored status names it, so another leader repeats or undoes it.
//   - A disk is attached to a node only after it was detached from all others.
package csi

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
)

// Drivers passes calls on to the agents of nodes.
type Drivers interface {
	// CallDriver makes a call about the attachment to a node, which may be "", unless the volume has changed.
	// controller is the pod that gets the call. If it is nil, that node does. An error with the code Invalid means
	// that the call has failed, and others that it may have had its effect.
	CallDriver(
		ctx context.Context, v *api.Volume, action api.DriverAction, node string, controller *api.Pod,
	) (api.DriverResult, error)
}

const (
	workers             = 32 // they wait for drivers
	workersPerNamespace = 8
	byVolume            = "volume" // index of pods by namespace/name of their volumes with drivers
)

type controller struct {
	client  *client.Client
	caches  *reconcile.Caches
	drivers Drivers
	log     hclog.Logger

	retries sync.Map // a *retry by api.Ref, while calls fail
}

// retry delays calls that have failed.
type retry struct {
	calls    []call
	failures int
	delays   wait.Backoff
	at       time.Time
}

// NewLoop returns the controller of volumes with drivers.
func NewLoop(c *client.Client, caches *reconcile.Caches, drivers Drivers, log hclog.Logger) reconcile.Loop {
	ctrl := &controller{client: c, caches: caches, drivers: drivers, log: log.Named("csi")}

	caches.Pods.AddIndex(byVolume, func(p *api.Pod) (keys []string) {
		for name := range p.Spec.VolumeDrivers {
			keys = append(keys, p.Meta.Namespace+"/"+name)
		}

		return keys
	})
	caches.Volumes.AddIndex("driver", func(v *api.Volume) []string {
		if v.Effective.Driver == nil {
			return nil
		}

		return []string{v.Effective.Driver.Name}
	})

	return reconcile.Loop{
		Name: "csi",
		Watch: []reconcile.Source{
			caches.Volumes.Each(),
			caches.Pods.Refs(ctrl.listVolumesOfPod),
			caches.Nodes.Refs(func(*api.Node) []api.Ref {
				return ctrl.listWaiting(caches.Volumes.Values("driver")...)
			}),
		},
		Reconcile:           ctrl.reconcile,
		Workers:             workers,
		WorkersPerNamespace: workersPerNamespace,
	}
}

// listVolumesOfPod returns the volumes that a pod uses, and those that may wait for it as their driver.
func (c *controller) listVolumesOfPod(p *api.Pod) (refs []api.Ref) {
	for name := range p.Spec.VolumeDrivers {
		refs = append(refs, api.Volumes.Ref(p.Meta.Namespace, name))
	}

	if p.Spec.Driver != nil {
		refs = append(refs, c.listWaiting(p.Spec.Driver.Name)...)
	}

	return refs
}

// listWaiting returns the volumes of drivers that wait for something.
func (c *controller) listWaiting(drivers ...string) (refs []api.Ref) {
	for _, name := range drivers {
		for v := range c.caches.Volumes.AllBy("driver", name) {
			if v.Status.Reason != "" && v.Status.Reason != api.ReasonNotMounted {
				refs = append(refs, api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name))
			}
		}
	}

	return refs
}

// observe returns the state of a volume, and the pods of its controller that are ready.
func (c *controller) observe(ctx context.Context, v *api.Volume) (s state, controllers []*api.Pod, err error) {
	s = state{volume: v, nodes: c.caches.Nodes.ByName()}
	s.users = workload.Filter(c.caches.Pods.By(byVolume, "", v.Meta.Namespace+"/"+v.Meta.Name), func(p *api.Pod) bool {
		return p.Spec.VolumeIDs[v.Meta.Name] == v.Meta.UID && !p.Status.Phase.HasEnded()
	})

	for _, name := range v.Status.Driver.Nodes() {
		if s.nodes[name] != nil {
			continue
		}

		if err := batch.CheckAbsent(ctx, client.Of(c.client, api.Nodes), "", name); err != nil {
			return s, nil, err
		}
	}

	controllers = workload.Filter(c.caches.Pods.By("driver", "", v.Effective.Driver.Name), func(p *api.Pod) bool {
		n := s.nodes[p.Spec.Node]
		return p.Spec.Driver.ServesController() && p.Status.Ready && n != nil && !n.Status.Health.Gone()
	})
	s.hasController = len(controllers) > 0

	return s, controllers, nil
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (time.Duration, error) {
	v := c.caches.Volumes.Get(ref.Namespace, ref.Name)
	if v == nil || v.Effective.Driver == nil {
		c.retries.Delete(ref)
		return 0, nil
	}

	s, controllers, err := c.observe(ctx, v)
	if err != nil {
		return 0, err
	}

	p := computePlan(s)
	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	switch {
	case p.finalizesVolume:
		return 0, c.finalize(ctx, v)
	case !reflect.DeepEqual(p.status, v.Status):
		return 0, c.putStatus(ctx, v, p.status) // that starts the next plan
	case len(p.calls) == 0:
		c.retries.Delete(ref)
		return 0, nil
	}

	return c.callWithBackoff(ctx, v, p.calls, controllers)
}

// callWithBackoff makes calls unless they have just failed. After each failure, another controller gets them.
func (c *controller) callWithBackoff(
	ctx context.Context, v *api.Volume, calls []call, controllers []*api.Pod,
) (time.Duration, error) {
	ref := api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)
	stored, _ := c.retries.Load(ref)

	r, _ := stored.(*retry)
	if r == nil || !slices.Equal(r.calls, calls) {
		r = &retry{calls: calls, delays: wait.Backoff{Min: time.Second, Max: 30 * time.Second}}
	}

	if left := time.Until(r.at); left > 0 {
		return left, nil
	}

	var controller *api.Pod
	if len(controllers) > 0 {
		controller = controllers[r.failures%len(controllers)]
	}

	hasSucceeded, err := c.callUntilSuccess(ctx, v, calls, controller)
	if hasSucceeded {
		c.retries.Delete(ref)
		return 0, err
	}

	delay := r.delays.Next()
	r.failures++
	r.at = time.Now().Add(delay)
	c.retries.Store(ref, r)

	return delay, err
}

// callUntilSuccess makes one call after another, and stores the first result, or else the first error.
func (c *controller) callUntilSuccess(
	ctx context.Context, v *api.Volume, calls []call, controller *api.Pod,
) (hasSucceeded bool, err error) {
	status := v.Status
	status.Driver.Error = ""

	for _, next := range calls {
		recipient := controller
		if next.isForNode() {
			recipient = nil
		}

		result, err := c.drivers.CallDriver(ctx, v, next.action, next.node, recipient)
		hasNeverExisted := next.action == api.DriverCreate && api.Is(err, api.Invalid)

		switch {
		case api.Is(err, api.Precondition) || ctx.Err() != nil:
			return true, nil // the change starts the next plan
		case err == nil && next.action == api.DriverDelete, hasNeverExisted && v.Meta.IsDeleting():
			return true, c.finalize(ctx, v)
		case err == nil && !result.IsPostponed:
			status.Driver = recordResult(v, next, result)
			return true, c.putStatus(ctx, v, status)
		case err != nil && status.Driver.Error == "":
			status.Driver.Error = fmt.Sprintf("driver %s could not %s: %v", v.Effective.Driver.Name, next, err)
		}
	}

	if status.Driver.Error == v.Status.Driver.Error {
		return false, nil
	}

	return false, c.putStatus(ctx, v, status)
}

// putStatus writes the status of a volume that has not changed since it was read.
func (c *controller) putStatus(ctx context.Context, v *api.Volume, status api.VolumeStatus) error {
	ref := api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)
	next := *v
	next.Status = status

	unchanged := []api.BatchPrecondition{{Ref: ref, Revision: v.Meta.Revision}}

	err := batch.Apply(ctx, c.client, unchanged, []batch.Write{batch.PutStatus(api.Volumes, &next)}, nil)
	if batch.IsGone(err) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("write the status of %s: %w", ref, err)
	}

	if status.HasDriverProblem() && status.Reason != v.Status.Reason {
		event := api.Event{Warning: true, Reason: status.Reason, Message: status.Message, By: "volume"}
		batch.RecordEvents(ctx, c.client, c.log, ref, []api.Event{event})
	}

	return nil
}

// finalize removes a deleted volume that has not changed since it was read.
func (c *controller) finalize(ctx context.Context, v *api.Volume) error {
	ref := api.Volumes.Ref(v.Meta.Namespace, v.Meta.Name)
	unchanged := []api.BatchPrecondition{{Ref: ref, Revision: v.Meta.Revision}}

	err := batch.Apply(ctx, c.client, unchanged, []batch.Write{batch.Finalize(ref, v.Meta.UID)}, nil)
	if batch.IsGone(err) {
		return nil
	}

	if err != nil {
		return fmt.Errorf("remove %s: %w", ref, err)
	}

	c.log.Info("volume removed", "ref", ref)

	return nil
}
