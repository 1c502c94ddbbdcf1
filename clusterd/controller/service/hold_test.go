package service

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func newHealthyApp() *api.App {
	app := &api.App{Effective: api.AppSpec{}.WithDefaults()}
	app.Status.Rollout = api.Rollout{Generation: 1, Revision: "old", Phase: api.RolloutComplete}

	return app
}

func TestFindPodOnItsWay(t *testing.T) {
	const deleted = `"meta":{"deleted_at":"2026-01-01T00:00:00Z"},"spec":{"node":"w1"},`

	const (
		bound   = `"spec":{"node":"w1"},"status":`
		pending = `"status":{"reason":"unschedulable",`
	)

	for name, c := range map[string]struct {
		pod       string // JSON members of the only pod, if there is one
		age       float64
		counted   int // by the status of the app
		rebooting string
		want      bool
	}{
		"is stopped":               {pod: deleted + `"status":{"ready":true}`, age: 900, want: true},
		"stops for a shutdown":     {pod: bound + `{"phase":"stopping"}`, age: 900, want: true},
		"is stopped for a crash":   {pod: deleted + `"status":{"fatal":{}}`, want: true},
		"cannot be killed":         {pod: deleted + `"status":{"reason":"unkillable"}`},
		"has ended, unnoticed":     {pod: bound + `{"phase":"lost"}`, counted: 1, want: true},
		"is removed, unnoticed":    {counted: 1, want: true},
		"is not replaced":          {},
		"is not scheduled yet":     {pod: `"status":{}`, want: true},
		"preempts":                 {pod: `"status":{"reason":"preempting"}`, want: true},
		"starts":                   {pod: bound + `{"reason":"unhealthy"}`, age: 290, want: true},
		"starts beyond a deadline": {pod: bound + `{"reason":"unhealthy"}`, age: 300},
		"has been ready":           {pod: bound + `{"reason":"unhealthy","ready_at":"2026-01-01T00:00:00Z"}`},
		"keeps crashing":           {pod: bound + `{"reason":"crash_loop","fatal":{}}`},
		"lacks its image":          {pod: bound + `{"reason":"image_unavailable"}`},
		"is on a dead node":        {pod: deleted + `"status":{"reason":"node_unreachable"}`},
		"has no room":              {pod: pending + `"awaits_capacity":true}`},
		"waits for a pool":         {pod: pending + `"awaits_pool":true}`, want: true},
		"waits for a move":         {pod: pending + `"volume_problem":"volume_moving"}`, want: true},
		"has lost its data":        {pod: pending + `"volume_problem":"data_missing"}`, rebooting: "w1"},
		"waits for a drained node": {pod: pending + `"data_node":"w1"}`, rebooting: "w2"},
		"waits for a reboot":       {pod: pending + `"data_node":"w1"}`, rebooting: "w1", want: true},
		"waits for a long reboot":  {pod: pending + `"data_node":"w1"}`, rebooting: "w1", age: 300},
		"fits after a reboot":      {pod: pending + `"awaits_capacity":true}`, rebooting: "w1", want: true},
	} {
		t.Run(name, func(t *testing.T) {
			app := newHealthyApp()
			app.Status.Replicas = c.counted

			var pods []*api.Pod

			if c.pod != "" {
				pod := &api.Pod{Meta: api.Meta{CreatedAt: plantest.Ago(c.age)}}
				if err := json.Unmarshal([]byte("{"+c.pod+"}"), pod); err != nil {
					t.Fatal(err)
				}

				pods = append(pods, pod)
			}

			var rebooting []*api.Node
			if c.rebooting != "" {
				rebooting = append(rebooting, &api.Node{Meta: api.Meta{Name: c.rebooting}})
			}

			if left := findPodOnItsWay(app, pods, rebooting, plantest.Now); (left > 0) != c.want {
				t.Errorf("got a wait of %s, want one: %t", left, c.want)
			}
		})
	}
}

func TestHoldInRollouts(t *testing.T) {
	svc := &api.Service{Effective: api.ServiceSpec{Ports: map[string]api.ServicePort{"http": {Port: 80}}}}

	for name, c := range map[string]struct {
		phase     api.RolloutPhase
		heldSince time.Time
		replicas  int
		want      bool
	}{
		"release":        {phase: api.RolloutInProgress, replicas: 1, want: true},
		"no replicas":    {phase: api.RolloutInProgress},
		"waiting canary": {phase: api.RolloutInProgress, heldSince: plantest.Now, replicas: 1},
		"paused":         {phase: api.RolloutPaused, replicas: 1},
	} {
		t.Run(name, func(t *testing.T) {
			app := newHealthyApp()
			app.Effective.Replicas = &c.replicas
			app.Status.History = []api.Rollout{app.Status.Rollout}
			app.Status.Rollout = api.Rollout{Generation: 2, Revision: "new", Phase: c.phase, HeldSince: c.heldSince}

			// Edges would also hold requests for the revision.
			got := withHold(api.EndpointsSpec{Rollout: api.EndpointsRollout{Revision: "new"}}, svc, app, false, false)
			if (got.HoldPorts["http"] == 80) != c.want || (got.Rollout.Revision != "") != c.want {
				t.Errorf("got %+v, want a hold: %t", got, c.want)
			}
		})
	}
}
