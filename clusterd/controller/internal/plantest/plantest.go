// Package plantest has what the golden and property tests of the controllers share: a fixed time, and
// descriptions of pods that are short enough for golden files.
package plantest

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/golden"
)

// Now is the time at which all plans of the tests are computed.
var Now = time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)

// Ago returns the time that is the given number of seconds before Now.
func Ago(seconds float64) time.Time {
	return Now.Add(-time.Duration(seconds * float64(time.Second)))
}

// Golden computes a plan for each golden file in testdata/dir, and compares it with the one in the file.
// compute gets the part "given" of the file.
func Golden[G any](t *testing.T, dir string, compute func(*testing.T, G) fmt.Stringer) {
	golden.Plans(t, filepath.Join("testdata", dir), func(t *testing.T, parts map[string][]byte) string {
		var given G
		if err := json.Unmarshal(parts["given"], &given); err != nil {
			t.Fatal(err)
		}

		return compute(t, given).String()
	})
}

// ReplaceMessages returns a copy of v in which each message is replaced by its reason. No plan may depend
// on the difference.
func ReplaceMessages[T any](v T) T {
	c := api.Clone(v)
	golden.ReplaceMessages(&c)

	return c
}

// ReplacePodMessages does the same with the pods of a state.
func ReplacePodMessages(s workload.State) workload.State {
	s.Pods = ReplaceMessages(s.Pods)
	return s
}

// Pod describes a pod in a golden file. All times are in seconds before Now.
type Pod struct {
	Name, Node     string
	Of             string // revision; its meaning depends on the test
	Age            float64
	Phase          api.Phase
	Ready          *float64           // since when
	Exited         map[string]float64 // by container: when its last run ended
	Deleting       *float64           // since when
	Ended          float64
	Reason         api.Reason
	Message        string
	AwaitsCapacity bool `json:"awaits_capacity"`
	AwaitsNode     bool
	AwaitsPool     bool
	Fatal          *api.Cause
	IP             string
	Ports, Sidecar map[string]api.Port
	Target         string
	Ordinal        *int
	Epoch          int64
	Writes         string // name of a volume
}

// Build returns the pod.
func (g Pod) Build(app, revision string) *api.Pod {
	pod := &api.Pod{
		Kind: "Pod",
		Meta: api.Meta{Name: g.Name, Namespace: "default", UID: "uid-" + g.Name, CreatedAt: Ago(g.Age)},
	}
	pod.Spec.App = app
	pod.Spec.Revision = revision
	pod.Spec.Node = g.Node
	pod.Spec.Ports = g.Ports

	pod.Spec.Target = g.Target
	pod.Spec.Ordinal = g.Ordinal
	pod.Spec.Epoch = g.Epoch
	if g.Ordinal != nil {
		// The app controller usually chooses this for a stateful pod that could be replaced on another node.
		pod.Spec.OnIsolation = api.StopIsolated
	}

	if g.Writes != "" {
		pod.Spec.Mounts = map[string]api.Mount{"/data": {Volume: g.Writes}}
	}

	if g.Sidecar != nil {
		pod.Spec.Sidecars = map[string]api.Container{"sidecar": {Ports: g.Sidecar}}
	}

	pod.Status = api.PodStatus{
		Phase:          g.Phase,
		Reason:         g.Reason,
		Message:        g.Message,
		AwaitsCapacity: g.AwaitsCapacity,
		AwaitsNode:     g.AwaitsNode,
		AwaitsPool:     g.AwaitsPool,
		Fatal:          g.Fatal,
		IP:             g.IP,
	}
	if g.Ready != nil {
		pod.Status.Ready = true
		pod.Status.ReadyAt = Ago(*g.Ready)
		pod.Status.Phase = api.PhaseRunning
	}

	for name, since := range g.Exited {
		if pod.Status.Containers == nil {
			pod.Status.Containers = map[string]api.ContainerStatus{}
		}

		pod.Status.Containers[name] = api.ContainerStatus{
			State:    api.ContainerRunning,
			Ready:    true,
			Restarts: 1,
			Last:     &api.Exit{Code: 1, At: Ago(since)},
		}
	}

	if g.Phase.HasEnded() {
		pod.Status.EndedAt = Ago(g.Ended)
	}

	if g.Deleting != nil {
		at := Ago(*g.Deleting)
		pod.Meta.DeletedAt = &at
	}

	return pod
}
