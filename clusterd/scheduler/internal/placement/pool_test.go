package placement

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/scenario"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/scheduler/internal/placementtest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newTestPool returns a pool of machines with 4 cores.
func newTestPool(name string, maxNodes int) *api.NodePool {
	p := &api.NodePool{Meta: api.Meta{Name: name}, Spec: api.NodePoolSpec{MaxNodes: maxNodes}}
	p.Status.Template = &placementtest.NewNode("", "4", "4Gi").Status

	return p
}

func newPoolNode(p *api.NodePool, name string) *api.Node { return (&pool{NodePool: p}).newNode(name) }

func isKept(n *api.Node) bool { return n.Status.Kept != "" }

func addDeadNode(c *scenario.Cluster) {
	n := placementtest.NewNode("dead", "4", "4Gi")
	n.Status.Health.Verdict = api.VerdictDead
	c.Nodes = append(c.Nodes, n)
}

func TestSizePools(t *testing.T) {
	type sizes = map[string]int

	inB := &api.Placement{Require: map[string]string{"pool": "b"}}

	for name, test := range map[string]struct {
		nodes  string // of pool a
		pods   string // cpu@node
		at     *api.Placement
		change func(*scenario.Cluster)
		want   sizes
	}{
		"from zero, for one pool": {pods: "2 2 2", want: sizes{"a": 2}},
		"beyond the maximum":      {pods: "4 4 4 4", want: sizes{"a": 3, "b": 1}},
		"by labels":               {pods: "1", at: inB, want: sizes{"b": 1}},
		"too large":               {pods: "5"},
		"one per node":            {pods: "1 1", at: &api.Placement{OnePer: "node"}, want: sizes{"a": 2}},
		"one per pool":            {pods: "1 1 1", at: &api.Placement{OnePer: "pool"}, want: sizes{"a": 1, "b": 1}},
		"gaps are too small":      {nodes: "x y", pods: "2@x 2@y 3", want: sizes{"a": 3}},
		"empty nodes":             {nodes: "x y z", pods: "1@x", want: sizes{"a": 1}},
		"any node can go":         {nodes: "x y", pods: "1@x 2@y", want: sizes{"a": 1}},
		"only some nodes can go":  {nodes: "x y z", pods: "1@x 1@y 4@z", want: sizes{"a": 3}},
		"data without pods": {nodes: "x y z", want: sizes{"a": 2}, change: func(c *scenario.Cluster) {
			c.Nodes[0].Status.Kept = "data"
			c.Nodes[1].Status.Kept = "data"
			c.Nodes[1].Status.Health.Verdict = api.VerdictDead
		}},
		"per_node pods": {nodes: "x", pods: "1@x 4", change: func(c *scenario.Cluster) {
			c.Pods[0].Spec.Target = "x"
			c.Pods[1].Spec.Target = "x"
		}},
		"GPUs from zero": {pods: "1 1 1", want: sizes{"b": 2}, change: func(c *scenario.Cluster) {
			c.Pools[1].Status.Template.Devices = api.Devices{"nvidia.com/gpu": 2}
			for _, pod := range c.Pods {
				pod.Spec.Devices = api.Devices{"nvidia.com/gpu": 1}
			}
		}},
		"a pod still stops": {nodes: "x y", pods: "1@y", want: sizes{"a": 1}, change: func(c *scenario.Cluster) {
			c.Pods[0].Meta.DeletedAt = new(api.Now())
		}},
		"one broken node":  {nodes: "x", pods: "4 4", want: sizes{"a": 2, "b": 1}, change: requestMissingGPUs},
		"two broken nodes": {nodes: "x y", pods: "4", want: sizes{"a": 2, "b": 1}, change: requestMissingGPUs},
		"unknown machines": {
			pods:   "9 9",
			change: func(c *scenario.Cluster) { c.Pools[0].Status.Template = nil },
			want:   sizes{"a": 1},
		},
		"dead node outside of pools": {pods: "1@dead 1@dead", change: addDeadNode, want: sizes{"a": 1}},
		"its new machine stays":      {nodes: "x", pods: "1@dead", change: addDeadNode, want: sizes{"a": 1}},
		"its pod has another node": {pods: "1@dead", change: func(c *scenario.Cluster) {
			addDeadNode(c)
			c.Nodes = append(c.Nodes, placementtest.NewNode("other", "4", "4Gi"))
		}},
		"pod waits on its dead node": {
			nodes: "x y",
			pods:  "1@x",
			change: func(c *scenario.Cluster) {
				c.Nodes[0].Status.Health.Verdict = api.VerdictDead
				c.Nodes[1].Status.Health.Verdict = api.VerdictDead
			},
			want: sizes{"a": 1},
		},
	} {
		c := scenario.Cluster{Pools: []*api.NodePool{newTestPool("a", 3), newTestPool("b", 3)}}
		for node := range strings.FieldsSeq(test.nodes) {
			c.Nodes = append(c.Nodes, newPoolNode(c.Pools[0], node))
		}

		for i, text := range strings.Fields(test.pods) {
			cpu, node, _ := strings.Cut(text, "@")
			c.Pods = append(c.Pods, placementtest.NewPod(fmt.Sprint(i), "web", cpu, "1Mi", test.at))
			c.Pods[i].Spec.Node = node
		}

		if test.change != nil {
			test.change(&c)
		}

		got := SizePools(c, nil, isKept)
		maps.DeleteFunc(got, func(_ string, n int) bool { return n == 0 })

		if !maps.Equal(got, test.want) {
			t.Errorf("%s: got %v, want %v", name, got, test.want)
		}
	}
}

// The cloud follows the number, and ends any machine. An unlucky choice may take one correction, but never a second.
func TestPoolSizeSettles(t *testing.T) {
	rebounds := 0

	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		p := newTestPool("a", 100)
		c := scenario.Cluster{Pools: []*api.NodePool{p}}

		for app := range 1 + rng.IntN(6) {
			cpu := fmt.Sprint(1+rng.IntN(30), "00m")
			memory := fmt.Sprint(1+rng.IntN(30), "00Mi")

			for i := range 1 + rng.IntN(8) {
				pod := placementtest.NewPod(fmt.Sprint(app, "-", i), fmt.Sprint(app), cpu, memory, nil)
				c.Pods = append(c.Pods, pod)
			}
		}

		history := []int{rng.IntN(30)}
		before := rebounds

		for round := 0; ; round++ {
			size := history[round]
			for len(c.Nodes) < size {
				c.Nodes = append(c.Nodes, newPoolNode(p, fmt.Sprint(round, "-", len(c.Nodes))))
			}

			for len(c.Nodes) > size {
				i := rng.IntN(len(c.Nodes))
				c.Nodes = slices.Delete(c.Nodes, i, i+1)
			}

			waiting := scheduleAll(c)
			next := SizePools(c, nil, isKept)["a"]
			history = append(history, next)

			if round > 0 && size < history[round-1] && next > size {
				rebounds++
			}

			if rebounds > before+1 || (waiting > 0) != (next > size) {
				t.Fatalf("got the sizes %v with %d waiting pods, want that they settle with none", history, waiting)
			}

			if next == size {
				break
			}
		}
	}

	if rebounds > 4 {
		t.Errorf("%d of 200 pools had to grow after a scale-in, want at most 4", rebounds)
	}
}

// scheduleAll gives nodes to the pods that have none or a deleted one, and returns how many fit none.
func scheduleAll(c scenario.Cluster) (waiting int) {
	for _, pod := range c.Pods {
		if !slices.ContainsFunc(c.Nodes, func(n *api.Node) bool { return n.Meta.Name == pod.Spec.Node }) {
			pod.Spec.Node = ""
		}
	}

	s := newStateOf(c.Nodes, c.Pods)

	for _, pod := range c.Pods {
		if pod.Spec.Node != "" {
			continue
		}

		if pod.Spec.Node = planOne(s, pod).Node; pod.Spec.Node == "" {
			waiting++
		}
	}

	return waiting
}

func TestLocalDataStaysOffPools(t *testing.T) {
	for selector, want := range map[string]string{"!b": "", "a": "x"} {
		p := newTestPool("a", 3)
		s := NewState()
		s.SetPool(nil, p)
		s.SetNode(newPoolNode(p, "x"))
		s.SetVolume(newDiskVolume("new", ""))

		for name, mount := range map[string]api.Mount{"volume": {Volume: "new"}, "host": {Host: "/srv"}} {
			at := &api.Placement{Require: map[string]string{"pool": selector}}
			pod := placementtest.NewPod(name, name, "1", "1Mi", at)
			pod.Spec.Mounts = map[string]api.Mount{"/d": mount}

			d := planOne(s, pod)
			if d.Node != want || d.AwaitsPool || (want == "" && !strings.Contains(d.Message, poolRefusal)) {
				t.Errorf("%s with pool = %s: got %s, want the node %q", name, selector, d, want)
			}

			moving := []*api.Volume{newDiskVolume("old", "w1")}
			if got, why := s.FindMoveTarget(moving, []*api.Pod{pod}, func(string) bool { return true }); got != want {
				t.Errorf("move with pool = %s: got the target %q (%s), want %q", selector, got, why, want)
			}
		}
	}
}

func TestForecastCountsOnPoolUpToItsMaximum(t *testing.T) {
	s := NewStateWithoutVolumes()
	s.SetPool(nil, newTestPool("a", 2))

	for pods, want := range map[int]string{4: "a", 5: ""} {
		w := Workload{pods: pods, template: placementtest.NewPod("", "", "2", "1Mi", nil).Spec.PodTemplate}
		if got := s.Forecast(w, nil, false); got.Pool != want || got.Fits != 0 {
			t.Errorf("%d pods: got %+v, want that none fits now, and the pool %q", pods, got, want)
		}
	}
}

var oneGPU = api.Devices{api.NvidiaGPU: 1}

// requestMissingGPUs gives a GPU to all pods and templates, but not to the nodes.
func requestMissingGPUs(c *scenario.Cluster) {
	for _, p := range c.Pools {
		p.Status.Template.Devices = oneGPU
	}

	for _, pod := range c.Pods {
		pod.Spec.Devices = oneGPU
	}
}

func TestHandoverKeepsTheSizeOfAPool(t *testing.T) {
	app := newSharingApp("web", 1, "1")
	app.Spec.Devices = oneGPU
	app.Effective.Devices = oneGPU
	app.Status.Rollout.Phase = api.RolloutInProgress

	old := placementtest.NewPod("old", "web", "1", "1Mi", nil)
	old.Spec.Node = "x"
	next := placementtest.NewPod("next", "web", "1", "1Mi", nil)
	next.Status.AwaitsDevicesOf = "old"

	c := scenario.Cluster{Pools: []*api.NodePool{newTestPool("a", 3)}, Pods: []*api.Pod{old, next}}
	requestMissingGPUs(&c)
	c.Nodes = []*api.Node{newPoolNode(c.Pools[0], "x")}

	for _, step := range []string{"runs", "stops"} {
		if got := SizePools(c, []*api.App{app}, isKept)["a"]; got != 1 {
			t.Errorf("got %d nodes while the old pod %s, want 1", got, step)
		}

		old.Meta.DeletedAt = new(api.Now())
	}
}

func TestForecastKeepsNewLocalDataOffPools(t *testing.T) {
	p := newTestPool("a", 3)
	s := NewStateWithoutVolumes()
	s.SetPool(nil, p)
	s.SetNode(newPoolNode(p, "x"))

	csi := newDiskVolume("d-0", "")
	csi.Effective.Driver = &api.VolumeDriver{}
	named := api.Mount{Volume: "d"}
	sized := api.Mount{Volume: "d", Size: "1Gi"}

	for name, test := range map[string]struct {
		mount api.Mount
		w     Workload
		want  int
	}{
		"new volume":     {named, Workload{Volumes: []*api.Volume{newDiskVolume("d", "")}}, 0},
		"existing data":  {named, Workload{Volumes: []*api.Volume{newDiskVolume("d", "x")}}, 1},
		"unknown volume": {named, Workload{}, 1},
		"new ordinal":    {sized, Workload{}, 0},
		"driver":         {sized, Workload{Volumes: []*api.Volume{csi}}, 1},
		"new directory":  {api.Mount{Host: "/srv"}, Workload{}, 0},
		"old directory":  {api.Mount{Host: "/srv"}, Workload{hasHostData: true}, 1},
	} {
		test.w.pods = 1
		test.w.template.Mounts = map[string]api.Mount{"/d": test.mount}

		if got := s.Forecast(test.w, nil, false); got.Fits != test.want || got.Pool != "" {
			t.Errorf("%s: got %+v, want that %d pods fit, and no pool", name, got, test.want)
		}
	}
}

func TestUnknownPoolHidesOnlyTheWarningsOfItsApps(t *testing.T) {
	pools := []*api.NodePool{newTestPool("a", 1), newTestPool("b", 1)}
	pools[0].Status.Template = nil
	pools[1].Status.Template.Devices = oneGPU

	s := NewStateWithoutVolumes()
	s.setPools(pools)

	w := Workload{pods: 1}
	w.template.Devices = api.Devices{"amd.com/gpu": 1}

	if got := s.Forecast(w, nil, false); got.Pool != "" || !strings.Contains(got.UnknownDevices, api.NvidiaGPU) {
		t.Errorf("got %+v, want no pool, and the kind of pool b", got)
	}

	w.template.Placement = &api.Placement{Require: map[string]string{"pool": "a"}}
	if got := s.Forecast(w, nil, false); got.Pool != "a" || got.UnknownDevices != "" {
		t.Errorf("got %+v, want the required pool", got)
	}
}

func TestPodAwaitsPoolUntilThatIsFull(t *testing.T) {
	s := NewState()
	p := newTestPool("a", 1)
	s.SetPool(nil, p)

	for ready, want := range []Changes{0, NodeChanged} {
		next := *p
		next.Status.Needed = 1
		next.Status.Ready = ready

		got := s.SetPool(p, &next)
		d := planOne(s, newDiskPod("web", "1", "", ""))

		if got != want || d.AwaitsNode || d.AwaitsPool != (ready == 0) {
			t.Errorf("%d ready: got the changes %d and %#v, want the changes %d", ready, got, d, want)
		}
	}
}
