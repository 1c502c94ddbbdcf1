package placement

import (
	"strings"
	"testing"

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
		if got := s.Forecast(w, nil); got.Pool != want || got.Fits != 0 {
			t.Errorf("%d pods: got %+v, want that none fits now, and the pool %q", pods, got, want)
		}
	}
}

var oneGPU = api.Devices{api.NvidiaGPU: 1}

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

		if got := s.Forecast(test.w, nil); got.Fits != test.want || got.Pool != "" {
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

	if got := s.Forecast(w, nil); got.Pool != "" || !strings.Contains(got.UnknownDevices, api.NvidiaGPU) {
		t.Errorf("got %+v, want no pool, and the kind of pool b", got)
	}

	w.template.Placement = &api.Placement{Require: map[string]string{"pool": "a"}}
	if got := s.Forecast(w, nil); got.Pool != "a" || got.UnknownDevices != "" {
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
