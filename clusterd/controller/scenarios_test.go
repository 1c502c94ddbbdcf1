package controller

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// scenario exercises the controllers of one kind of object from its creation to its deletion.
type scenario struct {
	wrap  func(*testCluster, http.Handler) http.Handler // changes the API that the controllers see; may be nil
	steps func(*testCluster)
}

// scenarios has a scenario for each controller.
var scenarios = map[string]scenario{
	"app":                {steps: runAppScenario},
	"app, stateful":      {steps: runStatefulScenario},
	"app, per_node":      {steps: runPerNodeScenario},
	"app, scale":         {steps: runScaleScenario, wrap: reportUsage(getUsageByImage)},
	"job":                {steps: runJobScenario},
	"job, schedule":      {steps: runCronScenario},
	"service, headless":  {steps: runServiceScenario},
	"namespace":          {steps: runNamespaceScenario},
	"volume":             {steps: runVolumeScenario},
	"content":            {steps: runContentScenario},
	"node":               {steps: runNodeScenario},
	"drain":              {steps: runDrainScenario},
	"scheduler, preempt": {steps: runPreemptScenario},
}

// completeApp applies an app and waits until its rollout is complete.
func (tc *testCluster) completeApp(name, spec string) *api.Rollout {
	tc.t.Helper()

	ro := tc.rollOut(name, spec, 10*time.Minute)
	tc.requirePhase(ro, api.RolloutComplete)

	return ro
}

// deleteAndWait deletes an object and waits until it does not exist any more.
func deleteAndWait[O api.Any](tc *testCluster, k *api.Kind[O], namespace, name string) {
	tc.t.Helper()

	objects := client.Of(tc.client, k)
	if err := objects.Delete(tc.ctx, namespace, name, ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored(name+" is gone", 5*time.Minute, func() bool {
		_, err := objects.Get(tc.ctx, namespace, name)
		return api.Is(err, api.NotFound)
	})
}

func runStatefulScenario(tc *testCluster) {
	stopAudit := tc.startAudit(nil)
	spec := func(image string, replicas int, size string) string {
		return fmt.Sprintf(`{"image":%q,"replicas":%d,"stateful":{},"mounts":{"/data":{"volume":"data","size":%q}}}`,
			image, replicas, size)
	}
	tc.completeApp("db", spec("good:1", 2, "1Gi"))
	tc.completeApp("db", spec("good:2", 3, "2Gi"))

	g := tc.applyApp("db", spec("absent:1", 3, "2Gi"))
	tc.requirePhase(tc.waitForRollout("db", g, 10*time.Minute), api.RolloutRolledBack)

	tc.requirePhase(tc.waitForRollout("db", g+1, 10*time.Minute), api.RolloutComplete)

	tc.completeApp("db", spec("good:2", 1, "2Gi"))
	tc.waitForStored("one pod", 5*time.Minute, func() bool { return len(tc.listPods()) == 1 && tc.countReady("") == 1 })

	before := tc.listPods()[0].Spec.Epoch
	deleteAndWait(tc, api.Apps, tc.ns, "db")
	tc.completeApp("db", spec("good:3", 1, "2Gi"))

	if p := tc.listPods()[0]; p.Spec.Epoch <= before {
		tc.t.Errorf("epoch of the new app = %d, want more than %d", p.Spec.Epoch, before)
	}

	tc.waitForStored("the volumes exist with their last size, and are bound", time.Minute, func() bool {
		all, _, err := client.Of(tc.client, api.Volumes).List(tc.ctx, tc.ns, nil)
		if err != nil {
			tc.t.Fatal(err)
		}

		isPending := func(v *api.Volume) bool { return v.Status.Phase != api.VolumeBound || v.Spec.Size != "2Gi" }

		return len(all) == 3 && !slices.ContainsFunc(all, isPending)
	})
	stopAudit()
}

func runPerNodeScenario(tc *testCluster) {
	stopAudit := tc.startAudit(nil)
	spec := func(image string) string { return fmt.Sprintf(`{"image":%q,"per_node":true}`, image) }
	tc.completeApp("log", spec("good:1"))
	tc.completeApp("log", spec("good:2"))

	tc.changeNode("w2", func(n *api.Node) { n.Spec.Taints = map[string]string{"dedicated": "shop:no_execute"} })
	tc.waitForStored("the tainted node has no pod", 5*time.Minute, func() bool {
		on := tc.countPerNode("")
		return len(on) == 2 && on["w2"] == 0
	})

	tc.changeNode("w2", func(*api.Node) {})
	tc.waitForStored("each node has one pod", 5*time.Minute, func() bool {
		return len(tc.countPerNode("good:2")) == 3 && len(tc.listPods()) == 3
	})

	deleteAndWait(tc, api.Apps, tc.ns, "log")
	stopAudit()
}

// reportUsage answers the requests of the controllers for usage. cpuOf returns the thousandths of a core that a
// ready pod uses.
func reportUsage(cpuOf func(*api.Pod) int64) func(*testCluster, http.Handler) http.Handler {
	return func(tc *testCluster, next http.Handler) http.Handler {
		return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.URL.Path != "/v1/usage" {
				next.ServeHTTP(w, r)
				return
			}

			var answer api.UsageAnswer
			for _, p := range tc.listPods() {
				if p.Status.Ready {
					answer.Items = append(answer.Items, api.PodUsage{UID: p.Meta.UID, CPU: cpuOf(p)})
				}
			}

			w.Header().Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(answer) // the controller may have gone
		})
	}
}

// getUsageByImage returns that pods use 50m, and those of image good:2 100m.
func getUsageByImage(p *api.Pod) int64 {
	if p.Spec.Image == "good:2" {
		return 100
	}

	return 50
}

// runScaleScenario scales an app up. With leaders that are killed often, no window for scaling down
// ever passes.
func runScaleScenario(tc *testCluster) {
	stopAudit := tc.startAudit(nil)
	spec := func(image string) string {
		return fmt.Sprintf(`{"image":%q,"cpu":"100m","scale":{"min":2,"max":4,"cpu_percent":50}}`, image)
	}
	g := tc.rollOut("web", spec("good:1"), 10*time.Minute).Generation
	tc.waitForStored("two pods are ready", 5*time.Minute, func() bool {
		return tc.countReady("") == 2 && tc.getApp("web").Status.Desired == 2
	})

	tc.completeApp("web", spec("good:2"))
	tc.waitForStored("four pods are ready", 5*time.Minute, func() bool {
		return tc.countReady("") == 4 && tc.getApp("web").Status.Desired == 4
	})

	if a := tc.getApp("web"); a.Spec.Replicas != nil || a.Meta.Generation != g+1 {
		tc.t.Errorf("the autoscaler changed the spec: generation %d, %+v", a.Meta.Generation, a.Spec)
	}

	stopAudit()
}

func runCronScenario(tc *testCluster) {
	stopAudit := tc.startAudit(nil)
	tc.applyJob("tick", `{"image":"good:1","schedule":"* * * * *","keep":50,"catch_up":"5m"}`)
	time.Sleep(10*time.Minute + 30*time.Second)

	runs := map[time.Time]bool{}
	for _, r := range tc.getJob("tick").Status.Runs {
		if runs[r.ScheduledFor] || r.Phase == api.RunFailed || r.Phase == api.RunCancelled {
			tc.t.Errorf("run = %+v, want the only one of its tick, neither failed nor cancelled", r)
		}

		runs[r.ScheduledFor] = true
	}

	if len(runs) < 8 { // skipped ticks share one entry
		tc.t.Errorf("%d runs within ten minutes, want at least 8", len(runs))
	}

	deleteAndWait(tc, api.Jobs, tc.ns, "tick")
	tc.waitForStored("no pods", time.Minute, func() bool { return len(tc.listPods()) == 0 })
	stopAudit()
}

func runServiceScenario(tc *testCluster) {
	spec := func(image string, n int) string {
		return fmt.Sprintf(`{"image":%q,"replicas":%d,"ports":{"http":"80"}}`, image, n)
	}
	tc.completeApp("web", spec("good:1", 2))

	svc := &api.Service{
		Meta: api.Meta{Name: "shop", Namespace: tc.ns},
		Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 8080}}},
	}
	if _, err := client.Of(tc.client, api.Services).Create(tc.ctx, svc); err != nil {
		tc.t.Fatal(err)
	}

	slicesOf := client.Of(tc.client, api.EndpointSlices)
	// named reports whether the slices have exactly the pods of the namespace.
	named := func(by string, name string) bool {
		all, _, err := slicesOf.List(tc.ctx, tc.ns, client.By(by, name))
		if err != nil {
			tc.t.Fatal(err)
		}

		in := map[string]bool{}
		for _, s := range all {
			for _, e := range s.Spec.Addresses {
				if in[e.UID] || e.Draining {
					return false
				}

				in[e.UID] = true
			}
		}

		pods := tc.listPods()

		return len(in) == len(pods) && !slices.ContainsFunc(pods, func(p *api.Pod) bool { return !in[p.Meta.UID] })
	}

	tc.waitForStored("the service has two endpoints", time.Minute, func() bool { return named("service", "shop") })

	tc.completeApp("web", spec("good:2", 4))
	tc.waitForStored("the service has four endpoints", 5*time.Minute, func() bool {
		return len(tc.listPods()) == 4 && named("service", "shop")
	})

	deleteAndWait(tc, api.Services, tc.ns, "shop")
	tc.waitForStored("the name of the app resolves to its pods", 5*time.Minute, func() bool {
		left, _, err := slicesOf.List(tc.ctx, tc.ns, client.By("service", "shop"))
		return err == nil && len(left) == 0 && named("app", "web")
	})

	deleteAndWait(tc, api.Apps, tc.ns, "web")
	tc.waitForStored("no slices", 5*time.Minute, func() bool {
		left, _, err := slicesOf.List(tc.ctx, tc.ns, nil)
		return err == nil && len(left) == 0
	})
}

func runNamespaceScenario(tc *testCluster) {
	tc.ns = "team"

	_, err := client.Of(tc.client, api.Namespaces).Create(tc.ctx, &api.Namespace{Meta: api.Meta{Name: tc.ns}})
	if err != nil {
		tc.t.Fatal(err)
	}

	tc.setNamespace(api.NamespaceSpec{Quota: &api.Quota{CPU: "1"}, ForceDestroy: new(true)})
	tc.putConfig("info")
	tc.completeApp("web",
		`{"image":"good:1","replicas":2,"cpu":"100m","ports":{"http":"80"},"configs":{"LEVEL":"web/level"}}`)
	tc.applyJob("mend", `{"image":"slow:1","cpu":"100m"}`)

	svc := &api.Service{
		Meta: api.Meta{Name: "web", Namespace: tc.ns},
		Spec: api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"http": {Port: 80}}},
	}
	if _, err := client.Of(tc.client, api.Services).Create(tc.ctx, svc); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("the status reports the usage", 5*time.Minute, func() bool {
		ns, err := client.Of(tc.client, api.Namespaces).Get(tc.ctx, "", tc.ns)
		return err == nil && ns.Status.Used.CPU.Milli() == 300 && ns.Status.Used.Replicas == 3
	})
	deleteAndWait(tc, api.Namespaces, "", tc.ns)

	if left := tc.listPods(); len(left) > 0 {
		tc.t.Errorf("%d pods exist after their namespace was deleted", len(left))
	}
}

func runVolumeScenario(tc *testCluster) {
	volumes := client.Of(tc.client, api.Volumes)
	volume := func() *api.Volume {
		v, err := volumes.Get(tc.ctx, tc.ns, "files")
		if err != nil {
			tc.t.Fatal(err)
		}

		return v
	}

	_, err := volumes.Create(tc.ctx, &api.Volume{
		Meta: api.Meta{Name: "files", Namespace: tc.ns},
		Spec: api.VolumeSpec{Size: "1Gi", DeletionProtection: new(false)},
	})
	if err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("the volume is pending", time.Minute, func() bool {
		return volume().Status.Phase == api.VolumePending
	})

	tc.completeApp("web", `{"image":"good:1","mounts":{"/files":{"volume":"files"}},"update":{"strategy":"recreate"}}`)
	tc.waitForStored("the volume is bound and used", time.Minute, func() bool {
		st := volume().Status
		return st.Phase == api.VolumeBound && len(st.UsedBy) == 1 && st.Node == tc.listPods()[0].Spec.Node
	})

	deleteAndWait(tc, api.Apps, tc.ns, "web")
	tc.waitForStored("no pod uses the volume", time.Minute, func() bool { return len(volume().Status.UsedBy) == 0 })

	home := volume().Status.Node
	tc.machine[home].turnOff()
	tc.signals.set(home, health.GossipDead, agentDisconnected)
	tc.waitForStored("the volume is lost with its dead node", 10*time.Minute, func() bool {
		return volume().Status.Phase == api.VolumeLost
	})

	tc.machine[home].turnOn()
	tc.signals.set(home, health.GossipAlive, agentConnected)
	tc.waitForStored("the volume is bound when its node is back", 10*time.Minute, func() bool {
		return volume().Status.Phase == api.VolumeBound
	})

	if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", home, ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("the volume is lost with its deleted node", 5*time.Minute, func() bool {
		return volume().Status.Phase == api.VolumeLost
	})
	deleteAndWait(tc, api.Volumes, tc.ns, "files")
}

// runContentScenario changes a config. Its current version must always exist, unused versions are
// removed, and a version with which the app fails is reverted.
func runContentScenario(tc *testCluster) {
	tc.putConfig("one")
	tc.completeApp("api", usesConfig)

	hashes := func() (out []string) {
		all, _, err := client.Of(tc.client, api.Contents).List(tc.ctx, tc.ns, nil)
		if err != nil {
			tc.t.Fatal(err)
		}

		for _, c := range all {
			if c.Spec.Of == "config/web" {
				out = append(out, c.Spec.Hash)
			}
		}

		return out
	}
	hash := ""
	for _, level := range []string{"two", "three"} {
		hash = tc.putConfig(level)
		tc.waitForStored("the version is rolled out", 10*time.Minute, func() bool {
			if !slices.Contains(hashes(), hash) {
				tc.t.Fatalf("the current version %s does not exist", level)
			}

			ro := tc.getApp("api").Status.Rollout

			return ro.Phase == api.RolloutComplete && ro.Contents["config/web"] == hash
		})
	}

	tc.badVersions.Store(api.ConfigSpec{Data: map[string]string{"level": "loud"}}.Hash("config/web"), true)
	tc.putConfig("loud")
	tc.waitForStored("the version is reverted", 10*time.Minute, func() bool {
		c, err := client.Of(tc.client, api.Configs).Get(tc.ctx, tc.ns, "web")
		ro := tc.getApp("api").Status.Rollout

		return err == nil && c.Spec.Data["level"] == "three" && ro.Phase == api.RolloutComplete &&
			ro.Contents["config/web"] == hash
	})

	deleteAndWait(tc, api.Apps, tc.ns, "api")
	tc.waitForStored("only the current version is left", 10*time.Minute, func() bool {
		left := hashes()
		return len(left) == 1 && left[0] == hash
	})

	if err := client.Of(tc.client, api.Configs).Delete(tc.ctx, tc.ns, "web", ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("no version is left", 10*time.Minute, func() bool { return len(hashes()) == 0 })
}

func runNodeScenario(tc *testCluster) {
	stopAudit := tc.startAudit(nil)
	tc.completeApp("web", `{"image":"good:1","replicas":3}`)
	elsewhere := func(not string) func() bool {
		return func() bool {
			on := tc.countPerNode("")
			return tc.countReady("") == 3 && on[not] == 0
		}
	}

	tc.cutPower("w2")
	tc.waitForStored("dead", 10*time.Minute, func() bool { return tc.getVerdict("w2") == api.VerdictDead })
	tc.waitForStored("replaced", 10*time.Minute, elsewhere("w2"))

	tc.machine["w2"].turnOn()
	tc.signals.set("w2", health.GossipAlive, agentConnected)
	tc.waitForStored("ready again", 10*time.Minute, func() bool { return tc.getVerdict("w2") == api.VerdictReady })

	tc.machine["w1"].turnOff()
	tc.signals.set("w1", health.GossipAlive, agentDisconnected)
	tc.waitForStored("without its agent", 10*time.Minute, func() bool {
		return tc.getVerdict("w1") == api.VerdictAgentDown
	})
	tc.waitForStored("replaced", 10*time.Minute, elsewhere("w1"))

	if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", "w1", ""); err != nil {
		tc.t.Fatal(err)
	}

	if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", "w3", ""); err != nil {
		tc.t.Fatal(err)
	}

	tc.waitForStored("all pods run on the remaining node", 10*time.Minute, func() bool {
		return tc.countPerNode("")["w2"] == 3 && len(tc.listPods()) == 3
	})
	stopAudit()
}

// runDrainScenario drains a node and uses it again. min_available must hold all the time.
func runDrainScenario(tc *testCluster) {
	stopAudit := tc.startAudit(nil)
	tc.completeApp("web", `{"image":"good:1","replicas":3}`)
	tc.completeApp("one", `{"image":"good:1"}`)
	stop := watchLimits(tc, "web", 3, 3, 2)
	stopOne := watchLimits(tc, "one", 1, 1, 1)
	drain := func() *api.DrainStatus {
		n, err := client.Of(tc.client, api.Nodes).Get(tc.ctx, "", "w1")
		if err != nil {
			tc.t.Fatal(err)
		}

		return n.Status.Drain
	}

	tc.changeNode("w1", func(n *api.Node) { n.Spec.Drain = &api.Drain{Deadline: "30m"} })
	tc.waitForStored("drained", 10*time.Minute, func() bool {
		d := drain()
		return d != nil && d.Phase == api.DrainDone && tc.countPerNode("")["w1"] == 0
	})

	tc.changeNode("w1", func(*api.Node) {})
	tc.waitForStored("the status has no drain", 5*time.Minute, func() bool { return drain() == nil })

	stop()
	stopOne()
	tc.completeApp("web", `{"image":"good:2","replicas":6}`)

	if tc.countPerNode("")["w1"] == 0 {
		tc.t.Error("the node gets no pods after the drain was cancelled")
	}

	stopAudit()
}

// runPreemptScenario starts pods of a high priority in a full cluster. The preempted pods must come
// back when there is room.
func runPreemptScenario(tc *testCluster) {
	tc.setNamespace(api.NamespaceSpec{Allow: &api.Allow{MaxPriority: new(90)}})

	stopAudit := tc.startAudit(nil)
	tc.completeApp("low",
		`{"image":"good:1","replicas":6,"cpu":"900m","placement":{"priority":10},"update":{"min_available":0}}`)
	tc.completeApp("high", `{"image":"good:1","replicas":2,"cpu":"900m","placement":{"priority":90}}`)

	ready := func(app string) (n int) {
		for _, p := range tc.listPods() {
			if p.Spec.App == app && p.Status.Ready && !p.Meta.IsDeleting() {
				n++
			}
		}

		return n
	}

	tc.waitForStored("two pods of high priority and four others are ready", 10*time.Minute, func() bool {
		return ready("high") == 2 && ready("low") == 4
	})

	deleteAndWait(tc, api.Apps, tc.ns, "high")
	tc.waitForStored("all pods of low priority are ready again", 10*time.Minute, func() bool {
		return ready("low") == 6
	})
	stopAudit()
}
