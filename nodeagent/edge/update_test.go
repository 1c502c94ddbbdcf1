//go:build linux

package edge

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// describeTable returns what requests depend on, as sorted lines.
func describeTable(t *table) (lines []string) {
	for key, b := range t.backends {
		lines = append(lines, fmt.Sprint(key.service, " has the app ", b.appName()))
		for _, pod := range b.pods.List() {
			lines = append(lines, fmt.Sprint(key.service, " has the pod ", pod.Name))
		}
	}

	for name, r := range t.routes {
		lines = append(lines, fmt.Sprint(name, " removes X-User: ", t.isIdentityHeader(r, "X-User")))
	}

	slices.Sort(lines)

	return lines
}

// putOrDelete sets or deletes an object, and returns the map for a Change.
func putOrDelete[T any](t *rapid.T, all map[string]*T, key string, object *T) map[string]*T {
	if rapid.IntRange(0, 4).Draw(t, "deletion") == 4 {
		delete(all, key)
		return map[string]*T{key: nil}
	}

	all[key] = object

	return map[string]*T{key: object}
}

func TestChangesEndInTheStateOfAFreshStart(t *testing.T) {
	t.Parallel()

	names := rapid.SampledFrom([]string{"a", "b"})
	namespaces := rapid.SampledFrom([]string{"team", "other"})
	logins := rapid.SampledFrom([]*api.RouteAuth{nil, {Service: "team/a", Headers: []string{"X-User"}}})

	rapid.Check(t, func(t *rapid.T) {
		p := New(Config{})
		routes := map[string]*api.Route{}
		services := map[string]*api.Service{}
		endpoints := map[string]*api.Endpoints{}

		for revision := range int64(60) {
			meta := api.Meta{
				Namespace: namespaces.Draw(t, "namespace"),
				Name:      names.Draw(t, "name"),
				Revision:  revision + 1,
			}
			key := meta.Namespace + "/" + meta.Name

			var change Change

			switch rapid.SampledFrom([]string{"route", "service", "slice"}).Draw(t, "kind") {
			case "route":
				rule := api.RoutePath{Service: names.Draw(t, "service")}
				rule.Auth = logins.Draw(t, "login")
				spec := api.RouteSpec{Paths: map[string]api.RoutePath{"/": rule}}
				putOrDelete(t, routes, key, &api.Route{Meta: meta, Effective: spec})
				change.Routing = &Routing{Routes: slices.Collect(maps.Values(routes))}
			case "service":
				change.Services = putOrDelete(t, services, key, &api.Service{Meta: meta, Effective: api.ServiceSpec{
					App:     names.Draw(t, "app"),
					Ports:   map[string]api.ServicePort{"http": {Port: 80}},
					AuthFor: rapid.SliceOfN(namespaces, 0, 1).Draw(t, "auth_for"),
				}})
			case "slice":
				pod := api.Endpoint{Pod: fmt.Sprint(revision), IP: fmt.Sprint("10.0.0.", revision+1)}
				pod.Ports = map[string]int{"http": 80}
				change.Endpoints = putOrDelete(t, endpoints, key, &api.Endpoints{Meta: meta, Spec: api.EndpointsSpec{
					Service:   names.Draw(t, "service"),
					Target:    api.EndpointsTarget{App: names.Draw(t, "app")},
					Addresses: []api.Endpoint{pod},
				}})
			}

			p.Apply(change)

			fresh := &Proxy{config: p.config, nodes: p.nodes, services: newServiceIndex()}
			fresh.table.Store(&table{})
			fresh.Update(State{
				Routing:   Routing{Routes: slices.Collect(maps.Values(routes))},
				Services:  slices.Collect(maps.Values(services)),
				Endpoints: slices.Collect(maps.Values(endpoints)),
			})

			if got, want := describeTable(p.table.Load()), describeTable(fresh.table.Load()); !slices.Equal(got, want) {
				t.Fatalf("got %q, want %q", got, want)
			}
		}
	})
}

// The table is not compiled again for the new app, because the namespace has no login yet.
func TestWaitingRequestSurvivesTheFirstLoginForItsApp(t *testing.T) {
	f := start(t)
	f.setRoute("shop", `"service": "web"`)
	f.startService("web", echo)

	f.state.Endpoints[0] = new(*f.state.Endpoints[0])
	f.state.Endpoints[0].Spec.Target.App = "next"
	f.proxy.Apply(Change{Endpoints: map[string]*api.Endpoints{"team/web": f.state.Endpoints[0]}})

	finish := beginUpload(f)
	f.setRoute("wiki", `"service": "web", "defaults": {"auth": {"service": "sso", "headers": ["X-User"]}}`)
	f.check("the response", finish(), "200")
}

// An update stores its table before the backends get their new pods.
func TestForgedIdentityDoesNotReachThePreviousAppOfAService(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.startService("admin", echo)
	f.setRoute("shop", `"service": "web"`)
	f.setRoute("wiki", `"service": "admin", "defaults": {"auth": {"service": "sso", "headers": ["X-User"]}}`)

	for _, b := range f.proxy.table.Load().backendsOf[objectName{"team", "web"}] {
		previous := *b.app.Load()
		previous.target.App = "admin"
		b.app.Store(&previous)
	}

	f.expect("GET / | X-User: root -> 503 | Clusterd-Error: route_changed")
}

// A service can get another app between the choice of a pod and the check of the request's headers.
func TestForgedIdentityIsCheckedForTheAppOfThePickedPod(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.startService("admin", echo)
	f.setRoute("shop", `"service": "web"`)
	f.setRoute("wiki", `"service": "admin", "defaults": {"auth": {"service": "sso", "headers": ["X-User"]}}`)

	current := f.proxy.table.Load()
	b := current.backendsOf[objectName{"team", "web"}][0]
	s := sender{
		req:    &request{table: current},
		match:  match{route: current.routes[objectName{"team", "shop"}]},
		picker: f.proxy.newPicker(netip.MustParseAddr("127.0.0.1")),
		sent:   delivery{backend: b},
	}

	previous := *b.app.Load()
	previous.target.App = "admin"
	next := b.app.Swap(&previous)

	pod, err := s.picker.pickPod(b, upstream.Preference{}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer pod.Skip()

	b.app.Store(next)

	if !s.canForgeIdentity() {
		t.Error("a pod of the previous app would get the client's own X-User")
	}
}
