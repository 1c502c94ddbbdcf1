package api

import (
	"reflect"
	"testing"
)

func TestOnlyDeclaredMemoryIsALimit(t *testing.T) {
	scratch := ContainerSettings{Mounts: map[string]Mount{
		"/memory": {Scratch: "64Mi", InMemory: new(true)},
		"/disk":   {Scratch: "1Gi"},
	}}

	for name, tc := range map[string]struct {
		declared Container
		reserved Memory
		limit    int64
		kill     string
	}{
		"nothing": {
			Container{}, "128Mi", 0,
			"for exceeding its reserved memory of 128Mi while the node had no more",
		},
		"memory": {
			Container{Memory: "64Mi", ContainerSettings: scratch}, "64Mi", 64 << 20,
			"for exceeding its memory limit of 64Mi",
		},
		"limit": {
			Container{Limits: &Limits{Memory: "1Gi"}, ContainerSettings: scratch}, "128Mi", 1 << 30,
			"for exceeding its memory limit of 1Gi, or its reserved memory of 128Mi while the node had no more",
		},
		"unlimited": {
			Container{Memory: "1Gi", Limits: &Limits{Memory: UnlimitedMemory}}, "1Gi", 0,
			"for exceeding its reserved memory of 1Gi while the node had no more",
		},
		"scratch space beyond the declared memory": {
			Container{Memory: "32Mi", Limits: &Limits{Memory: UnlimitedMemory}, ContainerSettings: scratch}, "96Mi", 0,
			"for exceeding its reserved memory of 96Mi while the node had no more",
		},
		"scratch space in memory": {
			Container{ContainerSettings: scratch}, "192Mi", 0,
			"for exceeding its reserved memory of 192Mi while the node had no more",
		},
	} {
		t.Run(name, func(t *testing.T) {
			tc.declared.Image = "web:1"

			c := tc.declared.withDefaults()
			if err := c.validate(); err != nil || c.Memory != tc.reserved || c.MemoryLimit() != tc.limit {
				t.Errorf("got %s and a limit of %d (%v), want %s and %d",
					c.Memory, c.MemoryLimit(), err, tc.reserved, tc.limit)
			}

			if again := Clone(
				c,
			).withDefaults(); !reflect.DeepEqual(again.Limits, c.Limits) ||
				again.Memory != c.Memory {
				t.Errorf("with defaults twice: got %+v, want %+v", again, c)
			}

			if got := c.ExplainOOMKill(); got != tc.kill {
				t.Errorf("a process is killed %q, want %q", got, tc.kill)
			}
		})
	}
}

func TestContainerWithoutALimitHidesNoOtherFromTheQuota(t *testing.T) {
	pod := PodTemplate{Sidecars: map[string]Container{"log": {Limits: &Limits{Memory: "1Gi"}}}}.withDefaults()

	if got := pod.ChargePod()[QuotaMemory]; got != 1<<30+128<<20 {
		t.Errorf("got a charge of %s, want 1152Mi", Size(got))
	}
}
