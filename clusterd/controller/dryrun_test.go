package controller

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// testPlanner gives the API server the forecast of the leader's cache.
type testPlanner struct {
	apiserver.Planner // no test here rebalances

	tc        *testCluster
	forecasts sync.Map // by cache
}

func (p *testPlanner) Place(
	ctx context.Context, o api.Any, policy api.PodPolicy, volumes []*api.Volume,
) (*api.PlanPlacement, error) {
	var cache *reconcile.Cache
	if cache = p.tc.cache.Load(); cache == nil {
		return nil, nil
	}

	forecast, isKnown := p.forecasts.Load(cache)
	if !isKnown {
		forecast = scheduler.NewForecast(cache)
		p.forecasts.Store(cache, forecast)
	}

	return forecast.(*scheduler.Forecast).Place(ctx, o, policy, volumes)
}

func (tc *testCluster) planApp(name, spec string) api.WritePlan {
	app := &api.App{Meta: api.Meta{Namespace: tc.ns, Name: name}}
	if err := json.Unmarshal([]byte(spec), &app.Spec); err != nil {
		tc.t.Fatal(err)
	}

	plan, err := client.Edit(tc.client, api.Apps).Plan(tc.ctx, app, nil)
	if err != nil || plan.Placement == nil {
		tc.t.Fatalf("got the plan %+v and the error %v, want a placement", plan, err)
	}

	return plan
}

// Each node has 2Gi, and an old pod with 1200Mi.
func TestPlanNamesStalledRollouts(t *testing.T) {
	t.Parallel()

	const (
		stopFirst = "set update = { surge = 0 }"
		onePer    = `,"memory":"1400Mi","placement":{"one_per":"node"}`
	)

	for name, c := range map[string]struct {
		nodes      int
		spec, want string
	}{
		"adds replicas":     {1, `"replicas":4,"memory":"500Mi"`, ""},
		"adds few replicas": {1, `"replicas":2,"memory":"500Mi"`, ""},
		"borrows":           {1, `"memory":"1400Mi"`, ""},
		"canary borrows":    {2, `"replicas":2,"memory":"1400Mi","update":{"canary":1}`, ""},
		"last pod":          {1, `"replicas":1` + onePer, stopFirst},
		"no surge":          {1, `"update":{"surge":0}` + onePer, ""},
		"may be down":       {1, `"update":{"min_available":0}` + onePer, ""},
		"one pod to spare":  {2, `"replicas":2` + onePer, ""},
		"canary":            {2, `"replicas":2,"update":{"canary":1}` + onePer, stopFirst},
	} {
		t.Run(name, func(t *testing.T) {
			runCluster(t, c.nodes, nil, func(tc *testCluster) {
				tc.completeApp("web", fmt.Sprintf(`{"image":"good:1","replicas":%d,"memory":"1200Mi"}`, c.nodes))

				spec := `{"image":"good:2",` + c.spec + `}`
				got := tc.planApp("web", spec).Placement

				tc.applyApp("web", spec)
				time.Sleep(3 * time.Minute)

				if hasFailed := tc.getApp("web").Status.HasRolledBack(); hasFailed != (got.Stalled != "") ||
					!strings.Contains(got.Stalled, c.want) {
					t.Errorf(
						"got the plan %+v and a rollback: %t; want that they agree, and %q",
						got,
						hasFailed,
						c.want,
					)
				}
			})
		})
	}
}

func TestPlanNamesTheVictimOfAPreemption(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.completeApp("low", `{"image":"good:1","replicas":2,"cpu":"1","placement":{"priority":1}}`)

		// The same apply creates its config and its volume.
		const high = `{"image":"good:1","cpu":"1","configs":{"A":"new/a"},"mounts":{"/d":{"volume":"new"}}}`

		if got := tc.planApp("high", high).Placement; got.Fits != 1 || got.Preempts != 1 {
			t.Errorf("got the placement %+v, want that the pod fits, and preempts one", got)
		}

		s := &effectSim{diskSim: &diskSim{testCluster: tc}}

		got := s.computeEffects(randomChange{ref: api.Apps.Ref(tc.ns, "high"), spec: high}).Items
		if len(got) != 1 || !strings.Contains(got[0].String(), "low would be left with 1 of 2 pods") {
			t.Errorf("got the effects %v, want that low loses a pod", got)
		}
	})
}

// TestDryRunNamesWhoLosesPods makes random changes to full clusters with priorities, volumes and devices. Exactly the
// apps that then have fewer pods must have been named, and the plan of an app must tell whether its rollout fails.
// Agents, controllers and moves are real.
func TestDryRunNamesWhoLosesPods(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	drains, races := 0, 0

	runSeeds(t, 2, func(t *testing.T, seed uint64) {
		synctest.Test(t, func(t *testing.T) {
			s := &effectSim{diskSim: startEmptyDiskSim(t, seed, 1)}
			defer s.stop()

			s.setAllow(api.Allow{MaxPriority: new(100), Tolerate: []string{"pool"}})
			s.gpus = map[string]int{"w2": 2, "w3": 1}
			s.addDiskNode(2)
			s.addDiskNode(3)
			time.Sleep(time.Second)

			kinds := map[string]string{}

			for i := range 6 {
				s.apply(s.chooseApp(kinds, i))
				time.Sleep(30 * time.Second)
			}

			for range 5 {
				s.removeIncompleteApps()

				if s.rng.IntN(3) > 0 {
					if !s.checkLosers(s.chooseApp(kinds, s.rng.IntN(9))) {
						races++
					}

					continue
				}

				node := api.Nodes.Ref("", s.nodes[s.rng.IntN(len(s.nodes))].name)
				drain := randomChange{ref: node, spec: shortDrain}

				drains++

				if !s.checkLosers(drain) {
					races++
				}

				s.apply(randomChange{ref: node, spec: `{}`})
				time.Sleep(30 * time.Second)
			}
		})
	})

	if races > 2+drains/10 {
		t.Errorf("got other losers after %d changes, want at most a tenth of the %d drains", races, drains)
	}
}

// chooseApp returns a new spec for an app. Each has a priority of its own: among equals, timing decides who loses.
// kinds has the attributes that an app keeps.
func (s *effectSim) chooseApp(kinds map[string]string, number int) randomChange {
	name := fmt.Sprint("app", number)
	if _, exists := kinds[name]; !exists {
		kinds[name] = s.pick("", "", "", ","+oneGPU, `,"stateful":{}`,
			`,"stateful":{},"mounts":{"/data":{"volume":"`+name+`","size":"1Gi"}}`)
	}

	node, err := client.Of(s.client, api.Nodes).Get(s.ctx, "", "w1")
	s.check(err)

	return randomChange{ref: api.Apps.Ref(s.ns, name), spec: fmt.Sprintf(
		`{"image":"good:%d","replicas":%d,"cpu":"%dm","placement":{"priority":%d}%s}`, 1+s.rng.IntN(2), 1+s.rng.IntN(3),
		node.Status.Allocatable.CPU.Milli()*int64(2+s.rng.IntN(4))/10, 10+number*7%9*10, kinds[name])}
}

func (s *effectSim) listApps() []*api.App {
	apps, _, err := client.Of(s.client, api.Apps).List(s.ctx, s.ns, nil)
	s.check(err)

	return apps
}

// removeIncompleteApps deletes the apps that lack pods, until all others have theirs.
func (s *effectSim) removeIncompleteApps() {
	for _, app := range s.listApps() {
		if st := app.Status; st.Ready < st.Desired || st.Rollout.Phase != api.RolloutComplete {
			s.apply(randomChange{ref: app.Ref()})
			time.Sleep(20 * time.Second)
			s.removeIncompleteApps()

			return
		}
	}
}

// checkLosers makes a change, and reports whether the dry run has named its losers. Only a race may make them differ.
func (s *effectSim) checkLosers(c randomChange) (isEqual bool) {
	named := map[string]bool{}

	for _, e := range s.computeEffects(c).Items {
		if e.Reason == api.EffectPodsLost {
			named[e.Object.Name] = true
		}
	}

	isApp := c.ref.Kind == api.Apps.Name
	if isApp {
		if at := s.planApp(c.ref.Name, c.spec).Placement; at.Fits < at.Wanted || at.Stalled != "" {
			named["its rollout"] = true
		}
	}

	var before []*api.Pod
	for _, app := range s.listApps() {
		before = append(before, s.listPodsOf(app.Meta.Name)...)
	}

	s.apply(c)
	time.Sleep(4 * time.Minute)

	evicted := map[string]bool{}

	for _, pod := range before {
		isGone := !slices.Contains(s.listPodUIDs(pod.Spec.App), pod.Meta.UID)

		isPreempted := isGone && pod.Spec.App != c.ref.Name
		if isPreempted || pod.Spec.Node == c.ref.Name {
			evicted[pod.Spec.App] = true
		}
	}

	losers := map[string]bool{}

	for _, app := range s.listApps() {
		switch st := app.Status; {
		case app.Ref() != c.ref && st.Ready < st.Desired:
			losers[app.Meta.Name] = true
		case app.Ref() == c.ref && (st.Rollout.Phase != api.RolloutComplete || st.Rollout.Generation != app.Meta.Generation):
			losers["its rollout"] = true
		case app.Ref() == c.ref && st.HasRolledBack():
			losers["its rollout"] = true
		}
	}

	s.t.Logf("change %v: named %v, losers %v", c, named, losers)

	// Apps that are drained or preempted together race for the room, and the move of a volume preempts nothing.
	if !maps.Equal(named, losers) && len(evicted) <= 1 {
		s.dump()
		s.t.Fatalf("the dry run named %v, but the losers are %v", named, losers)
	}

	return maps.Equal(named, losers)
}
