package agent

import (
	"context"
	"encoding/json"
	"net/http"
	"strconv"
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

// seriesRecorder keeps the history of the node's requests, and of the usage of its apps and its machine.
// It measures once in each series.Step (decision 119).
type seriesRecorder struct {
	runtime runtime.Runtime
	pods    func() map[string]pod.View
	edge    Edge // may be nil
	machine *machineMeter
	log     hclog.Logger

	store *history.Store
	cpu   map[string]cpuReading // the last one, by container ID
}

// cpuReading is the CPU time that a container has used until a time.
type cpuReading struct {
	used time.Duration
	at   time.Time
}

// run records each step until ctx ends.
func (r *seriesRecorder) run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()

	r.store.Recover()
	r.machine.measureStep(ctx) // the baseline for the first step

	recorded := wait.NewSignal()
	wg.Go(func() { r.saveSteps(ctx, recorded) })

	var previous time.Time

	for wait.SleepUntilTick(ctx, series.Step) == nil {
		end := time.Now().Round(series.Step)
		if end.Equal(previous) {
			continue // the timer was ahead of the clock
		}

		machine := r.machine.measureStep(ctx)
		counts := r.readTraffic(ctx)
		usage, err := r.measureApps(ctx)

		// In the first step, pods have no earlier readings to compare with, so their usage is left out. The rest is
		// recorded. So is a step in which the runtime was too slow, because it may be the one that explains a crash.
		if previous.IsZero() {
			usage = nil
		}

		r.store.Record(end, history.Measurement{
			Machine:   machine,
			Apps:      usage,
			LacksApps: err != nil || previous.IsZero(),
			Counts:    counts,
		})
		recorded.Notify()

		previous = end
	}
}

// saveSteps writes each recorded step until ctx ends. It runs apart, so that a slow disk delays no measurement.
func (r *seriesRecorder) saveSteps(ctx context.Context, recorded wait.Signal) {
	isFailing := false

	for ctx.Err() == nil {
		select {
		case <-ctx.Done():
		case <-recorded:
		}

		err := r.store.Save()
		if err != nil && !isFailing {
			r.log.Warn("history of plots not saved, retrying", "error", err)
		}

		isFailing = err != nil
	}
}

// readTraffic returns the counts of the edge, or nil if the node has none.
func (r *seriesRecorder) readTraffic(ctx context.Context) *series.Counts {
	if r.edge == nil {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()

	counts, err := r.edge.TakeTraffic(ctx)
	if err != nil {
		r.log.Debug("requests of the edge not read", "error", err)
		return &series.Counts{IsLost: true}
	}

	return counts
}

// measureApps returns the usage of each app since the previous call. It fails if the runtime is too slow.
func (r *seriesRecorder) measureApps(ctx context.Context) (map[series.Subject]series.Usage, error) {
	ctx, cancel := context.WithTimeout(ctx, recordTimeout)
	defer cancel()

	apps := map[series.Subject]series.Usage{}
	readings := map[string]cpuReading{}

	for _, view := range r.pods() {
		if view.App == "" {
			continue
		}

		if usage := r.measurePod(ctx, view, readings); usage.Pods > 0 {
			app := series.App(view.Ref.Namespace, view.App)
			apps[app] = apps[app].Plus(usage)
		}
	}

	r.cpu = readings

	return apps, ctx.Err()
}

// measurePod returns the usage of the running containers of a pod, and adds their readings.
func (r *seriesRecorder) measurePod(
	ctx context.Context, view pod.View, readings map[string]cpuReading,
) (sum series.Usage) {
	for _, container := range view.Containers {
		if !container.Running {
			continue
		}

		usage, err := r.runtime.Usage(ctx, container.ID)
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

		sum.Pods = 1
		sum.CPU += int64(1e6 * max(0, now.used-before.used).Seconds() / period.Seconds()) // millionths of a core
		sum.Memory += usage.Memory
	}

	return sum
}

// serve answers GET /v1/series. The server sends ages instead of times, because the clocks may differ.
func (r *seriesRecorder) serve(w http.ResponseWriter, request *http.Request) error {
	parameters := request.URL.Query()

	age, err := time.ParseDuration(parameters.Get("age"))
	if err != nil {
		return badQuery("age", parameters.Get("age"), "a duration such as 12s")
	}

	// A value that cannot be parsed makes the window invalid.
	step, _ := time.ParseDuration(parameters.Get("step"))
	points, _ := strconv.Atoi(parameters.Get("points"))

	query := history.Query{
		Window:  series.Window{End: time.Now().Add(-age), Step: step, Points: points},
		Traffic: series.Subject(parameters.Get("traffic")),
		Machine: parameters.Has("machine"),
	}
	if !query.Window.IsValid() {
		return api.Errorf(api.BadRequest, "cannot report %d points of %s", points, step)
	}

	// The parameter since is optional. Without it, no steps are left out for being too old.
	if since, err := time.ParseDuration(parameters.Get("since")); err == nil {
		query.Since = time.Now().Add(-since)
	}

	for _, app := range parameters["usage"] {
		query.Usage = append(query.Usage, series.Subject(app))
	}

	report, err := r.store.Read(request.Context(), query)
	if err != nil {
		return err
	}

	w.Header().Set("Content-Type", "application/json")

	// A report is an array of the maximum length, of which only the requested points are filled.
	return json.NewEncoder(w).Encode(report[:points])
}
