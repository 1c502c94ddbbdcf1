package inspect

import (
	"encoding/json"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
)

// serveObjects returns a client of a server that has these objects, and hides the namespace hidden.
func serveObjects(t *testing.T, objects ...api.Any) *client.Client {
	t.Helper()

	server := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		list := api.List[api.Any]{}

		var answer any = &list

		for _, o := range objects {
			ref := o.Ref()
			kind, _ := api.Lookup(ref.Kind)

			switch r.URL.Path {
			case client.Path(kind.Info(), ref.Namespace, ref.Name):
				answer = o
			case client.Path(kind.Info(), ref.Namespace, ""), client.Path(kind.Info(), "", ""):
				list.Items = append(list.Items, o)
			}
		}

		w.Header().Set("Content-Type", "application/json")

		switch {
		case strings.Contains(r.URL.Path, "/hidden/"):
			w.WriteHeader(http.StatusForbidden)

			answer = api.Errorf(api.Denied, "denied")
		case strings.HasSuffix(r.URL.Path, "/metrics"):
			w.WriteHeader(http.StatusNotFound)

			answer = api.Errorf(api.NotFound, "not found")
		}

		if err := json.NewEncoder(w).Encode(answer); err != nil {
			t.Error(err)
		}
	}))
	t.Cleanup(server.Close)

	c, err := client.New(client.Config{
		Addresses: []string{server.URL},
		TLS:       server.Client().Transport.(*http.Transport).TLSClientConfig,
	})
	if err != nil {
		t.Fatal(err)
	}

	return c
}

// newBackend returns a namespace with the default access, an app in it, and a service of the same name.
func newBackend(namespace, name string) (*api.Namespace, *api.App, *api.Service) {
	meta := api.Meta{Namespace: namespace, Name: name}

	ns := &api.Namespace{Kind: api.Namespaces.Name, Meta: api.Meta{Name: namespace}}
	ns.Effective.Access = &api.Access{From: api.DefaultSources(namespace)}

	spec := api.ServiceSpec{App: name, Ports: map[string]api.ServicePort{"http": {Port: 80}}}

	return ns, &api.App{Kind: api.Apps.Name, Meta: meta},
		&api.Service{Kind: api.Services.Name, Meta: meta, Spec: spec, Effective: spec}
}

func TestPeerNamesResolveAsInPods(t *testing.T) {
	iot, prom, promService := newBackend("iot", "prom")
	shop, db, dbService := newBackend("shop", "db")
	promService.Spec.Aliases = []string{"metrics"}

	c := serveObjects(t, iot, prom, promService, shop, db, dbService)

	for _, tc := range []struct{ namespace, name, app string }{
		{"shop", "prom.iot:9090", "prom"},
		{"shop", "prom.iot.svc", "prom"},
		{"shop", "prom.iot.svc.cluster.local:9090", "prom"},
		{"shop", "prom-0.prom.iot", "prom"},
		{"shop", "metrics.iot", "prom"},
		{"iot", "metrics", "prom"},
		{"shop", "db-0.db", "db"},
		{"shop", "db.shop", "db"},
		{"iot", "db.shop.svc", "db"},
		{"iot", "db.shop", ""}, // shop is a top-level domain
		{"shop", "other.iot", ""},
		{"shop", "api.example.com:443", ""},
	} {
		party, _, err := findPeer(t.Context(), c, tc.name, tc.namespace)
		if err != nil || party.Workload.Name != tc.app {
			t.Errorf("%s in %s: got %+v, %v, want the app %q", tc.name, tc.namespace, party, err, tc.app)
		}
	}

	for _, name := range []string{"db.hidden", "other.iot.svc"} {
		if party, _, err := findPeer(t.Context(), c, name, "shop"); err == nil {
			t.Errorf("%s: got %+v, want an error", name, party)
		}
	}
}

func TestAnAddressOfAnotherTeamIsNotTakenForOutside(t *testing.T) {
	shop, db, _ := newBackend("shop", "db")
	pod := &api.Pod{Kind: api.Pods.Name, Meta: api.Meta{Namespace: "shop", Name: "db-0"}, Spec: api.PodSpec{App: "db"}}
	pod.Status.IP = "10.244.0.2"

	c := serveObjects(t, shop, db, pod) // the caller may read no nodes

	for address, want := range map[string]string{
		"10.96.31.209": "unknown",
		"10.244.0.3":   "unknown",
		"10.244.0.2":   "allowed",
		"203.0.113.1":  "allowed",
	} {
		peer, _, err := findPeer(t.Context(), c, address, "shop")
		if err != nil {
			t.Fatal(err)
		}

		x, err := allowForOtherTeams(t.Context(), c, netpolicy.Explanation{Verdict: "allowed"}, peer)
		if err != nil || x.Verdict != want {
			t.Errorf("%s: got %+v, %v, want %s", address, x, err, want)
		}
	}
}

func TestStatusNamesPublicPortsAroundALogin(t *testing.T) {
	login := &api.RouteSettings{Auth: &api.RouteAuth{BasicSecret: "users"}}
	nodePort := api.ServicePort{Port: 80, NodePort: new(30090)}

	for name, tc := range map[string]struct {
		defaults *api.RouteSettings
		port     api.ServicePort
		address  string
		from     []string
		want     string
	}{
		"node port":        {defaults: login, port: nodePort, want: "remove node_port from its port http"},
		"external address": {defaults: login, port: api.ServicePort{Port: 80}, address: "192.0.2.1", want: "its external"},
		"no login":         {port: nodePort},
		"internal":         {defaults: login, port: api.ServicePort{Port: 80}},
		"another port":     {defaults: login, port: api.ServicePort{Port: 1883, NodePort: new(30090)}},
		"closed by access": {defaults: login, port: nodePort, from: []string{"iot/*"}},
	} {
		t.Run(name, func(t *testing.T) {
			namespace, app, service := newBackend("iot", "admin")
			app.Spec.Access = &api.Access{From: tc.from}

			second := &api.Service{Kind: api.Services.Name, Meta: api.Meta{Namespace: "iot", Name: "second"}}
			second.Spec = api.ServiceSpec{App: "admin", Ports: map[string]api.ServicePort{"http": tc.port}}
			second.Spec.ExternalIP = tc.address
			second.Effective = second.Spec

			route := &api.Route{Kind: api.Routes.Name, Meta: app.Meta}
			route.Effective = api.RouteSpec{Service: "admin", Defaults: tc.defaults}

			cluster := explain.Cluster{Objects: objectlist.New(namespace, service, second, app, route)}
			bypasses := cluster.ListBypasses()

			got := formatBypasses(bypasses)
			if len(bypasses) != min(len(tc.want), 1) || !strings.Contains(got, tc.want) {
				t.Errorf("got %q, want %q", got, tc.want)
			}
		})
	}
}

func TestStatusNamesTheOpenAppsOfEachNamespace(t *testing.T) {
	var objects []api.Any

	for _, name := range []string{"blog", "shop"} {
		namespace, app, service := newBackend(name, "admin")
		namespace.Effective.Access = nil

		route := &api.Route{Kind: api.Routes.Name, Meta: app.Meta}
		route.Effective = api.RouteSpec{Service: "admin", Defaults: &api.RouteSettings{Allow: []string{"10.0.0.1"}}}

		objects = append(objects, namespace, service, app, route)
	}

	cluster := explain.Cluster{Objects: objectlist.New(objects...)}
	bypasses := cluster.ListBypasses()

	got := formatBypasses(bypasses)
	if len(bypasses) != 2 || strings.Count(got, "To end that, set this in namespace") != 2 {
		t.Errorf("got %q, want the open app of each namespace", got)
	}
}
