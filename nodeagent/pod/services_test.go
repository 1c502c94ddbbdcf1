package pod

import (
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestServiceTargets(t *testing.T) {
	type ports = map[string]api.ServicePort

	declared := map[string]api.Port{"http": "8080", "admin": "9000", "dns": "53/udp", "metrics": "9100"}
	http := ports{"http": {Port: 80}}

	for name, c := range map[string]struct {
		declared map[string]api.Port
		service  api.ServiceSpec
		want     []int
	}{
		"by name":        {declared, api.ServiceSpec{App: "web", Ports: http}, []int{8080}},
		"no declaration": {nil, api.ServiceSpec{App: "web", Ports: http}, []int{80}},
		"not declared":   {declared, api.ServiceSpec{App: "web", Ports: ports{"web": {Port: 81}}}, []int{81}},
		"UDP":            {nil, api.ServiceSpec{App: "web", Ports: ports{"dns": {Port: 53, Protocol: "udp"}}}, nil},
		"metrics":        {nil, api.ServiceSpec{App: "web", Ports: ports{"metrics": {Port: 9100}}}, nil},
		"to metrics":     {declared, api.ServiceSpec{App: "web", Ports: ports{"stats": {Port: 9100}}}, nil},
		"headless":       {declared, api.ServiceSpec{App: "web"}, nil},
		"role":           {declared, api.ServiceSpec{App: "web", Ports: http, Pods: api.PodsPrimary}, nil},
		"other app":      {declared, api.ServiceSpec{App: "api", Ports: http}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			pod := &api.Pod{Spec: api.PodSpec{App: "web"}}
			pod.Spec.Ports = c.declared
			service := &api.Service{Meta: api.Meta{Name: "front"}, Effective: c.service}

			var services Services

			services.Service(api.WatchEvent[*api.Service]{Type: api.EventPut, Object: service})

			if got := services.ListTargets(pod); !slices.Equal(got, c.want) {
				t.Errorf("got %v, want %v", got, c.want)
			}

			services.Service(api.WatchEvent[*api.Service]{Type: api.EventDelete, Object: service})

			if got := services.ListTargets(pod); got != nil {
				t.Errorf("got %v after the deletion, want none", got)
			}
		})
	}
}

func TestReadinessWaitsForNoPortThatThePodHasDropped(t *testing.T) {
	pod := &api.Pod{}
	if got := selectAwaitedPorts(pod, []int{80}); !slices.Equal(got, []int{80}) {
		t.Errorf("got %v without declared ports, want 80", got)
	}

	pod.Spec.Ports = map[string]api.Port{"http": "8080", "dns": "53/udp"}
	if got := selectAwaitedPorts(pod, []int{53, 80, 8080}); !slices.Equal(got, []int{8080}) {
		t.Errorf("got %v, want only the declared TCP port 8080", got)
	}
}
