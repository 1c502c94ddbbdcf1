package pod

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/facts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// factSampler is the state of a worker's measurements. Package facts judges them.
type factSampler struct {
	tracker *facts.Tracker
	targets []int                   // TCP ports to which services send
	isDue   bool                    // a run has started, exited or become ready, or the services have changed
	runs    map[string]*measuredRun // by ID: the runs that were not yet sampled after their exit
}

// measuredRun has what is needed to sample a run, and never changes.
type measuredRun struct {
	startedAt  time.Time
	readLimits runtime.LimitReader // nil if the runtime has no counters
}

// trackRun begins to sample a run that has started, and asks for a last sample of one that has exited.
func (w *worker) trackRun(st runtime.Status) {
	if st.State == w.observed.Runs[st.ID].State || st.State == runtime.Created {
		return
	}

	w.sampler.isDue = true

	if w.sampler.runs[st.ID] != nil { // its cgroup can no longer be found, but may still be read
		return
	}

	run := &measuredRun{startedAt: st.StartedAt}
	w.sampler.runs[st.ID] = run

	if meter, ok := w.cfg.Runtime.(runtime.LimitMeter); ok && st.State == runtime.Running {
		run.readLimits, _ = meter.OpenLimits(st.PID) // it may have exited meanwhile
	}
}

// isSampled reports whether the pod's facts are kept up to date. Those of a stopping pod stay as they were: it closes
// its ports and connections, which explains nothing.
func (w *worker) isSampled() bool {
	return w.record.Stop.RequestedAt.IsZero() && !w.record.Status.Phase.HasEnded() && len(w.observed.Runs) > 0
}

// sampleFacts measures the pod, and reports whether its facts have changed.
func (w *worker) sampleFacts(now time.Time) (hasChanged bool) {
	w.sampler.isDue = false
	s := facts.Sample{At: now}
	hasFailed := false

	for _, id := range slices.Sorted(maps.Keys(w.sampler.runs)) {
		st, exists := w.observed.Runs[id]
		record := w.record.Containers[st.Labels[plan.LabelContainer]]

		// A restarted agent also finds earlier runs, whose exits are already recorded.
		if exists && plan.AttemptOf(st.Labels) >= record.Attempt {
			s.Containers = append(s.Containers, w.sampleRun(st, w.sampler.runs[id]))

			isStopped := !record.Termination.RequestedAt.IsZero()
			hasFailed = hasFailed || (st.State == runtime.Exited && (st.Exit.Code != 0 || isStopped))
		}

		if st.State != runtime.Running {
			delete(w.sampler.runs, id)
		}
	}

	// With host_network, the sockets and connections are those of the whole node.
	if !api.Deref(w.pod.Spec.HostNetwork) {
		w.samplePorts(&s)
		w.sampleConnections(&s, hasFailed)
	}

	previous := w.observed.Facts
	w.observed.Facts = w.sampler.tracker.Add(s)

	return !reflect.DeepEqual(previous, w.observed.Facts)
}

// sampleRun measures a run that is running, or has just exited.
func (w *worker) sampleRun(st runtime.Status, run *measuredRun) facts.Container {
	name := st.Labels[plan.LabelContainer]
	record := w.record.Containers[name]

	// After a passed check, the next plan makes the container ready. Its facts must be those of a ready one by then.
	isReady := (record.Healthy || record.Ready.Passed) && record.Attempt == plan.AttemptOf(st.Labels)

	c := facts.Container{
		Name:      name,
		RunID:     st.ID,
		StartedAt: run.startedAt,
		IsReady:   isReady,
		HasExited: st.State == runtime.Exited,
	}

	if run.readLimits != nil {
		if counters, err := run.readLimits(); err == nil { // the cgroup goes with the container
			c.Counters = &counters
		}
	}

	if c.HasExited {
		c.FullMounts = w.observed.FullMounts[name]
	} else {
		c.FullMounts = w.fullMounts(name, withoutHostDirs)
	}

	if w.cfg.Layers != nil && (c.HasExited || !c.IsReady) {
		const minFree = 1 << 20

		disk, err := w.cfg.Layers()
		lacksSpace := disk.Size > 0 && disk.Free < minFree
		lacksInodes := disk.Files > 0 && disk.FreeFiles == 0
		c.IsRootFull = err == nil && (lacksSpace || lacksInodes)
	}

	return c
}

// samplePorts adds the ports to which services send, and if necessary where the pod listens.
func (w *worker) samplePorts(s *facts.Sample) {
	s.Targets = w.sampler.targets

	record := w.record.Containers[api.MainContainer]
	main := w.observed.Runs[plan.RunID(w.pod.Meta.UID, api.MainContainer, record.Attempt)]

	// A program that was told to stop closes its ports.
	isServing := main.State == runtime.Running && record.Termination.RequestedAt.IsZero()
	if !isServing || !w.sampler.tracker.NeedsListeners(s.Targets, s.At) {
		return
	}

	listeners, err := w.cfg.Prober.ListListeners(main.PID)
	s.Listeners = listeners
	s.HasListeners = err == nil
}

// ReadPorts returns which ports of a pod are closed at this moment, however briefly, and where it listens then. The
// result is empty if that is unknown. ok is false if the node does not have the pod.
func (m *Manager) ReadPorts(uid string) (ports api.PodFacts, ok bool) {
	v, ok, _ := m.View(uid)

	main := v.Containers[api.MainContainer]
	if !main.Running || m.cfg.Services == nil || api.Deref(v.pod.Spec.HostNetwork) {
		return ports, ok
	}

	listeners, err := m.cfg.Prober.ListListeners(main.PID)
	if err != nil { // it has just exited
		return ports, true
	}

	return facts.FindClosedPorts(m.cfg.Services.ListTargets(v.pod), listeners), true
}

// sampleConnections adds what the pod fails to reach.
func (w *worker) sampleConnections(s *facts.Sample, hasExited bool) {
	watcher, ok := w.cfg.Network.(ConnectionWatcher)
	if !ok {
		return
	}

	failed, limits := watcher.ReadConnectionFacts(w.pod.Meta.UID, hasExited)
	s.Connections = slices.Clone(failed[:min(len(failed), api.MaxFailedConnections)])
	s.PodLimits = limits

	if len(s.Connections) == 0 || w.cfg.Contents == nil {
		return
	}

	secrets := w.cfg.listSecretValues(&w.pod)
	for i, c := range s.Connections {
		s.Connections[i].Name = redactName(c.Name, secrets)
		s.Connections[i].Port = redactPort(c.Port, secrets)
	}
}
