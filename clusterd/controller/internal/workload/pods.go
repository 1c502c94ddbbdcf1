package workload

import (
	"cmp"
	"context"
	"maps"
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// Stop is the decision to stop a pod. The message is for people; plans print the reason.
type Stop struct {
	Pod     *api.Pod
	Reason  api.Reason
	Message string
}

func (s Stop) String() string { return "- " + s.Pod.Meta.Name + " " + string(s.Reason) }

// OwnerDeleted is the reason for which the pods of a deleted app or job are stopped.
const OwnerDeleted api.Reason = "owner_deleted"

// DeletePods returns the writes that remove ended pods for good, and that make other pods stop.
func DeletePods(ended []*api.Pod, stops []Stop) (writes []batch.Write) {
	for _, pod := range ended {
		writes = append(writes, batch.Finalize(pod.Ref(), pod.Meta.UID))
	}

	for _, s := range stops {
		writes = append(writes, batch.Delete(s.Pod.Ref(), s.Pod.Meta.UID))
	}

	return writes
}

// HasEnded reports whether a pod uses no resources of a node, and never will again: it has
// ended, or it was deleted before it was scheduled.
func HasEnded(pod *api.Pod) bool {
	neverStarts := pod.Meta.IsDeleting() && pod.Spec.Node == ""
	return pod.Status.Phase.HasEnded() || neverStarts
}

// IsUnschedulable reports whether the scheduler has found no node for a pod.
func IsUnschedulable(pod *api.Pod) bool {
	return pod.Spec.Node == "" && pod.Status.Reason == api.ReasonUnschedulable
}

// CompareAge orders older pods first.
func CompareAge(a, b *api.Pod) int {
	return cmp.Or(a.Meta.CreatedAt.Compare(b.Meta.CreatedAt), strings.Compare(a.Meta.Name, b.Meta.Name))
}

// Filter returns the pods for which keep returns true.
func Filter(pods []*api.Pod, keep func(*api.Pod) bool) (out []*api.Pod) {
	for _, pod := range pods {
		if keep(pod) {
			out = append(out, pod)
		}
	}

	return out
}

// Ready returns the pods that are ready.
func Ready(pods []*api.Pod) []*api.Pod {
	return Filter(pods, func(pod *api.Pod) bool { return pod.Status.Ready })
}

// Names lists the names of pods or apps for a message: the first five, and the number of others.
func Names[O api.Any](objects []O) string {
	const limit = 5

	var names []string
	for _, o := range objects[:min(len(objects), limit)] {
		names = append(names, o.GetMeta().Name)
	}

	return strings.Join(names, ", ") + human.AndMore(len(objects)-limit)
}

// maxMemberPreconditions limits the members that one transaction checks, because the store limits its keys.
const maxMemberPreconditions = 16

// RequireMembers returns preconditions for stops of members, the pods of stateful apps: the other ready members of
// their apps must be unchanged. Without that, a rollout and the move of a volume could each stop a member, although the
// app can spare only one (decision 103).
func RequireMembers(snap *reconcile.Snapshot, stops []Stop) (preconditions []api.BatchPrecondition) {
	apps := map[api.Ref]bool{}
	isStopped := map[string]bool{} // by UID

	for _, s := range stops {
		if s.Pod.Spec.Ordinal != nil {
			apps[api.Apps.Ref(s.Pod.Meta.Namespace, s.Pod.Spec.App)] = true
			isStopped[s.Pod.Meta.UID] = true
		}
	}

	for app := range apps {
		for _, pod := range Ready(reconcile.By(snap, api.Pods, "app", app.Namespace, app.Name)) {
			if pod.Spec.Ordinal != nil && !isStopped[pod.Meta.UID] && len(preconditions) < maxMemberPreconditions {
				preconditions = append(preconditions, snap.RequireUnchanged(batch.RefOf(api.Pods, pod)))
			}
		}
	}

	return preconditions
}

// ListOneOffPods returns the pods that run one-off commands with the template of an app or job.
func ListOneOffPods(snap *reconcile.Snapshot, of api.Ref) []*api.Pod {
	return reconcile.By(snap, api.Pods, api.OneOffIndex, of.Namespace, of.String())
}

// SelectLatest returns the latest of one or more times.
func SelectLatest(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// queryPattern matches a path with its query, as in the access log of a web server.
var queryPattern = regexp.MustCompile(`(/[^\s?"]*)\?[^\s"]+`)

// AddLog adds the last log lines of its pod to the cause of a failure, which may be nil. A node reports them by itself
// only when a container ends, and not when it hangs or fails requests. Call it before the plan stops the pod.
//
// It removes queries, which often have the tokens of visitors. It gives up if the node would delay a rollback.
func AddLog(ctx context.Context, r *reconcile.Request, c *api.Cause) {
	pod := reconcile.Get(r.Snapshot, api.Pods, r.Ref.Namespace, api.Deref(c).Pod)
	if pod == nil || pod.Spec.Node == "" || len(c.Log) > 0 {
		return
	}

	// The main container has not started while an init container or a sidecar hangs.
	for _, name := range slices.Sorted(maps.Keys(pod.Status.Containers)) {
		if st := pod.Status.Containers[name]; st.State == api.ContainerRunning && !st.Ready {
			c.Container = cmp.Or(c.Container, name)
		}
	}

	var tail api.LogTail

	err := r.Await(ctx, pod.Spec.Node, func(ctx context.Context) error {
		ctx, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()

		path := client.Path(api.Pods.Info(), pod.Meta.Namespace, pod.Meta.Name) + "/log-tail"

		return r.Client.Call(ctx, http.MethodGet, path, url.Values{"container": {c.Container}}, nil, &tail)
	})
	if err != nil && !api.Is(err, api.NotFound) { // a container that has not started has no log
		r.Log.Warn("log of a failing pod not read", "ref", pod.Ref(), "error", err)
	}

	for _, line := range tail.Log {
		c.Log = append(c.Log, queryPattern.ReplaceAllString(line, "$1"))
	}
}
