// Package meter measures what a node uses: each pod now, the whole machine now, and the history of both for plots.
package meter

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// CPU usage is the average between two measurements, so the previous one is kept. One that is too old would hide the
// current load, and one that is too recent gives a noisy value. In both cases, and if there is none, a second one is
// taken after sampleDelay.
const (
	maxSampleAge = time.Minute
	minSampleAge = time.Second
	sampleDelay  = time.Second
)

// sample is the resource usage of one container at a time.
type sample struct {
	pod string
	at  time.Time
	runtime.Usage
}

// Pods measures the resource usage of the node's pods.
type Pods struct {
	runtime runtime.Runtime

	mu   sync.Mutex        // held during a measurement
	last map[string]sample // the last measurement, by container ID
}

// NewPods returns a meter for the pods of a runtime.
func NewPods(r runtime.Runtime) *Pods { return &Pods{runtime: r} }

// Read returns the usage of each pod. It takes a second if there is no recent measurement.
func (m *Pods) Read(ctx context.Context) ([]api.PodUsage, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	before := m.last

	now, err := m.measure(ctx)
	if err != nil {
		return nil, err
	}

	if needsSecondSample(before, now) {
		before = now

		if err := wait.Sleep(ctx, sampleDelay); err != nil {
			return nil, err
		}

		now, err = m.measure(ctx)
		if err != nil {
			return nil, err
		}
	}

	m.last = now

	return computeUsage(before, now), nil
}

// measure returns the usage of all running containers, by container ID.
func (m *Pods) measure(ctx context.Context) (map[string]sample, error) {
	all, err := m.runtime.List(ctx)
	if err != nil {
		return nil, err
	}

	out := map[string]sample{}
	for _, st := range all {
		if st.State != runtime.Running {
			continue
		}

		u, err := m.runtime.Usage(ctx, st.ID)
		if errors.Is(err, runtime.ErrNotRunning) || errors.Is(err, runtime.ErrNotFound) {
			continue
		}

		if err != nil {
			return nil, err
		}

		out[st.ID] = sample{pod: st.Pod, at: time.Now(), Usage: u}
	}

	return out, nil
}

// needsSecondSample reports whether a container has no usable previous measurement.
func needsSecondSample(before, now map[string]sample) bool {
	for id, s := range now {
		was, ok := before[id]
		if age := s.at.Sub(was.at); !ok || age < minSampleAge || age > maxSampleAge {
			return true
		}
	}

	return false
}

// computeUsage sums the usage of each pod's containers between two measurements. Pods
// with a container that was measured only once are left out, because their sum would be
// wrong.
func computeUsage(before, now map[string]sample) []api.PodUsage {
	pods := map[string]*api.PodUsage{}
	partial := map[string]bool{}
	for id, s := range now {
		was, ok := before[id]
		if !ok || !s.at.After(was.at) {
			partial[s.pod] = true
			continue
		}

		u := pods[s.pod]
		if u == nil {
			u = &api.PodUsage{UID: s.pod, At: s.at.UTC()}
			pods[s.pod] = u
		}

		u.CPU += int64(max(0, s.CPU-was.CPU)) * 1000 / int64(s.at.Sub(was.at)) // thousandths of a core
		u.Memory += s.Memory
	}

	out := []api.PodUsage{}
	for uid, u := range pods {
		if !partial[uid] {
			out = append(out, *u)
		}
	}

	return out
}
