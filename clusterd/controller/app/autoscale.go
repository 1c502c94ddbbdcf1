package app

import (
	"context"
	"math"
	"net/http"
	"net/url"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	// scaleInterval is how often the usage of an app is measured.
	scaleInterval = 15 * time.Second
	// scaleTolerance is the relative difference between usage and target that is ignored.
	scaleTolerance = 0.1
)

// podUsage is what one ready pod requests and uses.
type podUsage struct {
	cpu, memory int64         // requests, in thousandths of a core and bytes
	used        *api.PodUsage // nil if it is unknown
}

// estimate is the number of replicas that the usage required at one moment.
type estimate struct {
	at       time.Time
	replicas int
}

// planScale returns the number of replicas for the current usage and the earlier estimates, with the
// estimates for the next call.
//
// An estimate is the smallest number of replicas that brings the average usage to its target. Replicas
// are added if all estimates of up_window require it, and removed if all estimates of down_window
// allow it.
func planScale(
	s api.Scale,
	desired int,
	pods []podUsage,
	estimates []estimate,
	now time.Time,
) (replicas int, next []estimate) {
	replicas = min(max(desired, api.Deref(s.Min)), s.Max)

	longest := max(s.UpWindow.D(), s.DownWindow.D())
	next = slices.DeleteFunc(slices.Clone(estimates), func(e estimate) bool {
		return now.Sub(e.at) > longest+scaleInterval
	})
	next = append(next, estimate{at: now, replicas: estimateReplicas(s, replicas, pods)})

	if up := selectWindow(next, s.UpWindow.D(), now); len(up) > 0 && slices.Min(up) > replicas {
		return min(slices.Min(up), s.Max), next
	}

	if down := selectWindow(next, s.DownWindow.D(), now); len(down) > 0 && slices.Max(down) < replicas {
		return max(slices.Max(down), api.Deref(s.Min)), next
	}

	return replicas, next
}

// selectWindow returns the replicas of the estimates in a window that ends now. It returns none if the
// estimates do not cover the whole window.
func selectWindow(estimates []estimate, window time.Duration, now time.Time) (replicas []int) {
	isCovered := false
	for _, e := range estimates {
		isCovered = isCovered || now.Sub(e.at) >= window
		if now.Sub(e.at) <= window {
			replicas = append(replicas, e.replicas)
		}
	}

	if !isCovered {
		return nil
	}

	return replicas
}

// estimateReplicas returns how many replicas the usage requires: the larger number of those for cpu and
// memory. If the usage of some pods is unknown, it never returns less than the current number.
func estimateReplicas(s api.Scale, current int, pods []podUsage) int {
	var usedCPU, usedMemory, requestedCPU, requestedMemory int64
	known := 0
	for _, pod := range pods {
		if pod.used == nil {
			continue
		}

		known++
		usedCPU += pod.used.CPU
		usedMemory += pod.used.Memory
		requestedCPU += pod.cpu
		requestedMemory += pod.memory
	}

	if known == 0 {
		return current
	}

	required := max(
		countRequired(s.CPU, usedCPU, requestedCPU, known, len(pods)),
		countRequired(s.Memory, usedMemory, requestedMemory, known, len(pods)),
	)

	isIncomplete := known < len(pods) || len(pods) < current // some pods are not ready, or their usage is unknown
	if required < current && isIncomplete {
		return current
	}

	return min(max(required, api.Deref(s.Min)), s.Max)
}

// countRequired returns how many pods bring the usage of one resource to its target in percent, or 0 if there
// is no target. used and requested are the sums of the known pods, which are some of the ready ones.
func countRequired(target *int, used, requested int64, known, ready int) int {
	if target == nil || requested == 0 {
		return 0
	}

	ratio := float64(used) / float64(requested) * 100 / float64(*target)
	if math.Abs(ratio-1) <= scaleTolerance {
		return ready
	}

	required := int(math.Ceil(float64(known)*ratio - 1e-9))
	if ratio > 1 {
		required += ready - known // assume that the other pods are at the target
	}

	return required
}

// autoscaler measures the usage of apps that have scale set. It writes nothing: the app controller
// stores the result in the status.
type autoscaler struct {
	client *client.Client

	mu   sync.Mutex
	apps map[string]*scaledApp // by UID
}

type scaledApp struct {
	mu         sync.Mutex
	measuredAt time.Time
	estimates  []estimate
}

func newAutoscaler(c *client.Client) *autoscaler {
	return &autoscaler{client: c, apps: map[string]*scaledApp{}}
}

// countReplicas returns how many replicas an app should have, and when to call it again.
func (s *autoscaler) countReplicas(
	ctx context.Context, app *api.App, pods []*api.Pod,
) (replicas int, requeueAfter time.Duration) {
	scaled := s.getApp(app.Meta.UID)
	scaled.mu.Lock()
	defer scaled.mu.Unlock()

	now := api.Now()
	if left := scaleInterval - now.Sub(scaled.measuredAt); left > 0 {
		return app.Status.Desired, left
	}

	scaled.measuredAt = now

	used := s.getUsage(ctx, app.Meta.Namespace)
	var usages []podUsage
	for _, pod := range workload.Ready(pods) {
		if pod.Meta.IsDeleting() || pod.Status.Phase.HasEnded() {
			continue
		}

		cpu, memory := pod.Spec.Requests()
		usages = append(usages, podUsage{cpu: cpu, memory: memory, used: used[pod.Meta.UID]})
	}

	replicas, scaled.estimates = planScale(*app.Effective.Scale, app.Status.Desired, usages, scaled.estimates, now)

	return replicas, scaleInterval
}

func (s *autoscaler) getApp(uid string) *scaledApp {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.apps[uid] == nil {
		s.apps[uid] = &scaledApp{}
	}

	return s.apps[uid]
}

// getUsage returns the usage of the pods in a namespace by UID. It is empty if the API fails.
func (s *autoscaler) getUsage(ctx context.Context, namespace string) map[string]*api.PodUsage {
	var answer api.UsageAnswer

	err := s.client.Call(ctx, http.MethodGet, "/v1/usage", url.Values{"namespace": {namespace}}, nil, &answer)
	if err != nil {
		return nil
	}

	used := map[string]*api.PodUsage{}
	for i := range answer.Items {
		used[answer.Items[i].UID] = &answer.Items[i]
	}

	return used
}

// retainApps removes the estimates of all apps but these.
func (s *autoscaler) retainApps(apps []*api.App) {
	s.mu.Lock()
	defer s.mu.Unlock()

	uids := map[string]bool{}
	for _, app := range apps {
		uids[app.Meta.UID] = true
	}

	for uid := range s.apps {
		if !uids[uid] {
			delete(s.apps, uid)
		}
	}
}
