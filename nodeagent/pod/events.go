package pod

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// watchRuntime passes the runtime's events to the workers. It lists all containers
// whenever events may have been missed.
func (m *Manager) watchRuntime(ctx context.Context) {
	ticker := time.NewTicker(resyncInterval)
	defer ticker.Stop()

	delay := retry{}
	for ctx.Err() == nil {
		// Subscribing before listing makes sure that no event is missed in between.
		subscription, cancel := context.WithCancel(ctx)

		events, err := m.cfg.Runtime.Events(subscription)
		if err == nil {
			err = m.listRuns(ctx)
		}

		if err != nil {
			cancel()
			delay.fail(time.Now(), 5*time.Second)

			level := hclog.Warn
			if delay.failures < 3 { // the runtime may still be starting
				level = hclog.Debug
			}

			m.cfg.Log.Log(level, "container runtime does not answer; retrying", "error", err)

			select {
			case <-ctx.Done():
			case <-time.After(time.Until(delay.at)):
			}

			continue
		}

		delay = retry{}
		m.followEvents(ctx, events, ticker.C)
		cancel()
	}
}

// followEvents returns when the subscription ends or the runtime no longer answers.
func (m *Manager) followEvents(ctx context.Context, events <-chan runtime.Event, resync <-chan time.Time) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-resync:
			if err := m.listRuns(ctx); err != nil {
				return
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

// listRuns passes the status of all runs to the workers, and removes runs of unknown pods.
func (m *Manager) listRuns(ctx context.Context) error {
	all, err := m.cfg.Runtime.List(ctx)
	if err != nil {
		return err
	}

	byPod := map[string]map[string]runtime.Status{}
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
		m.removeUnowned()
	})

	return nil
}
