package controller

import (
	"context"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func TestAccessGroups(t *testing.T) {
	runCluster(t, 2, nil, func(tc *testCluster) {
		want := func(groups ...string) {
			t.Helper()
			time.Sleep(time.Minute)

			all, _, err := client.Of(tc.client, api.AccessGroups).List(tc.ctx, "", nil)

			var got []string
			for _, g := range all {
				got = append(got,
					fmt.Sprintf("%s pods=%d rules=%t", g.Meta.Name, len(g.Spec.Addresses), g.Spec.Access.HasRules()))
			}

			if err != nil || !slices.Equal(got, groups) {
				t.Fatalf("got the groups %q (%v), want %q", got, err, groups)
			}
		}

		tc.applyApp("web", `{"image": "good:1"}`)
		tc.applyApp("db", `{"image": "good:1"}`)
		want()
		before := tc.listPods()

		tc.applyApp("db", `{"image": "good:1", "replicas": 2, "access": {"from": []}}`)
		want("db-app0 pods=2 rules=true", "web-app0 pods=1 rules=false")

		old := slices.DeleteFunc(tc.listPods(), func(p *api.Pod) bool { return p.Spec.Restricted })
		if !slices.EqualFunc(old, before, func(a, b *api.Pod) bool { return a.Meta.UID == b.Meta.UID }) {
			t.Error("the previous pods must stay, and only the new one must be restricted")
		}

		tc.applyApp("db", `{"image": "good:1"}`)
		want()

		namespaces := client.Of(tc.client, api.Namespaces)

		_, err := namespaces.Create(tc.ctx, &api.Namespace{
			Meta: api.Meta{Name: "team"},
			Spec: api.NamespaceSpec{Access: &api.Access{To: []string{}}, ForceDestroy: new(true)},
		})
		if err != nil {
			t.Fatal(err)
		}

		want("db-app0 pods=1 rules=false", "default-namespace0 pods=0 rules=true", "web-app0 pods=1 rules=false",
			"team-namespace0 pods=0 rules=true")

		if err := namespaces.Delete(tc.ctx, "", "team", ""); err != nil {
			t.Fatal(err)
		}

		want()
	})
}

// The default of a namespace opens the ports that are published, unless a route protects them.
func TestDefaultAccessFollowsWhatIsPublished(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		must := func(_ any, err error) {
			t.Helper()

			if err != nil {
				t.Fatal(err)
			}
		}
		want := func(lists ...string) {
			t.Helper()
			time.Sleep(time.Minute)

			groups, _, err := client.Of(tc.client, api.AccessGroups).List(tc.ctx, tc.ns, nil)

			var got []string
			for _, g := range groups {
				if g.Spec.Access != nil {
					got = append(got, fmt.Sprint(g.Spec.Of.Name, g.Spec.Access.From))
				}
			}

			if err != nil || !slices.Equal(got, lists) {
				t.Fatalf("got the lists %q (%v), want %q", got, err, lists)
			}
		}

		meta := api.Meta{Name: "web", Namespace: tc.ns}
		ports := map[string]api.ServicePort{"http": {Port: 80, NodePort: new(30080)}}

		tc.applyApp("web", `{"image": "good:1", "ports": {"http": "8080", "metrics": "9102"}}`)
		must(client.Of(tc.client, api.Services).Put(tc.ctx,
			&api.Service{Meta: meta, Spec: api.ServiceSpec{App: "web", Ports: ports}}))
		want()

		if tc.listPods()[0].Spec.Restricted {
			t.Error("a pod waits for access rules in a cluster with one namespace")
		}

		const closed = "default[default/* @published outside]"

		must(client.Of(tc.client, api.Namespaces).Create(tc.ctx, &api.Namespace{Meta: api.Meta{Name: "blog"}}))
		want(closed, "web[default/* @published outside */*:8080 nodes:8080 */*:9102 nodes:9102]")

		must(client.Of(tc.client, api.Routes).Put(tc.ctx, &api.Route{Meta: meta, Spec: api.RouteSpec{
			Hosts:    []string{"web.test"},
			Service:  "web",
			Defaults: &api.RouteSettings{Allow: []string{"192.0.2.0/24"}},
		}}))
		want(closed, "web[default/* @published outside */*:9102 nodes:9102]")

		endpoints, _, err := client.Of(tc.client, api.EndpointSlices).List(tc.ctx, tc.ns, client.By("service", "web"))
		if err != nil || endpoints[0].Spec.Target.From != nil {
			t.Errorf("got the slices %v (%v), want no list for the edges", endpoints, err)
		}

		tc.applyApp("web", `{"image": "good:1", "ports": {"http": "8080", "metrics": "8080"}}`)
		want(closed)

		must(nil, client.Of(tc.client, api.Namespaces).Delete(tc.ctx, "", "blog", ""))
		want()
	})
}

// A bound reaches the groups of existing workloads, and applies as the default of the others.
func TestAccessGroupsHaveTheBound(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		setBound := func(bound *api.Access, want ...string) {
			t.Helper()

			_, err := client.Of(tc.client, api.Namespaces).Put(tc.ctx, &api.Namespace{
				Meta: api.Meta{Name: api.DefaultNamespace},
				Spec: api.NamespaceSpec{Allow: &api.Allow{Access: bound}},
			})
			if err != nil {
				t.Fatal(err)
			}

			time.Sleep(time.Minute)

			all, _, err := client.Of(tc.client, api.AccessGroups).List(tc.ctx, "", nil)

			var got []string
			for _, g := range all {
				if g.Spec.Access != nil {
					got = append(got, fmt.Sprint(g.Meta.Name, g.Spec.Access.To, api.Deref(g.Spec.Bound).To))
				}
			}

			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("got the groups %q (%v), want %q", got, err, want)
			}
		}

		tc.applyApp("db", `{"image": "good:1", "access": {"to": ["outside"]}}`)
		setBound(nil, "db-app0[outside] []")
		setBound(&api.Access{To: []string{"db"}}, "db-app0[outside] [db]", "default-namespace0[db] [db]")

		tc.applyApp("web", `{"image": "good:1"}`)
		setBound(&api.Access{To: []string{"web"}}, "db-app0[outside] [web]", "default-namespace0[web] [web]")

		isStarted := func(p *api.Pod) bool { return p.Spec.App == "web" && p.Spec.Restricted && p.Status.Ready }
		if !slices.ContainsFunc(tc.listPods(), isStarted) {
			t.Error("a new pod under a bound must be restricted, and start")
		}

		setBound(nil, "db-app0[outside] []")
	})
}

// Edges take access rules from the slices, so no write may have pods with other rules than their own.
func TestSlicesHaveTheRulesOfTheirPods(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		must := func(_ any, err error) {
			t.Helper()

			if err != nil {
				t.Fatal(err)
			}
		}
		selectApp := func(app string) {
			must(client.Of(tc.client, api.Services).Put(tc.ctx, &api.Service{
				Meta: api.Meta{Name: "shop", Namespace: tc.ns},
				Spec: api.ServiceSpec{App: app},
			}))
		}
		setNamespace := func(spec api.NamespaceSpec) {
			namespace := &api.Namespace{Meta: api.Meta{Name: tc.ns}, Spec: spec}
			must(client.Of(tc.client, api.Namespaces).Put(tc.ctx, namespace))
		}

		endpoints := client.Of(tc.client, api.EndpointSlices)
		expect := func(want api.EndpointsTarget, change func()) {
			t.Helper()

			_, revision, err := endpoints.List(tc.ctx, tc.ns, nil)
			must(nil, err)
			change()

			ctx, cancel := context.WithTimeout(tc.ctx, time.Minute)
			defer cancel()

			for event, err := range client.Watch(ctx, endpoints, tc.ns, client.By("service", "shop"), revision) {
				must(nil, err)

				if got := api.Deref(event.Object).Spec; len(got.Addresses) > 0 {
					if !reflect.DeepEqual(got.Target, want) {
						t.Fatalf("the first slice with pods has %#v, want %#v", got.Target, want)
					}

					return
				}
			}

			t.Fatalf("got no slice with pods, want one with %#v", want)
		}

		selectApp("db")
		tc.applyApp("web", `{"image": "good:1"}`)
		expect(api.EndpointsTarget{App: "db", From: []string{}}, func() {
			tc.applyApp("db", `{"image": "good:1", "access": {"from": []}}`)
		})
		expect(api.EndpointsTarget{App: "web"}, func() { selectApp("web") })

		nodes := &api.Access{From: []string{"nodes"}}
		expect(api.EndpointsTarget{App: "web", From: nodes.From}, func() {
			setNamespace(api.NamespaceSpec{Access: nodes})
		})
		expect(api.EndpointsTarget{App: "web", From: nodes.From, Bound: nodes.From}, func() {
			setNamespace(api.NamespaceSpec{Allow: &api.Allow{Access: nodes}})
		})
		expect(api.EndpointsTarget{App: "web"}, func() { setNamespace(api.NamespaceSpec{}) })
	})
}
