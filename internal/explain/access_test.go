package explain

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// checkWarning requires a healthy object with one cause that contains want, or with none for "".
func checkWarning(t *testing.T, x api.Explanation, want string) {
	t.Helper()

	if x.State != api.StateHealthy || len(x.Causes) != min(len(want), 1) || !strings.Contains(x.Summary, want) {
		t.Errorf("got %+v, want the warning %q", x, want)
	}
}

func TestAccessWarnings(t *testing.T) {
	for name, c := range map[string]struct {
		own, defaults    []string
		internal, public string
	}{
		"no rules":                {},
		"default refuses outside": {defaults: []string{"shop/*:80"}, public: "namespace/shop refuses all clients"},
		"own list refuses outside": {
			own:      []string{},
			defaults: []string{"outside"},
			public:   "app/shop/web refuses all clients",
		},
		"own list allows a network": {own: []string{"10.0.0.0/8:8080"}, defaults: []string{}},
		"port of the service": {
			own:      []string{"outside:80"},
			internal: "forwards that to port 8080",
			public:   "forwards that to port 8080",
		},
	} {
		t.Run(name, func(t *testing.T) {
			meta := api.Meta{Namespace: "shop", Name: "web"}
			b := Backend{App: &api.App{Meta: meta}, Namespace: &api.Namespace{Meta: api.Meta{Name: "shop"}}}
			b.App.Spec.Access = &api.Access{From: c.own}
			b.Namespace.Effective.Access = &api.Access{From: c.defaults}
			b.App.Effective.Ports = map[string]api.Port{"http": "8080"}

			web := &api.Service{Meta: meta, Spec: api.ServiceSpec{App: "web"}, Status: api.ServiceStatus{Endpoints: 1}}
			web.Effective.Ports = map[string]api.ServicePort{"http": {Port: 80}}
			checkWarning(t, why(web, b.App, b.Namespace), c.internal)

			route := &api.Route{
				Meta:      meta,
				Effective: api.RouteSpec{Service: "web", Paths: map[string]api.RoutePath{"/a": {Path: "/a"}}},
			}
			x := why(route, web, b.App, b.Namespace)
			SelectForApply(&x)
			checkWarning(t, x, c.public)

			web.Effective.Ports["http"] = api.ServicePort{Port: 80, NodePort: new(30080)}
			checkWarning(t, why(web, b.App, b.Namespace), c.public)
		})
	}
}

func TestBypassNeedsAProtectionAndNoList(t *testing.T) {
	login := &api.RouteSettings{Auth: &api.RouteAuth{BasicSecret: "users"}}

	for name, c := range map[string]struct {
		route         api.RouteSpec
		own, defaults []string
		want          bool
	}{
		"public":             {},
		"login":              {route: api.RouteSpec{Defaults: login}, want: true},
		"client certificate": {route: api.RouteSpec{TLS: &api.RouteTLS{Clients: &api.RouteClients{}}}, want: true},
		"allow of one path": {
			route: api.RouteSpec{Paths: map[string]api.RoutePath{
				"/admin": {Path: "/admin", RouteSettings: api.RouteSettings{Allow: []string{"10.0.0.0/8"}}},
			}},
			want: true,
		},
		"allow of all":  {route: api.RouteSpec{Defaults: &api.RouteSettings{Allow: []string{"0.0.0.0/0", "::/0"}}}},
		"allow of IPv6": {route: api.RouteSpec{Defaults: &api.RouteSettings{Allow: []string{"::/0"}}}, want: true},
		"new namespace": {route: api.RouteSpec{Defaults: login}, defaults: api.DefaultSources("shop")},
		"own list":      {route: api.RouteSpec{Defaults: login}, own: []string{"outside"}},
	} {
		t.Run(name, func(t *testing.T) {
			meta := api.Meta{Namespace: "shop", Name: "web"}
			b := Backend{App: &api.App{Meta: meta}, Namespace: &api.Namespace{}}
			b.App.Spec.Access = &api.Access{From: c.own}
			b.Namespace.Effective.Access = &api.Access{From: c.defaults}

			service := &api.Service{Meta: meta}
			service.Effective.Ports = map[string]api.ServicePort{"http": {Port: 80}}
			c.route.Service = "web"

			bypass, got := FindBypass(&api.Route{Meta: meta, Effective: c.route}, service, b)
			if got != c.want || (got && !strings.Contains(bypass.Fix, `access = { from = ["shop/*", "@published"] }`)) {
				t.Errorf("got %t with %+v, want %t", got, bypass, c.want)
			}
		})
	}
}
