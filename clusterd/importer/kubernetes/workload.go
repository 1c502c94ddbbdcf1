package kubernetes

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// workload is a Kubernetes object that runs pods. Its counterpart is the app or job that it is converted to. A node is
// a value in the YAML input, not a machine.
type workload struct {
	*object
	pod    *node // with metadata and spec
	labels map[string]string

	template *api.PodTemplate // in its counterpart
	access   **api.Access     // in its counterpart
	ports    map[string]int   // numbers by name in the input
	texts    []string         // all that its programs get as settings, including secrets
	absent   []*node          // optional references that the input does not resolve

	volumes      map[string]*node  // volumes and volumeClaimTemplates, by name
	isMounted    map[string]bool   // by name of the volume
	scratchNames map[string]string // by name of the emptyDir and subPath
}

// app returns the spec of a workload that is an app, or nil.
func (w *workload) app() *api.AppSpec {
	if app, isApp := w.counterpart.(*api.App); isApp {
		return &app.Spec
	}

	return nil
}

func isWorkload(kind string) bool {
	return counterparts[kind] == api.Apps.Name || counterparts[kind] == api.Jobs.Name
}

// findWorkloads reads the labels of all pods, so that each workload can select the others.
func (c *converter) findWorkloads() {
	for _, o := range c.objects {
		if !isWorkload(o.kind) {
			continue
		}

		w := &workload{object: o, pod: o.root}

		switch o.kind {
		case kindPod:
		case kindCronJob:
			w.pod = require(o.root, "spec", "jobTemplate", "spec", "template")
		default:
			w.pod = require(o.root, "spec", "template")
		}

		if o.kind != kindPod {
			c.skipMetadata(w.pod.Get("metadata"))
			c.skipKeys(w.pod.Get("metadata"), "name", "namespace")
		}

		w.labels = readLabels(w.pod.Get("metadata", "labels"))
		c.workloads = append(c.workloads, w)
	}
}

// selectWorkloads returns the workloads of a namespace whose pods match a label selector.
func (c *converter) selectWorkloads(namespace string, selector *node) (selected []*workload) {
	required := readSelector(selector)

	for _, w := range c.workloads {
		if w.namespace == namespace && selector.IsSet() && required.matches(w.labels) {
			selected = append(selected, w)
		}
	}

	return selected
}

func (c *converter) convertWorkload(w *workload) {
	spec := w.root.Get("spec")

	if w.ref.Kind == api.Apps.Name {
		app := api.Apps.Make()
		w.template = &app.Spec.PodTemplate
		w.access = &app.Spec.Access

		c.add(w.object, app)
		c.convertPod(w)
		c.convertApp(w, spec, &app.Spec)

		return
	}

	job := api.Jobs.Make()
	w.template = &job.Spec.PodTemplate
	w.access = &job.Spec.Access

	c.add(w.object, job)
	c.convertPod(w)
	c.reportLostScratch(w)

	switch w.kind {
	case kindPod:
		if spec.Get("restartPolicy").Text() == "Never" {
			job.Spec.Retries = new(0)
		}
	case kindCronJob:
		c.convertSchedule(spec, &job.Spec)
		c.convertJob(w, spec.Get("jobTemplate", "spec"), &job.Spec)
	default:
		c.convertJob(w, spec, &job.Spec)
	}
}

// reportLostScratch reports a job whose container would find its emptyDir again after a failure.
func (c *converter) reportLostScratch(w *workload) {
	hasScratch := slices.ContainsFunc(slices.Collect(maps.Values(w.template.Mounts)), func(m api.Mount) bool {
		return m.Scratch != "" && !api.Deref(m.ReadOnly)
	})

	if policy := w.pod.Get("spec", "restartPolicy"); hasScratch && policy.Text() == "OnFailure" {
		policy.Report("each retry is a new pod, with empty scratch space: to resume from files, mount a volume")
	}
}

func (c *converter) convertApp(w *workload, spec *node, app *api.AppSpec) {
	c.skipKeys(spec, "selector", "revisionHistoryLimit")

	if w.kind == kindDaemonSet {
		app.PerNode = new(true)
	} else if replicas := readCount(spec.Get("replicas"), 1); replicas != 1 {
		app.Replicas = &replicas
	}

	if w.kind == kindStatefulSet {
		app.Stateful = &api.Stateful{}

		// Kubernetes starts the pods in order by default. A single pod has no order, so the setting is left out.
		if readChoice(spec.Get("podManagementPolicy"), "OrderedReady", "Parallel") != "Parallel" &&
			app.MostReplicas() > 1 {
			app.Stateful.Order = api.OrderOrdered
		}

		c.checkMemberNames(w, spec)
	}

	app.Update = convertUpdate(spec, app)

	// The app may crash until another workload, such as its database, has started. That must not fail the first apply.
	if len(c.workloads) > 1 {
		update := api.Deref(app.Update)
		update.InitialGracePeriod = importer.InitialGracePeriod
		app.Update = &update
	}
}

func convertUpdate(spec *node, app *api.AppSpec) *api.Update {
	const defaultDeadline = 600

	// The numbers for readBounded are the value for an absent field, the minimum and the maximum.
	update := api.Update{HealthyFor: formatSeconds(readBounded(spec.Get("minReadySeconds"), 0, 0, day))}

	// Kubernetes adds its default to stored objects, so that value is no choice of the user.
	if deadline := readBounded(spec.Get("progressDeadlineSeconds"), 0, 1, day); deadline != defaultDeadline {
		update.Deadline = formatSeconds(deadline)
	}

	// Our default is shorter than that of Kubernetes, and a long delay of a check would use it up.
	if delay := findReadinessDelay(app); update.Deadline == "" && delay > api.DefaultDeadline.D()/2 {
		update.Deadline = formatSeconds(min(int(delay.Seconds())+defaultDeadline, day))
	}

	strategy := cmp.Or(spec.Get("strategy"), spec.Get("updateStrategy"))

	switch readChoice(strategy.Get("type"), "RollingUpdate", "Recreate", "OnDelete") {
	case "Recreate":
		update.Strategy = api.StrategyRecreate
	case "OnDelete":
		strategy.Report("left out: each change replaces the pods; apply changes only when they may restart")
	default:
		convertWaves(strategy.Get("rollingUpdate"), app, &update)
	}

	return omitZero(update)
}

// findReadinessDelay returns the longest delay of the checks that the readiness of the app's pods waits for.
func findReadinessDelay(app *api.AppSpec) (delay time.Duration) {
	for _, container := range append(slices.Collect(maps.Values(app.Sidecars)), app.Container) {
		health := api.Deref(container.Health)
		delay = max(delay, api.Deref(health.Start).Delay.D(), api.Deref(health.Ready).Delay.D())
	}

	return delay
}

// convertWaves sets max_parallel, the number of pods that a rollout replaces at once. It comes from maxSurge if new
// pods start first, and from maxUnavailable if old pods stop first.
func convertWaves(rolling *node, app *api.AppSpec, update *api.Update) {
	surge := api.Count(rolling.Get("maxSurge").Text())
	unavailable := api.Count(rolling.Get("maxUnavailable").Text())

	canSurge := app.Stateful == nil && app.PerNode == nil && !app.WritesData()
	forbidsSurge := surge != "" && surge.IsNone()

	if canSurge && forbidsSurge {
		update.Surge = "0"
	}

	switch {
	case canSurge && !forbidsSurge: // new pods start first
		// The default of Kubernetes gives way to ours. With its default of maxUnavailable, it also replaces half of
		// the pods at a time. A declared max_parallel would lower min_available, too.
		if surge != "25%" {
			update.MaxParallel = surge
		}

	case surge != "" && !forbidsSurge: // the input asks for a surge that the app cannot have
		rolling.Report(
			"an old pod stops before its replacement starts, because it has a volume or a node of its own: " +
				"check that the app may be unavailable",
		)
	case !unavailable.IsNone() && unavailable != "1":
		// Old pods stop first. max_parallel is then 1 by default, and it cannot be 0.
		update.MaxParallel = unavailable
	}
}

func (c *converter) convertJob(w *workload, spec *node, job *api.JobSpec) {
	c.skipKeys(spec, "selector", "ttlSecondsAfterFinished")

	parallelism := readBounded(spec.Get("parallelism"), 1, 1, api.MaxCompletions)
	if parallelism != 1 {
		job.Parallelism = &parallelism
	}

	// Without completions, all pods run at once and each must succeed.
	if completions := readBounded(spec.Get("completions"), parallelism, 1, api.MaxCompletions); completions != 1 {
		job.Completions = &completions
	}

	if limit := spec.Get("backoffLimit"); limit.IsSet() {
		job.Retries = new(readBounded(limit, 0, 0, api.MaxRetries))
	}

	job.Deadline = formatSeconds(readBounded(spec.Get("activeDeadlineSeconds"), 0, 1, 365*day))

	if spec.Get("suspend").Bool() {
		job.Suspend = new(true)
	}

	if readChoice(spec.Get("completionMode"), "NonIndexed", "Indexed") == "Indexed" {
		importer.EachContainer(w.counterpart, func(container *api.Container) {
			setVariable(container, indexVariable, "$("+api.IndexEnv+")")
		})
	}
}

func (c *converter) convertSchedule(spec *node, job *api.JobSpec) {
	c.skipKeys(spec, "successfulJobsHistoryLimit", "failedJobsHistoryLimit")
	c.skipMetadata(spec.Get("jobTemplate", "metadata"))
	c.skip(spec.Get("jobTemplate", "metadata", "name"))

	// In a schedule of Kubernetes, "?" means the same as "*".
	job.Schedule = strings.ReplaceAll(require(spec, "schedule").Text(), "?", "*")
	job.TimeZone = spec.Get("timeZone").Text()
	job.CatchUp = formatSeconds(readBounded(spec.Get("startingDeadlineSeconds"), 0, 1, 7*day))

	// The default is Allow in Kubernetes, and forbid here.
	if policy := readChoice(spec.Get("concurrencyPolicy"), "Allow", "Forbid", "Replace"); policy != "Forbid" {
		job.Concurrency = cmp.Or(strings.ToLower(policy), api.ConcurrencyAllow)
	}

	if spec.Get("suspend").Bool() {
		job.Suspend = new(true)
	}
}
