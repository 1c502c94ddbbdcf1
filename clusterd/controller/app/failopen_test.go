package app

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// All three pods fail their check. web-0 was restarted for it, and only the two younger ones serve.
func TestPodsThatServeWhileFailingStopLast(t *testing.T) {
	const (
		usual   = `{"image": "a", "replicas": 3}`
		release = `{"image": "b", "replicas": 3, "update": {"healthy_for": "0s", "max_parallel": "3", %s}}`
	)

	for name, c := range map[string]struct {
		before, spec string
		drainedFor   *float64
		failures     int
		want         string
	}{
		"fewer replicas":   {before: usual, spec: `{"image": "a", "replicas": 2}`, want: "web-0"},
		"one replica":      {before: usual, spec: `{"image": "a", "replicas": 1}`, want: "web-0 web-1"},
		"release, backoff": {before: usual, spec: fmt.Sprintf(release, `"surge": "3"`), failures: 3, want: "web-0"},
		"release, no surge": {
			before: usual, spec: fmt.Sprintf(release, `"surge": "0", "min_available": 1`), want: "web-0 web-1",
		},
		"drain":         {spec: `{"image": "a", "replicas": 3, "update": {"max_parallel": "3"}}`, drainedFor: new(1.0)},
		"overdue drain": {spec: usual, drainedFor: new(7200.0)},
	} {
		t.Run(name, func(t *testing.T) {
			g := givenApp{Spec: json.RawMessage(c.spec), Since: new(3000.0), Phase: api.RolloutComplete}

			of := ""
			if c.before != "" {
				g = givenApp{Spec: g.Spec, Before: json.RawMessage(c.before), Since: new(1.0), Failures: c.failures}
				of = "before"
			}

			for i, drainedFor := range []*float64{nil, c.drainedFor, c.drainedFor} {
				node := fmt.Sprint("w", i)
				g.Nodes = append(g.Nodes, givenNode{Name: node, Drained: drainedFor})
				g.Pods = append(g.Pods, plantest.Pod{
					Name: fmt.Sprint("web-", i), Of: of, Node: node, Age: float64(2000 - i),
					Phase: api.PhaseRunning, IP: fmt.Sprint("10.244.0.", i+2),
				})
			}

			g.Pods[0].Exited = map[string]float64{api.MainContainer: 5}
			app := g.build()

			s := g.state(app)
			for i, pod := range s.Pods {
				pod.Status.Failing = &api.FailingCheck{Since: plantest.Ago(float64(60 - i)), AcceptsConnections: true}
			}

			p := ComputePlan(app, s)

			var stopped []string
			for _, stop := range p.Stop {
				stopped = append(stopped, stop.Pod.Meta.Name)
			}

			if got := strings.Join(stopped, " "); got != c.want {
				t.Errorf("stops %q, want %q:\n%s", got, c.want, p)
			}
		})
	}
}
