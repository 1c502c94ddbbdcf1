package pod

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// watchRuntime passes the runtime's events to the workers, of which each runs one pod. It lists all containers whenever
// events may have been missed. The manager and each worker own their fields, so changes are passed to their goroutines
// with enqueue.
func (m *Manager) watchRuntime(ctx context.Context) {
	resync := time.NewTicker(resyncInterval)
	defer resync.Stop()

	retry := newRetry(maxStepBackoff)

	for ctx.Err() == nil {
		err := m.followRuntime(ctx, resync.C)
		if err == nil {
			retry.reset()
			continue
		}

		retry.fail()

		level := hclog.Warn
		if retry.failures < 3 { // the runtime may still be starting
			level = hclog.Debug
		}

		m.cfg.Log.Log(level, "container runtime does not answer; retrying", "error", err)
		_ = wait.Sleep(ctx, time.Until(retry.at)) // the loop checks ctx
	}
}

// followRuntime follows one subscription to its end. It returns an error only if it could not begin.
func (m *Manager) followRuntime(ctx context.Context, resync <-chan time.Time) error {
	subscription, cancel := context.WithCancel(ctx)
	defer cancel()

	// Subscribing before listing makes sure that no event is missed in between.
	events, err := m.cfg.Runtime.Events(subscription)
	if err != nil {
		return err
	}

	if err := m.listRuns(ctx); err != nil {
		return err
	}

	m.followEvents(ctx, events, resync)

	return nil
}

// followEvents returns when the subscription ends or the runtime no longer answers.
func (m *Manager) followEvents(ctx context.Context, events <-chan runtime.Event, resync <-chan time.Time) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-resync:
			if err := m.listRuns(ctx); err != nil {
				return // watchRuntime subscribes and lists again, and logs the error if it lasts
			}
		case e, ok := <-events:
			if !ok {
				return
			}

			m.enqueue(func() {
				if w := m.pods[plan.PodUIDOf(e.ID)]; w != nil {
					w.enqueue(func() { w.staleRuns[e.ID] = true })
				}
			})
		}
	}
}

// listRuns passes the status of all runs to the workers, and notes those of unknown pods for removeUnowned. A run is
// one start of a container: see plan.RunID.
func (m *Manager) listRuns(ctx context.Context) error {
	all, err := m.cfg.Runtime.List(ctx)
	if err != nil {
		return err
	}

	m.cfg.Devices.Restore(all)

	// This list only serves to clean up old pods, so its failure must not keep the statuses from the workers.
	pods, err := m.cfg.Runtime.Pods(ctx)
	if err != nil {
		m.cfg.Log.Warn("listing remains of old pods failed; retrying later", "subject", "runtime", "error", err)
	}

	byPod := map[string]map[string]runtime.Status{}
	for _, uid := range pods {
		byPod[uid] = nil // it may have no containers
	}

	for _, st := range all {
		uid := st.Labels[plan.LabelUID]
		if uid == "" {
			continue // not a container of a pod
		}

		if byPod[uid] == nil {
			byPod[uid] = map[string]runtime.Status{}
		}

		byPod[uid][st.ID] = st
	}

	m.enqueue(func() {
		for uid, w := range m.pods {
			runs := slices.Collect(maps.Values(byPod[uid]))
			delete(byPod, uid)
			w.enqueue(func() { w.setRuns(runs) })
		}

		m.unownedRuns = byPod
		m.mayHaveUnowned = true
	})

	m.removeAbandonedDebugContainers(ctx, all)

	return nil
}
