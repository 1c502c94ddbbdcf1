//go:build linux

package edge

import (
	"bufio"
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOtherSpellingsOfAProtectedPathAreRefused(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setRoute("shop", `"service": "web", "defaults": {"deny": ["10.99.0.0/16"]}, "paths": {
		"/users": {"auth": {"basic_secret": "users"}}, "/users/open": {"auth": {"none": true}},
		"/Office": {"allow": ["10.99.0.0/16"]}, "/closed": {"deny": ["0.0.0.0/0"]},
		"/login": {"rate_limit": "1/h"}, "/debug": {"respond": {"status": 404}},
		"/metrics": {"exact": true, "allow": ["10.99.0.0/16"]},
		"keys": {"pattern": "^/files/[^/]+\\.key$", "allow": ["10.99.0.0/16"]},
		"/drafts": {"when": {"methods": ["PUT"]}, "allow": ["10.99.0.0/16"]},
		"/export": {"timeout": "1m"}}`)

	for _, path := range []string{
		"/USERS", "/Users/ann", "/u%C5%BFers", "//USERS", "/a/..%2FUsers", "/office", "/Closed", "/LOGIN", "/Debug",
		"/metrics/", "/Metrics", "/files/a.KEY", "/files/a.key/",
	} {
		f.expectPath(path, ambiguous)
	}

	for _, path := range []string{"/users/open/A", "/Export", "/Drafts", "/metrics/a", "/USERS2", "/"} {
		f.expectPath(path, "200")
	}
}

func TestReadingsOfAPathAreBounded(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setPaths(`"/admin": {}`)

	long := "/" + strings.Repeat("a", 8<<10)
	f.expectPath(long+"%2Fb", "200")
	f.expectPath(long+"/a%2Fb%5Cc//d;e", "414")
}

func TestAuthServiceJudgesWhatThePodGets(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.startService("sso", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("X-User", r.Host+" "+r.Header.Get("X-Forwarded-Host")+" "+r.Header.Get("X-Original-Url"))
	})
	f.setPaths(`"/": {` + forwardAuth + `}`)
	f.setEdge(api.Edge{TrustedProxies: []string{"127.0.0.1"}})

	const judged = " -> 200 | Got-X-User: shop.test shop.test https://shop.test/"
	f.expect("GET / | X-Forwarded-Host: public.test"+judged, "GET / | Host: SHOP.test."+judged)

	for _, path := range []string{"/public/%2e%2e/admin", "/public/..%2Fadmin", "/public/..;/admin"} {
		f.expectPath(path, ambiguous)
	}

	f.expectPath("/group%2Fproject/.git", "200")
}

func TestIdentityIsRemovedForAllServicesOfAnApp(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.startService("logs", echo)
	f.startService("alias", echo)
	f.state.Endpoints[len(f.state.Endpoints)-1].Spec.Target.App = "web"

	f.setPaths(`"/": {"auth": {"service": "sso", "headers": ["X-User", "Authorization"]}}`)
	f.setRoute("hooks", `"service": "alias"`)
	f.setRoute("logs", `"service": "logs"`)
	f.expect(
		"GET https://hooks.test/ | X-User: root | Authorization: 1 -> 200 | Got-X-User: | Got-Authorization: 1",
		"GET https://hooks.test/ | Ssl-Client-Verify: SUCCESS -> 200 | Got-Ssl-Client-Verify:",
		"GET https://logs.test/ | X-User: ann -> 200 | Got-X-User: ann",
	)
}

func TestIdentityOfADelegatingRouteIsRemovedInOtherRoutes(t *testing.T) {
	f := start(t)
	f.startService("sso", serveLogin)

	for _, name := range []string{"invoices", "logs"} {
		f.startService(name, echo)
		putRoute(&f.state, name, `"service": "`+name+`"`)
		f.moveTo("billing", name)
	}

	putRoute(&f.state, "billing", `"hosts": ["shop.test"], "delegated_by": "team", "service": "invoices"`)
	f.moveTo("billing", "billing")
	f.setRoute("shop", `"paths": {"/": {"delegate": "billing", `+forwardAuth+`}}`)

	f.expect(
		"GET / | Cookie: s=ann | X-User: root -> 200 | Pod: invoices | Got-X-User: ann",
		"GET http://invoices.test/ | X-User: root | X_groups: root -> 200 | Got-X-User: | Got-X_groups:",
		"GET http://logs.test/ | X-User: ann -> 200 | Got-X-User: ann",
	)
}

// Backends report demand, so one for the service of another team would keep its app awake.
func TestForbiddenAuthServiceHasNoBackend(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"auth": {"service": "other/web"}}`)

	for key := range f.proxy.table.Load().backends {
		if key.service.namespace != "team" {
			t.Errorf("got a backend for %s, want none in other namespaces", key.service)
		}
	}
}

func TestEarlyHintsOfADelegateAreRestricted(t *testing.T) {
	f := start(t)
	f.startService("invoices", func(w http.ResponseWriter, _ *http.Request) {
		for _, name := range []string{"Link", "Set-Cookie", "Clear-Site-Data"} {
			w.Header().Set(name, "1")
		}

		w.WriteHeader(http.StatusEarlyHints)
	})
	f.moveTo("billing", "invoices")
	f.setPaths(`"/": {"delegate": "billing", "response_headers": {"remove": ["Set-Cookie"]}}`)
	putRoute(&f.state, "billing", `"hosts": ["shop.test"], "delegated_by": "team", "service": "invoices"`)
	f.moveTo("billing", "billing")

	f.check("hints", f.sendRaw(rawGet+"\r\n"), "103 | Link: 1 | Set-Cookie: | Clear-Site-Data:")
}

// FuzzRewrite requires that no pattern of a team makes a rewritten path invalid, or lets it leave its directory.
func FuzzRewrite(f *testing.F) {
	for target := range hostilePaths {
		f.Add(`^/(.)(.*)`, target)
		f.Add(`(%2?)(.?)`, target)
	}

	f.Fuzz(func(t *testing.T, pattern, target string) {
		path := api.RoutePath{Pattern: pattern, Service: "web"}
		path.Rewrite = &api.RouteRewrite{Path: "/static/$2$1"}
		source := &api.Route{Spec: api.RouteSpec{Hosts: []string{"a.test"}, Paths: map[string]api.RoutePath{"a": path}}}

		u, err := url.ParseRequestURI(target)
		in := &http.Request{Method: http.MethodGet, URL: u}

		if err != nil || !hasValidRequestLine(in) || source.Spec.Validate() != nil {
			return
		}

		api.Routes.Default(source)

		req := &request{in: in, url: copyTarget(u)}
		shop := &route{rules: compileRules(&route{source: source})}

		selected, failed := shop.selectRule(req, false)
		if failed != nil {
			return
		}

		selected.replacePath(&req.url, path.Rewrite.Path, "")

		for _, reading := range listReadings(req.url.EscapedPath()) {
			if !strings.HasPrefix(reading, "/static/") {
				t.Errorf("%q rewrites %q to %q, want a path in /static", pattern, target, reading)
			}
		}
	})
}

// FuzzRequestHeaders requires that no header of a client reaches a pod as a CGI variable that the pod trusts.
func FuzzRequestHeaders(f *testing.F) {
	for _, name := range []string{"X-User", "x_user", "X.Forwarded~User", "Client_Cert", "SSL_CLIENT_VERIFY", "Accept"} {
		f.Add(name)
	}

	state := State{}
	putRoute(&state, "shop", `"service": "web", "defaults": {`+forwardAuth+`}`)
	routes := &table{routeTable: compileRoutes(state.Routing, serviceIndex{}, &routeTable{}, nil)}

	f.Fuzz(func(t *testing.T, name string) {
		request := fmt.Sprintf("%s%s: forged\r\n\r\n", rawGet, name)

		in, err := http.ReadRequest(bufio.NewReader(strings.NewReader(request)))
		if err != nil {
			return
		}

		newRequest(in, routes).sanitizeHeaders()
		routes.removeIdentityHeaders(match{route: routes.findRoute("shop.test")}, in.Header)

		for name := range in.Header {
			variable := strings.ToUpper(strings.NewReplacer("-", "_", ".", "_", "~", "_").Replace(name))

			switch variable {
			case "X_USER", "X_FORWARDED_USER", "CLIENT_CERT", "SSL_CLIENT_VERIFY":
				t.Errorf("%q sets the variable HTTP_%s", request, variable)
			}
		}
	})
}
