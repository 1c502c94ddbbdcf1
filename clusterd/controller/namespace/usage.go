package namespace

import (
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// A charge is the amount of a namespace's quota that an object uses. An app or job is elastic if its pods may use more
// than it declares, so that they must be counted. All jobs and per_node apps are elastic.

// usageInterval is the shortest time between two sums of what a namespace uses. The API enforces the
// quota itself, and does not depend on these sums.
const usageInterval = time.Second

var oneOffPods = reconcile.NewSubset(api.Pods, func(pod *api.Pod) bool { return pod.Spec.OneOff != nil })

// measureUsage returns what a namespace uses. If it was summed a moment ago, it returns the reported usage, and
// when to ask again.
func (c *controller) measureUsage(
	snap *reconcile.Snapshot, ns *api.Namespace,
) (used api.Used, requeueAfter time.Duration) {
	left := usageInterval - time.Since(c.summedAt[ns.Meta.Name])
	if left > 0 {
		return ns.Status.Used, left
	}

	sum := sumCharges(snap, ns)

	// An empty namespace costs nothing to sum, so its first objects are reported at once. Without a quota, objects are
	// not counted, so a sum of zero does not prove that it is empty.
	if isEmpty := ns.Effective.Quota != nil && sum == (api.Charge{}); !isEmpty {
		c.summedAt[ns.Meta.Name] = time.Now()
	}

	return sum.Used(), 0
}

// sumCharges returns what the objects of a namespace are charged, as the API calculates it. It has the size of
// objects only as they are declared. Without a quota, it leaves out what is costly to count: objects, their
// size, and the pods of apps with a declared number.
func sumCharges(snap *reconcile.Snapshot, ns *api.Namespace) (sum api.Charge) {
	namespace := ns.Meta.Name
	hasQuota := ns.Effective.Quota != nil

	declared := func(o api.Any) api.Charge {
		if !hasQuota {
			return api.ChargeOf(o, 0)
		}

		spec, _ := wire.Marshal(o.GetSpec()) // it was decoded from JSON

		return api.ChargeOf(o, len(spec))
	}
	addWorkload := func(o api.Any, index string, isElastic bool) {
		var live api.Charge
		if isElastic || hasQuota {
			live = sumLivePods(reconcile.By(snap, api.Pods, index, namespace, o.GetMeta().Name))
		}

		sum = sum.Plus(declared(o).WithPods(live, isElastic))
	}

	for _, k := range api.Kinds {
		if !isCharged(k.Info(), hasQuota) {
			continue
		}

		for _, o := range snap.ListKind(k.Info().Name, namespace) {
			switch o := o.(type) {
			case *api.App:
				addWorkload(o, "app", o.Effective.Elastic())
			case *api.Job:
				addWorkload(o, "job", o.Effective.Elastic())
			case *api.Image: // they share layers, and are summed below
			default:
				sum = sum.Plus(declared(o))
			}
		}
	}

	sum = sum.Plus(sumLivePods(oneOffPods.List(snap, namespace)))
	sum = sum.Plus(api.ChargeImages(reconcile.List(snap, api.Images, namespace)))
	sum = sum.Plus(api.Charge{api.QuotaHosts: int64(snap.Count(api.Domains.Name, namespace))})

	if hasQuota {
		// Rounded up to whole KiB, because other sizes are displayed as a plain number of bytes.
		sum[api.QuotaObjectBytes] = (sum[api.QuotaObjectBytes] + 1023) / 1024 * 1024
	} else {
		sum[api.QuotaObjects] = 0
		sum[api.QuotaObjectBytes] = 0
	}

	return sum
}

// isCharged reports whether the objects of a kind count towards the usage.
func isCharged(k api.Info, hasQuota bool) bool {
	switch k.Name {
	case api.Configs.Name, api.Secrets.Name, api.Contents.Name:
		return hasQuota // they add only to the number and size of objects
	case api.Images.Name:
		return true
	}

	// Derived objects, such as pods, are created by the cluster. sumCharges counts pods separately.
	return k.Scope == api.Namespaced && !k.Derived
}

// sumLivePods returns the charge of the pods that have not ended.
func sumLivePods(pods []*api.Pod) (sum api.Charge) {
	for _, pod := range pods {
		if !pod.Status.Phase.HasEnded() {
			sum = sum.Plus(pod.Spec.Charge())
		}
	}

	return sum
}

// isChargedByPods reports whether the app or job of a pod is elastic, or the pod is charged by itself.
func isChargedByPods(snap *reconcile.Snapshot, pod *api.Pod) bool {
	if pod.Spec.OneOff != nil {
		return true
	}

	if app := reconcile.Get(snap, api.Apps, pod.Meta.Namespace, pod.Spec.App); app != nil {
		return app.Effective.Elastic()
	}

	job := reconcile.Get(snap, api.Jobs, pod.Meta.Namespace, pod.Spec.Job)

	return job != nil && job.Effective.Elastic()
}
