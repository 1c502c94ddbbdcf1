package kubernetes

import (
	"cmp"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (c *converter) convertAutoscaler(o *object) {
	spec := require(o.root, "spec")
	target := require(spec, "scaleTargetRef")
	target.Use()

	scaled := c.byID[id{target.Get("kind").Text(), o.namespace, target.Get("name").Text()}]

	// The counterpart is what the target was converted to. An app with per_node takes its number of pods from the
	// nodes, and one with scale already has an earlier autoscaler.
	app, isApp := api.Deref(scaled).counterpart.(*api.App)
	if !isApp || app.Spec.PerNode != nil || app.Spec.Scale != nil {
		o.leaveOut("left out: the input has no app that it can scale; set scale of the app")
		return
	}

	scale := api.Scale{
		Max:        readCount(require(spec, "maxReplicas"), 1),
		UpWindow:   readWindow(spec.Get("behavior", "scaleUp")),
		DownWindow: readWindow(spec.Get("behavior", "scaleDown")),
	}

	// The lower bound is 1, because with 0 an app would sleep until a route gets a request. 1 is also the default of
	// scale.min, so it is not written.
	least := readBounded(spec.Get("minReplicas"), 1, 1, api.MaxReplicas)
	if least != 1 {
		scale.Min = &least
	}

	convertMetrics(spec, &scale)

	if !scale.UsesResources() {
		app.Spec.Replicas = &least

		o.leaveOut("left out: the app has the minimum number of pods; set scale with cpu, memory or requests")

		return
	}

	app.Spec.Replicas = nil
	app.Spec.Scale = &scale
}

func readWindow(behavior *node) api.Duration {
	window := behavior.Get("stabilizationWindowSeconds")
	if !window.IsSet() {
		return ""
	}

	// formatSeconds returns "" for 0, which would select the default window.
	return cmp.Or(formatSeconds(readBounded(window, 0, 0, hour)), "0s")
}

func convertMetrics(spec *node, scale *api.Scale) {
	const defaultCPU = 80 // percent

	metrics := spec.Get("metrics").Items()
	if len(metrics) == 0 {
		// autoscaling/v1 has this field instead of metrics.
		scale.CPUPercent = new(readCount(spec.Get("targetCPUUtilizationPercentage"), defaultCPU))
	}

	targets := map[string]**int{"cpu": &scale.CPUPercent, "memory": &scale.MemoryPercent}

	for _, metric := range metrics {
		resource := metric.Get("resource")

		// targetAverageUtilization is the form of autoscaling/v2beta1.
		percent := cmp.Or(resource.Get("target", "averageUtilization"), resource.Get("targetAverageUtilization"))

		if target := targets[resource.Get("name").Text()]; target != nil && percent.IsSet() {
			*target = new(percent.Int())

			metric.Use()
		} else {
			metric.Report("left out: set scale.cpu_percent or scale.memory_percent, scale.requests or scale.metric")
		}
	}
}

// convertBudget turns a PodDisruptionBudget into update.min_available. That is a fixed number for one app, so it cannot
// express a budget that workloads share, or be computed for an app whose size depends on the nodes.
func (c *converter) convertBudget(o *object) {
	spec := require(o.root, "spec")

	selected := c.selectWorkloads(o.namespace, spec.Get("selector"))
	if len(selected) != 1 || selected[0].app() == nil || selected[0].app().PerNode != nil {
		o.leaveOut("left out: it does not select one app with replicas; set update.min_available of each app")
		return
	}

	app := selected[0].app()

	replicas := 1
	if count := cmp.Or(app.Replicas, api.Deref(app.Scale).Min); count != nil {
		replicas = *count
	}

	available := readShare(spec.Get("minAvailable"), replicas)
	if unavailable := spec.Get("maxUnavailable"); unavailable.IsSet() {
		available = max(0, replicas-readShare(unavailable, replicas))
	}

	update := api.Deref(app.Update)

	most := replicas
	// Without a surge, a rollout stops a pod first. It could never begin if all had to stay available.
	if api.Clone(*app).WithDefaults().Update.Surge.IsNone() {
		most = max(0, replicas-1)
	}

	if available > most {
		c.result.Report(
			spec.Position,
			"update.min_available is %d instead of %d, so that a rollout can replace a pod: "+
				"raise replicas to keep more",
			most,
			available,
		)
	}

	isRelative := spec.Get("maxUnavailable").IsSet() || strings.HasSuffix(spec.Get("minAvailable").Text(), "%")
	if isRelative && app.Scale != nil {
		c.result.Report(spec.Position, "update.min_available is computed for scale.min, and does not grow with "+
			"the app: check whether that is enough")
	}

	update.MinAvailable = new(min(available, most))
	app.Update = &update
}

// readShare returns a number of pods, which can be a percentage of total that is rounded up.
func readShare(n *node, total int) int {
	digits, isPercentage := strings.CutSuffix(n.Text(), "%")
	if !isPercentage {
		return readCount(n, 0)
	}

	percent, err := strconv.Atoi(digits)
	if err != nil || percent < 0 || percent > 100 {
		n.Fail("must be a number, or a percentage such as 50%%")
		return 0
	}

	return (total*percent + 99) / 100
}
