package meter

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/history"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// recordTimeout is how long the edge and the runtime may each take for a step.
const recordTimeout = series.Step / 3

// Edge is the node's proxy for routes.
type Edge interface {
	// TakeTraffic returns the requests that the edge has counted since the previous call, or nil if no edge runs.
	TakeTraffic(ctx context.Context) (*series.Counts, error)
}

// Recorder keeps the history of the node's requests, and of the usage of its apps and its machine.
// It measures once in each series.Step (decision 119).
type Recorder struct {
	Runtime runtime.Runtime
	Pods    func() map[string]pod.View
	Edge    Edge // may be nil
	Machine *Machine
	Store   *history.Store
	Log     hclog.Logger

	// CountConnections returns the connections to services. It may be nil.
	CountConnections func() (map[series.Connection]int64, error)

	cpu map[string]cpuReading // the last one, by container ID
}

// cpuReading is the CPU time that a container has used until a time.
type cpuReading struct {
	used time.Duration
	at   time.Time
}

// Run records each step until ctx ends.
func (r *Recorder) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	r.Store.Recover()
	r.Machine.measureStep(ctx) // the baseline for the first step

	recorded := wait.NewSignal()
	wg.Go(func() { r.saveSteps(ctx, recorded) })

	var previous time.Time

	for wait.SleepUntilTick(ctx, series.Step) == nil {
		end := time.Now().Round(series.Step)
		if end.Equal(previous) {
			continue // the timer was ahead of the clock
		}

		machine := r.Machine.measureStep(ctx)
		counts := r.readTraffic(ctx)
		items := r.measureClients()
		usage, err := r.measureApps(ctx, items)

		// In the first step, pods have no earlier readings to compare with, so their usage is left out. The rest is
		// recorded. So is a step in which the runtime was too slow, because it may be the one that explains a crash.
		if previous.IsZero() {
			usage = nil
		}

		r.Store.Record(end, history.Measurement{
			Machine:   machine,
			Apps:      usage,
			LacksApps: err != nil || previous.IsZero(),
			Counts:    counts,
			Items:     items,
		})
		recorded.Notify()

		previous = end
	}
}

// saveSteps writes each recorded step until ctx ends. It runs apart, so that a slow disk delays no measurement.
func (r *Recorder) saveSteps(ctx context.Context, recorded wait.Signal) {
	isFailing := false

	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-recorded:
		}

		err := r.Store.Save()
		if err != nil && !isFailing {
			r.Log.Warn("history of plots not saved, retrying", "error", err)
		}

		isFailing = err != nil
	}
}

// readTraffic returns the counts of the edge, or nil if the node has none.
func (r *Recorder) readTraffic(ctx context.Context) *series.Counts {
	if r.Edge == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()

	counts, err := r.Edge.TakeTraffic(ctx)
	if err != nil {
		r.Log.Debug("requests of the edge not read", "error", err)
		return &series.Counts{IsLost: true}
	}

	return counts
}

// measureClients returns the connections to services, of each pod and from outside the pod network.
func (r *Recorder) measureClients() map[series.Item]series.Figures {
	items := map[series.Item]series.Figures{}
	if r.CountConnections == nil {
		return items
	}

	counts, err := r.CountConnections()
	if err != nil {
		r.Log.Debug("connections to services not read", "error", err)
	}

	byIP := map[string]pod.View{}

	for _, view := range r.Pods() {
		if !view.Phase.HasEnded() {
			byIP[view.IP] = view
		}
	}

	for c, count := range counts {
		item := series.Item{Object: c.Service}

		if c.Pod.IsValid() {
			view := byIP[c.Pod.String()]
			item.Client = findOwner(view)
			item.Born = view.CreatedAt.UnixMilli()

			if item.Client.Name == "" {
				continue // the pod has gone, or runs a one-off command
			}
		}

		items[item] = series.Figures{Connections: count}
	}

	return items
}

// findOwner returns the app or job of a pod. For other pods, the result has only the namespace.
func findOwner(view pod.View) api.Ref {
	switch {
	case view.App != "":
		return api.Apps.Ref(view.Ref.Namespace, view.App)
	case view.Job != "":
		return api.Jobs.Ref(view.Ref.Namespace, view.Job)
	}

	return api.Ref{Namespace: view.Ref.Namespace}
}

// measureApps returns the usage of each app since the previous call, and adds that of all containers to items. It
// fails if the runtime is too slow.
func (r *Recorder) measureApps(
	ctx context.Context, items map[series.Item]series.Figures,
) (map[series.Subject]series.Usage, error) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()

	apps := map[series.Subject]series.Usage{}
	readings := map[string]cpuReading{}

	for _, view := range r.Pods() {
		if usage := r.measurePod(ctx, view, readings, items); usage.Pods > 0 && view.App != "" {
			app := series.App(view.Ref.Namespace, view.App)
			apps[app] = apps[app].Plus(usage)
		}
	}

	r.cpu = readings

	return apps, ctx.Err()
}

// measurePod returns the usage of the running containers of a pod, and adds their readings and items.
func (r *Recorder) measurePod(
	ctx context.Context, view pod.View, readings map[string]cpuReading, items map[series.Item]series.Figures,
) (sum series.Usage) {
	for name, container := range view.Containers {
		if !container.Running {
			continue
		}

		usage, err := r.Runtime.Usage(ctx, container.ID)
		if err != nil {
			continue // it has just ended, or the runtime does not answer
		}

		now := cpuReading{used: usage.CPU, at: time.Now()}
		readings[container.ID] = now

		before, isKnown := r.cpu[container.ID]
		period := now.at.Sub(before.at)

		if !isKnown {
			// All CPU time since its start counts. A young container has used that within this step.
			period = max(series.Step, now.at.Sub(usage.StartedAt))
		}

		cpu := int64(1e6 * max(0, now.used-before.used).Seconds() / period.Seconds()) // millionths of a core

		sum.Pods = 1
		sum.CPU += cpu
		sum.Memory += usage.Memory

		// The first reading has the start of the program, which says nothing about the CPU that its load needs.
		figures := series.Figures{PeakMemory: usage.Unreclaimable}
		if isKnown {
			figures = figures.Plus(series.Figures{Steps: 1, CPU: cpu, Memory: usage.Unreclaimable, PeakCPU: cpu})
		}

		item := series.Item{Object: findOwner(view), Container: name, Born: view.CreatedAt.UnixMilli()}
		items[item] = items[item].Plus(figures)
	}

	return sum
}
