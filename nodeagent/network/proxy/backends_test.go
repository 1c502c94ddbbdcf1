//go:build linux

package proxy

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestBackendsHaveAddressesOfPods(t *testing.T) {
	slice := &api.Endpoints{}
	for _, ip := range []string{"127.0.0.53", "169.254.169.254", "168.63.129.16", "0.0.0.0", "224.0.0.1", "::ffff:127.0.0.1", "10.244.1.2"} {
		slice.Spec.Addresses = append(slice.Spec.Addresses, api.Endpoint{IP: ip, Ports: map[string]int{"http": 80}})
	}

	got, _ := listBackends([]*api.Endpoints{slice}, "http", "")
	if len(got) != 1 || got[0].String() != "10.244.1.2:80" {
		t.Errorf("got %v, want only 10.244.1.2:80", got)
	}
}

func TestFallbackIsPreferredToDrainingPod(t *testing.T) {
	slice := &api.Endpoints{}
	slice.Spec.Addresses = []api.Endpoint{
		{IP: "10.244.1.2", Draining: true},
		{IP: "10.244.1.3", Draining: true, Fallback: true},
	}

	got, _ := planner{}.selectTargets(api.ServiceSpec{}, []*api.Endpoints{slice}, otherPorts)
	if len(got.ready) != 1 || got.ready[0].Addr().String() != "10.244.1.3" {
		t.Errorf("got %v, want only 10.244.1.3", got.ready)
	}
}
