package app

import (
	"cmp"
	"context"
	"net/http"
	"slices"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// maxGaugePods is how many pods are asked for a gauge. Each reports the whole value, so the others only guard against
// a pod that fails or lags.
const maxGaugePods = 3

// fetchMetric reads the scale.metric of an app. previous is the last reading of the same gauge, or nil.
func fetchMetric(ctx context.Context, r *reconcile.Request, app *api.App, previous *workload.Metric) *workload.Metric {
	name := api.MetricSource(app)
	source := reconcile.Get(r.Snapshot, api.Apps, r.Ref.Namespace, name)
	pods := selectGaugePods(reconcile.By(r.Snapshot, api.Pods, "app", r.Ref.Namespace, name))

	m := &workload.Metric{ID: app.Effective.Metric().ID(), At: api.Now()}
	m.IsSourceChanging = name != app.Meta.Name && source != nil && source.Status.Rollout.Phase == api.RolloutInProgress

	if len(pods) == 0 {
		m.Problem = "app " + name + " " + cmp.Or(api.DescribeMetricSource(source), "has no ready pod")
		return m
	}

	err := r.Await(ctx, "nodes of "+r.Ref.String(), func(ctx context.Context) error {
		m.Value, m.Problem = readGauge(ctx, r.Client, pods, app.Effective.Metric().Gauge())
		return nil
	})
	if err != nil {
		return nil // the loop ends
	}

	if m.IsKnown() && m.Value == 0 {
		m.ZeroSince = cmp.Or(api.Deref(previous).ZeroSince, m.At)
	}

	return m
}

// selectGaugePods returns the ready pods to ask: the primary, whose data is current, and then the newest ones, because
// a rollout may be adding the gauge.
func selectGaugePods(pods []*api.Pod) []*api.Pod {
	ready := workload.Filter(pods, api.AcceptsConnections)
	slices.SortFunc(ready, func(a, b *api.Pod) int { return workload.CompareAge(b, a) })

	if i := slices.Index(ready, api.FindPrimary(pods)); i > 0 {
		ready[0], ready[i] = ready[i], ready[0]
	}

	return ready[:min(len(ready), maxGaugePods)]
}

// readGauge returns the largest value that one of the pods reports, or else the problem of the first. A sum would count
// a queue once for each replica of its exporter.
func readGauge(ctx context.Context, c *client.Client, pods []*api.Pod, g api.Gauge) (value float64, problem string) {
	var wg sync.WaitGroup

	readings := make([]api.GaugeReading, len(pods))
	for i, pod := range pods {
		wg.Go(func() {
			path := client.Path(api.Pods.Info(), pod.Meta.Namespace, pod.Meta.Name) + "/gauge"
			if err := c.Call(ctx, http.MethodGet, path, g.Query(), nil, &readings[i]); err != nil {
				readings[i].Message = err.Error()
			}
		})
	}

	wg.Wait()

	problem = "pod " + pods[0].Meta.Name + ": " + readings[0].Message

	for _, reading := range readings {
		if reading.Value != nil {
			value = max(value, *reading.Value)
			problem = ""
		}
	}

	return value, problem
}
