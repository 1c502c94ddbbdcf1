package controller

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestServiceWithoutPorts checks that such a service has the pods of an app that declares no ports either.
func TestServiceWithoutPorts(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.rollOut("db", `{"image":"good:1","replicas":2}`, 20*time.Second)

		services := client.Of(tc.client, api.Services)
		svc := &api.Service{Meta: api.Meta{Name: "db", Namespace: tc.ns}, Spec: api.ServiceSpec{App: "db"}}

		if _, err := services.Create(tc.ctx, svc); err != nil {
			t.Fatal(err)
		}

		synctest.Wait() // it does not return while the controller rewrites the slice

		svc, err := services.Get(tc.ctx, tc.ns, "db")
		if err != nil || svc.Status != (api.ServiceStatus{ObservedGeneration: 1, Endpoints: 2}) {
			t.Errorf("got %+v (%v), want 2 endpoints", svc, err)
		}
	})
}

// Nodes acknowledge only endpoints, so each change of a service must write a slice, also without pods.
func TestChangedServiceWritesOneSlice(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		for i, alias := range []string{"first", "second"} {
			svc, err := client.Of(tc.client, api.Services).Put(tc.ctx, &api.Service{
				Meta: api.Meta{Name: "db", Namespace: tc.ns},
				Spec: api.ServiceSpec{App: "db", Aliases: []string{alias}},
			})
			if err != nil {
				t.Fatal(err)
			}

			time.Sleep(time.Minute)

			slice, err := client.Of(tc.client, api.EndpointSlices).Get(tc.ctx, tc.ns, "db-0")
			if err != nil || slice.Spec.ServiceRevision != svc.Meta.Revision || slice.Meta.Generation != int64(i+1) {
				t.Errorf("got %+v (%v), want generation %d for revision %d", slice, err, i+1, svc.Meta.Revision)
			}
		}
	})
}

func TestServiceOfSeveralApps(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		tc.rollOut("web", `{"image":"good:1","replicas":2,"ports":{"gossip":"7946"}}`, 20*time.Second)
		tc.rollOut("db", `{"image":"good:1","stateful":{}}`, 20*time.Second)

		put := func(name string, spec api.ServiceSpec) api.ServiceStatus {
			services := client.Of(tc.client, api.Services)

			_, err := services.Put(tc.ctx, &api.Service{Meta: api.Meta{Name: name, Namespace: tc.ns}, Spec: spec})
			if err != nil {
				t.Fatal(err)
			}

			time.Sleep(time.Second)

			svc, err := services.Get(tc.ctx, tc.ns, name)
			if err != nil {
				t.Fatal(err)
			}

			return svc.Status
		}
		readOwnEndpoints := func() []api.Endpoint {
			slice, _ := client.Of(tc.client, api.EndpointSlices).Get(tc.ctx, tc.ns, "web-h0")
			return api.Deref(slice).Spec.Addresses
		}

		put("web", api.ServiceSpec{App: "web", Ports: map[string]api.ServicePort{"gossip": {Port: 7946}}})

		status := put("ring", api.ServiceSpec{Apps: []string{"web", "db", "typo"}})
		if status.Endpoints != 3 || status.Reason != api.ReasonAppMissing {
			t.Errorf("got %+v, want 3 endpoints and a missing app", status)
		}

		if got := readOwnEndpoints(); len(got) != 2 || got[0].Ports["gossip"] != 7946 {
			t.Errorf("got the endpoints %+v of the app, want 2 with their port", got)
		}

		status = put("ring", api.ServiceSpec{ResolvesTo: []string{"db.example.com"}})
		if got := readOwnEndpoints(); status != (api.ServiceStatus{ObservedGeneration: 2}) || got != nil {
			t.Errorf("got %+v and the endpoints %+v, want no problem and no endpoints", status, got)
		}
	})
}
