package controller

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

const oneGPU = `"devices":{"nvidia.com/gpu":1}`

// reportDevices makes w1 report devices, and returns what the server has stored.
func (tc *testCluster) reportDevices(devices api.Devices) api.Devices {
	own := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: "w1"}))

	node := &api.Node{Meta: api.Meta{Name: "w1"}}
	node.Status.Allocatable = api.Resources{CPU: "2", Memory: "2Gi", Pods: 20}
	node.Status.Devices = devices

	node, err := client.Of(own, api.Nodes).PutStatus(tc.ctx, node)
	if err != nil {
		tc.t.Fatal(err)
	}

	return node.Status.Devices
}

// forecastRelease returns what the plan for a new spec of an app says about its rollout.
func (tc *testCluster) forecastRelease(name, spec string) string {
	switch placement := tc.planApp(name, spec).Placement; {
	case placement.Stalled != "" || placement.Fits < placement.Wanted:
		return "fails"
	case placement.StopsFirst:
		return "stops first"
	}

	return ""
}

// TestReleaseWithDevices compares plan and release while the quota is full. A neighbour has one more GPU. Unless
// one is spare, a third app has waited longer for one.
func TestReleaseWithDevices(t *testing.T) {
	t.Parallel()

	const low = `,"placement":{"priority":1}`

	for name, c := range map[string]struct {
		replicas, spare  int
		image, more      string
		second           string // replaces oneGPU
		plan             string
		isLow, rollsBack bool
		fewestReady      int
	}{
		"spare":           {replicas: 1, spare: 1, fewestReady: 1},
		"borrowed memory": {replicas: 1, spare: 1, more: `,"memory":"1200Mi"`, fewestReady: 1},
		"only pod":        {replicas: 1, plan: "stops first"},
		"no preemption":   {replicas: 1, isLow: true, plan: "stops first"},
		"three pods":      {replicas: 3, more: `,"replicas":3`, plan: "stops first", fewestReady: 2},
		"autoscaled":      {replicas: 1, more: `,"scale":{"min":1,"max":1,"cpu_percent":50}`, plan: "stops first"},
		"crash":           {replicas: 1, image: "bad", plan: "stops first", rollsBack: true},
		"pods fail":       {replicas: 1, image: "dies", plan: "stops first", rollsBack: true},
		"recreate":        {replicas: 2, more: `,"replicas":2,"update":{"strategy":"recreate"}`},
		"stateful":        {replicas: 1, more: `,"stateful":{}`},
		"per node":        {replicas: 1, more: `,"per_node":true`},

		"canary":  {replicas: 1, more: `,"update":{"canary":1}`, plan: "fails", rollsBack: true, fewestReady: 1},
		"kept":    {replicas: 1, more: `,"update":{"min_available":1}`, plan: "fails", rollsBack: true, fewestReady: 1},
		"in vain": {replicas: 1, second: oneGPU + `,"memory":"2Gi"`, plan: "fails", rollsBack: true, fewestReady: 1},
	} {
		t.Run(name, func(t *testing.T) {
			if name != "crash" {
				testkit.SkipIfRacing(t, "another case runs the same goroutines")
			}

			runCluster(t, 1, nil, func(tc *testCluster) {
				defer tc.startAudit(nil)()

				other := `{"image":"good:1",` + oneGPU
				if c.isLow {
					other += low
				}

				tc.reportDevices(api.Devices{api.NvidiaGPU: c.replicas + c.spare + 1})
				tc.setQuota(api.Quota{Devices: new(c.replicas + 2 - c.spare)})
				tc.completeApp("llm", `{"image":"good:1",`+oneGPU+c.more+`}`)
				tc.completeApp("neighbour", other+`}`)

				if c.spare == 0 {
					tc.requireFailure(tc.rollOut("third", other+`}`, time.Minute),
						api.RolloutFailed, api.ReasonUnschedulable)
				}

				spec := fmt.Sprintf(`{"image":"%s:2",%s%s}`, cmp.Or(c.image, "good"), cmp.Or(c.second, oneGPU), c.more)
				if got := tc.forecastRelease("llm", spec); got != c.plan {
					t.Errorf("plan = %q, want %q", got, c.plan)
				}

				generation := tc.applyApp("llm", spec)
				fewest := c.replicas

				tc.waitForStored("the rollouts have ended", 5*time.Minute, func() bool {
					st := tc.getApp("llm").Status
					fewest = min(fewest, st.Ready)

					return st.Rollout.Generation >= generation && st.Rollout.Phase == api.RolloutComplete
				})

				if got := tc.getApp("llm").Status.Rollout.IsRollback(); got != c.rollsBack || fewest != c.fewestReady {
					t.Errorf("rolled back: %t, with at least %d ready pods; want %t and %d",
						got, fewest, c.rollsBack, c.fewestReady)
				}

				if c.spare == 0 {
					tc.applyApp("llm", `{"image":"good:1","replicas":0,`+oneGPU+`}`)
					tc.waitForStored("the third app gets a GPU", time.Minute, func() bool {
						return tc.getApp("third").Status.Ready == 1
					})
				}
			})
		})
	}
}

func TestPlanNamesTheOutageOfTwoPodsThatBecomeOne(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		tc.reportDevices(api.Devices{api.NvidiaGPU: 2})
		tc.completeApp("llm", `{"image":"good:1","replicas":2,`+oneGPU+`}`)

		if got := tc.forecastRelease("llm", `{"image":"good:1","devices":{"nvidia.com/gpu":2}}`); got != "stops first" {
			t.Errorf("plan = %q, want stops first", got)
		}
	})
}

func TestAPICountsDevices(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		hostile := api.Devices{"a.test/gpu": 3, "\x1b[2J": 1, "a.test/negative": -1}
		for i := range 100 {
			hostile[fmt.Sprint("z.test/a", i)] = 1
		}

		if got := tc.reportDevices(hostile).Kinds(); len(got) != api.MaxDeviceKinds || got[1] != "z.test/a0" {
			t.Errorf("kinds = %q, want the first %d valid ones", got, api.MaxDeviceKinds)
		}

		// The scheduler places no pod with an affinity for an app that does not exist, and the API ignores that.
		var binds []api.BatchWrite

		for _, name := range []string{"a", "b"} {
			pod := &api.Pod{Meta: api.Meta{Namespace: tc.ns, Name: name}}
			pod.Spec.Image = "good:1"
			pod.Spec.Devices = api.Devices{"a.test/gpu": 2}
			pod.Spec.Placement = &api.Placement{Affinity: map[string]string{"absent": api.DomainNode}}

			if _, err := client.Of(tc.client, api.Pods).Create(tc.ctx, pod); err != nil {
				t.Fatal(err)
			}

			binds = append(binds, api.BatchWrite{Bind: &api.Binding{Namespace: tc.ns, Pod: name, Node: "w1"}})
		}

		system := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"}))
		bind := func(writes []api.BatchWrite, want string) {
			if _, err := system.Batch(tc.ctx, writes); !strings.Contains(fmt.Sprint(err), want) {
				t.Errorf("error of %d binds = %v, want %s", len(writes), err, want)
			}
		}

		bind(binds, "needs 2 a.test/gpu and 1 are free")
		bind(binds[:1], "<nil>")
		bind(binds[1:], "needs 2 a.test/gpu and 1 are free")
	})
}

// checkDevices checks that no two running containers of a machine have the same device file.
func (audit *auditor) checkDevices(node *simulatedNode, runs []runtime.Status) {
	users := map[string]string{}

	for _, run := range runs {
		if run.State != runtime.Running {
			continue
		}

		container, _ := node.Runtime.Container(run.ID)
		for _, edits := range container.Devices {
			file := edits.DeviceNodes[0].Path
			if other := users[file]; other != "" {
				audit.fail("%s and %s both have %s of %s", other, run.ID, file, node.name)
			}

			users[file] = run.ID
		}
	}
}

// TestSimulationOfDevices lets apps compete for the GPUs of real agents, which are killed, cut off and rebooted, while
// GPUs vanish and get other names. The audit checks that none is assigned twice, and the end that none was leaked.
func TestSimulationOfDevices(t *testing.T) {
	skipIfRacing(t)
	t.Parallel()

	runSeeds(t, 4, func(t *testing.T, seed uint64) {
		rng := rand.New(rand.NewPCG(seed, 31))

		runCluster(t, 0, nil, func(tc *testCluster) {
			all := []int{0, 1, 2}
			nodes := []*simulatedNode{tc.startNode("w1", 1), tc.startNode("w2", 2)}
			gpus := []*hollow.GPUs{{}, {}}
			repair := func(i int) {
				gpus[i].Set(all, rng.Perm(len(all)))
				nodes[i].repair()
			}

			for i, node := range nodes {
				node.kill()
				node.Devices = gpus[i]
				repair(i)

				defer node.kill()
			}

			defer tc.startAudit(nodes)()

			const spec = `{"image":"%s:%d","replicas":%d,"cpu":"10m","devices":{"nvidia.com/gpu":%d}}`

			apps := []string{"a", "b", "c"}

			for step := range 60 {
				switch i := rng.IntN(len(nodes)); rng.IntN(12) {
				case 0, 1:
					nodes[i].kill()
					nodes[i].start()
				case 2:
					nodes[i].kill()
					nodes[i].Reboot()
					nodes[i].start()
				case 3:
					nodes[i].cut.Store(true)
					nodes[i].updateSignals()
				case 4:
					gpus[i].Set(rng.Perm(len(all))[1:], rng.Perm(len(all))[rng.IntN(4):])
				case 5, 6, 7:
					repair(i)
				default:
					image := choose(rng, "llm", "llm", "ignores-term", "exit-1-after-2s")
					tc.applyApp(choose(rng, apps...), fmt.Sprintf(spec, image, step, 1+rng.IntN(2), 1+rng.IntN(2)))
				}

				time.Sleep(time.Duration(rng.IntN(12_000)) * time.Millisecond)
			}

			repair(0)
			repair(1)

			for _, name := range apps {
				tc.applyApp(name, fmt.Sprintf(spec, "llm", 0, 0, 1))
			}

			time.Sleep(time.Minute)
			tc.applyApp("last", fmt.Sprintf(spec, "llm", 0, 6, 1))
			tc.waitForStored("all six GPUs are in use", 10*time.Minute, func() bool {
				lacksGPU := func(p *api.Pod) bool { return !p.Status.Ready || len(p.Status.Devices) != 1 }
				return len(slices.DeleteFunc(tc.listPods(), lacksGPU)) == 6
			})
		})
	})
}
