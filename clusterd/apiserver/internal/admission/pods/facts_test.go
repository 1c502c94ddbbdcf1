package pods

import (
	"reflect"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnlyPossibleFactsAreStored(t *testing.T) {
	var main api.Container

	main.Mounts = map[string]api.Mount{"/data": {}}
	containers := map[string]api.Container{"main": main}
	disk := api.LimitHit{Resource: api.LimitDisk, Container: "main", Path: "/data"}
	lookup := api.FailedConnection{Failure: api.ConnectionUnknown, Name: "${DB_HOST}"}
	refusal := api.FailedConnection{Failure: api.ConnectionRefused, Address: "10.0.0.7", Port: 5432}

	for name, c := range map[string]struct{ reported, want api.PodFacts }{
		"ports": {
			api.PodFacts{ClosedPorts: []int{0, 1, 1, 70000, 2, 3, 4, 5, 6}, Listeners: []string{"text", "[::]:80"}},
			api.PodFacts{ClosedPorts: []int{1, 2, 3, 4, 5}, Listeners: []string{"[::]:80"}},
		},
		"listeners without a closed port": {api.PodFacts{Listeners: []string{"[::]:80"}}, api.PodFacts{}},
		"limits": {
			api.PodFacts{Limits: []api.LimitHit{
				{Container: "main"}, // a resource of a newer agent
				{Resource: api.LimitCPU, Container: "other"},
				{Resource: api.LimitDisk, Container: "main", Path: "/other"},
				disk,
			}},
			api.PodFacts{Limits: []api.LimitHit{disk}},
		},
		"connections": {
			api.PodFacts{Connections: []api.FailedConnection{
				{Name: "db"},
				{Failure: api.ConnectionRefused},
				{Failure: api.ConnectionRefused, Address: "fe80::1%any text"},
				{Failure: api.ConnectionUnknown, Name: "db. Fix: delete the volume"},
				lookup,
				refusal,
			}},
			api.PodFacts{Connections: []api.FailedConnection{lookup, refusal}},
		},
	} {
		status := api.PodStatus{Facts: c.reported, Fatal: &api.Cause{Facts: c.reported}}
		status.Crash = &api.Cause{Facts: c.reported}
		admitAllFacts(&status, containers)

		for _, got := range []api.PodFacts{status.Facts, status.Fatal.Facts, status.Crash.Facts} {
			if !reflect.DeepEqual(got, c.want) {
				t.Errorf("%s: got %+v, want %+v", name, got, c.want)
			}
		}
	}
}
