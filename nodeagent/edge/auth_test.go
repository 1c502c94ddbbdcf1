//go:build linux

package edge

import (
	"encoding/base64"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/crypto/bcrypt"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const forwardAuth = `"auth": {"service": "sso", "path": "/check?group=a", "headers": ["X-User", "X-Groups"]}`

// serveLogin is an auth service. The cookie s has the user, or the status to answer with.
func serveLogin(w http.ResponseWriter, r *http.Request) {
	session, err := r.Cookie("s")
	if err != nil {
		w.Header().Set("WWW-Authenticate", "Bearer")
		http.Error(w, "log in", http.StatusUnauthorized)

		return
	}

	status := http.StatusAccepted
	_, _ = fmt.Sscan(session.Value, &status)

	w.Header().Set("X-User", session.Value)
	w.Header().Set("X-Secret", "not listed")
	w.Header().Set("Location", "https://sso.test/")
	w.Header().Set("Set-Cookie", "s=renewed")
	w.WriteHeader(status)
}

// moveTo moves a route or a service that a fixture has just set into another namespace.
func (f *fixture) moveTo(namespace, name string) {
	for _, r := range f.state.Routes {
		if r.Meta.Name == name {
			r.Meta.Namespace = namespace
		}
	}

	for _, s := range f.state.Services {
		if s.Meta.Name == name {
			s.Meta.Namespace = namespace
		}
	}

	for _, e := range f.state.Endpoints {
		if e.Meta.Name == name {
			e.Meta.Namespace = namespace
		}
	}

	f.proxy.Update(f.state)
}

func TestForwardAuth(t *testing.T) {
	forEachProtocol(t, func(_ *testing.T, f *fixture) {
		f.setService("sso", refusingPod, f.startPod("sso", serveLogin))
		f.startService("sorry", serveSorry)
		f.startService("web", func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Set-Cookie", "app=1")
			echo(w, r)
		})
		f.setRoute("shop", `"service": "web", "defaults": {`+forwardAuth+`}, "paths": {
			"/app": {"auth": {"service": "sso", "sign_in": "https://sso.test/start?a=b"}},
			"/local": {"auth": {"service": "sso", "sign_in": "/start"}},
			"/old": {"redirect": {"path": "/secret"}},
			"/page": {"errors": {"statuses": [401, 403], "service": "sorry"}},
			"/api": {"cors": {"origins": ["https://app.test"]}},
			"/open": {"auth": {"none": true}}}`)

		const preflight = " | Origin: https://app.test | Access-Control-Request-Method: PUT"
		f.expect(
			"POST / | Cookie: s=ann | Body: order -> 200 | Body: order | Got-X-User: ann | Got-X-Secret: | Set-Cookie: app=1,s=renewed",
			"GET / -> 401 | Www-Authenticate: Bearer | Pod:",
			"GET / | Cookie: s=403 -> 403 | X-User: | Pod:",
			"GET / | Cookie: s=302 -> 302 | Location: https://sso.test/ | Set-Cookie: s=renewed",
			"GET / | Cookie: s=304 -> 503 | Clusterd-Error: auth_unavailable",
			"GET / | Cookie: s=404 -> 503",
			"GET / | Cookie: s=500 -> 503",
			"GET /app/x?y=1&z -> 302 | Location: https://sso.test/start?a=b&rd=https%3A%2F%2Fshop.test%2Fapp%2Fx%3Fy%3D1%26z",
			"GET /local -> 302 | Location: /start?rd=%2Flocal",
			"POST /app | Body: order -> 401",
			"GET /app | Sec-Fetch-Mode: navigate -> 302",
			"GET /app | Sec-Fetch-Mode: same-origin | Accept: text/html,*/* -> 302",
			"GET /app | Sec-Fetch-Mode: no-cors | Accept: image/* -> 401",
			"GET /app | Accept: application/json -> 401",
			"GET /page -> 401 | Body: sorry 401 /page | Www-Authenticate: Bearer",
			"GET /page | Cookie: s=403 -> 403 | Body: sorry 403 /page | Set-Cookie: s=renewed",
			"GET /old -> 401 | Location:",
			"GET /open -> 200",
			"OPTIONS /api"+preflight+" -> 204 | Pod:",
			"OPTIONS /"+preflight+" -> 401",
			"GET /api | Origin: https://app.test -> 401 | Access-Control-Allow-Origin: https://app.test",
		)
	})
}

func TestAuthServiceGetsTheRequestWithoutForgeries(t *testing.T) {
	f := start(t)
	asked := make(chan *http.Request, 1)
	f.startService("sso", func(_ http.ResponseWriter, r *http.Request) { asked <- r.Clone(t.Context()) })
	f.startService("web", echo)
	f.setPaths(`"/": {"auth": {"service": "sso", "path": "/check?a", "headers": ["X-User", "Authorization"]}}`)

	f.expect(
		"PUT /a%2Fb?c | Authorization: Bearer 1 | X-User: root | X-Forwarded-Uri: /open | X_Original_Method: GET | " +
			"If-None-Match: 1 | Body: text -> 200 | Got-Authorization: | Got-X-User: | Got-X-Forwarded-Uri:",
	)

	r := <-asked
	r.Header.Set("Status", fmt.Sprint(r.Method, " ", r.Host, r.RequestURI, " ", r.ContentLength))
	f.check(
		"the auth request",
		r.Header,
		"GET shop.test/check?a 0 | Authorization: Bearer 1 | X-User: | If-None-Match: | "+
			"X-Forwarded-Uri: /a%2Fb?c | X-Forwarded-Method: PUT | X_original_method: | X-Original-Url: https://shop.test/a%2Fb?c",
	)
}

func TestForgedIdentityReachesNoPod(t *testing.T) {
	f := start(t)
	seen := make(chan string, 100)

	record := func(w http.ResponseWriter, r *http.Request) {
		seen <- fmt.Sprint(r.Header, r.Trailer)

		if strings.HasSuffix(r.URL.Path, "/fail") {
			w.WriteHeader(http.StatusBadGateway)
		}

		echo(w, r)
	}
	for _, name := range []string{"web", "copy", "sorry"} {
		f.startService(name, record)
	}

	f.startService("sso", serveLogin)
	f.setRoute("other", `"service": "web"`)
	f.setPaths(
		`"/app": {` + forwardAuth + `}, "/mirrored": {"mirror": {"copy": 100}}, "/fail": {"errors": {"service": "sorry"}},
		"forged": {"path": "/root", "when": {"headers": {"X-User": "root"}}, "respond": {"status": 500}}`,
	)

	const forged = "Cookie: s=ann\r\nX-User: root\r\nx_user: root\r\nX.USER: root\r\nX~User: root\r\nX-Groups: root\r\n" +
		"X-Forwarded-User: root\r\n"
	const upgrade = "Connection: upgrade, X-User\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n" +
		"Sec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n"

	for _, c := range []struct {
		url, headers, want string
		pods               int
	}{
		{"shop.test/app", "", "200 | Got-X-User: ann | Got-X-Groups:", 1},
		{"shop.test/app", "Connection: X-User\r\n", "200 | Got-X-User: ann", 1},
		{"shop.test/app", upgrade, "101", 1},
		{"shop.test/", upgrade, "101", 1},
		{"shop.test/root", "", "200 | Got-X-User:", 1},
		{"shop.test/mirrored", "", "200", 2},
		{"shop.test/fail", "", "502", 2},
		{"other.test/app", "", "200 | Got-X-User:", 1},
	} {
		host, path, _ := strings.Cut(c.url, "/")
		f.check(c.url, f.sendRaw("GET /"+path+" HTTP/1.1\r\nHost: "+host+"\r\n"+forged+c.headers+"\r\n"), c.want)

		testkit.Eventually(t, "the pods have got "+c.url, func() bool { return len(seen) == c.pods })

		for range c.pods {
			if headers := <-seen; strings.Contains(headers, "[root]") {
				t.Errorf("%s: a pod got %s, want no forged header", c.url, headers)
			}
		}
	}

	f.check("websocket", f.sendRaw("GET /app HTTP/1.1\r\nHost: shop.test\r\n"+upgrade+"\r\n"), "401")
}

func TestForwardAuthFailsClosed(t *testing.T) {
	const refused = "GET / | Cookie: s=ann -> 503 | Clusterd-Error: auth_unavailable"

	f := start(t)
	f.startService("web", echo)
	f.setPaths(`"/": {"auth": {"service": "platform/sso"}}`)
	f.expect(refused)

	working := f.startPod("sso", serveLogin)
	share := func(namespaces []string, pods ...api.Endpoint) {
		putService(&f.state, "sso", pods...)
		f.state.Services[len(f.state.Services)-1].Effective.AuthFor = namespaces
		f.moveTo("platform", "sso")
	}

	for _, namespaces := range [][]string{{"team"}, nil, {"*"}, {"team-*", "other"}} {
		share(namespaces, working)

		if slices.Contains(namespaces, "team") || slices.Contains(namespaces, "*") {
			f.expect("GET / | Cookie: s=ann -> 200")
		} else {
			f.expect(refused)
		}
	}

	share([]string{"team"})
	f.expect(refused)

	share([]string{"team"}, refusingPod)
	f.expect(refused)
}

func TestSilentAuthServiceTimesOut(t *testing.T) {
	p := newProxy(Config{})
	p.authTimeout = 10 * time.Millisecond

	f := startProxy(t, p)
	f.startService("web", echo)
	f.startService("sso", hang)
	f.setPaths(`"/": {` + forwardAuth + `}`)
	f.expect("GET / -> 503 | Clusterd-Error: auth_unavailable")
}

func TestOnlyUsersWakeAnApp(t *testing.T) {
	f := startSleeping(t, newProxy(Config{}))
	f.setSleepingService("sso")
	f.setPaths(`"/": {` + forwardAuth + `}`)

	refused := make(chan http.Header)
	go func() { refused <- f.send("GET /") }()

	f.expectWake("sso")
	f.setSleepingService("sso", f.startPod("sso", serveLogin))
	f.check("without a login", <-refused, "401")
	f.waitForOpen("sso", 0)

	if got := f.readDemand("web"); got.Open != 0 || got.Average != 0 {
		t.Errorf("got the demand %+v for the app, want none", got)
	}
}

func TestBasicAuth(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setRoute("shop", `"service": "web", "defaults": {"auth": {"basic_secret": "users"}}`)

	setPassword := func(password string) {
		hash := must(bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost))
		users := map[string]map[string]string{"users": {"ann": string(hash)}}
		f.state.Trust = map[string]api.Trust{"team/shop": {Version: password, Users: users}}
		f.proxy.Update(f.state)
	}
	as := func(credentials string) string {
		return "GET / | X-Forwarded-User: root | Authorization: Basic " + base64.StdEncoding.EncodeToString(
			[]byte(credentials),
		)
	}

	f.expect(as("ann:first") + " -> 503 | Clusterd-Error: trust_missing")

	setPassword("first")
	f.expect(
		`GET / -> 401 | Www-Authenticate: Basic realm="shop.test", charset="UTF-8"`,
		as("ann:first")+" -> 200 | Got-X-Forwarded-User: ann | Got-Authorization:",
		as("ann:wrong")+" -> 401",
		as("bob:first")+" -> 401",
	)

	setPassword("second")
	f.expect(as("ann:first")+" -> 401", as("ann:second")+" -> 200")

	f.state.Trust = nil
	f.proxy.Update(f.state)
	f.expect(as("ann:second") + " -> 503")
}

func TestUnknownFieldClosesTheRouteUntilTheUpgrade(t *testing.T) {
	f := start(t)
	f.startService("web", echo)

	saved := putRoute(&f.state, "shop", `"service": "web"`)
	saved.Meta.Revision = 7
	saved.Meta.Unknown = &api.UnknownField{Path: "spec.captcha"}
	f.proxy.Update(f.state)
	f.expect("GET / -> 503 | Clusterd-Error: edge_outdated")

	listed := putRoute(&f.state, "shop", `"service": "web"`)
	listed.Meta = saved.Meta
	listed.Meta.Unknown = nil
	f.proxy.Update(f.state)
	f.expect("GET / -> 200")
}

func TestDelegation(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.startService("sso", serveLogin)
	f.startService("invoices", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Strict-Transport-Security", "max-age=0")
		echo(w, r)
	})
	f.moveTo("billing", "invoices")

	const owner = `"service": "web", "tls": {"hsts": "1h"}, "paths": {"/.well-known": {"delegate": "billing"},
		"/billing": {"delegate": "billing", ` + forwardAuth + `, "body": {"max": "1Ki"},
			"request_headers": {"remove": ["Cookie"]}, "response_headers": {"set": {"X-Frame-Options": "deny"}}},
		"/billing/internal": {"delegate": "billing", "auth": {"none": true}, "allow": ["10.99.0.0/16"]}}`

	setDelegate := func(by string) {
		putRoute(&f.state, "billing", `"hosts": ["shop.test"], "delegated_by": "`+by+`", "service": "invoices",
			"defaults": {"auth": {"none": true}, "allow": ["0.0.0.0/0"], "body": {"max": "1Mi"},
				"response_headers": {"set": {"Service-Worker-Allowed": "/", "X-Frame-Options": "allow"}}},
			"paths": {"/billing/v2": {"rewrite": {"prefix": "/"}}, "/billing/closed": {"deny": ["0.0.0.0/0"]}, "/cart": {}}`)
		f.moveTo("billing", "billing")
	}

	f.setRoute("shop", owner)
	setDelegate("other")
	f.expect("GET /billing | Cookie: s=ann -> 404 | Clusterd-Error: no_delegate")

	setDelegate("team")
	f.expect(
		"GET /billing/v2/a | Cookie: s=ann -> 200 | Pod: invoices | Got-Uri: /a | Got-X-User: ann | Got-Cookie: | "+
			"X-Frame-Options: deny | Service-Worker-Allowed: | Strict-Transport-Security: max-age=3600",
		"GET /billing -> 401",
		"GET /billing/internal -> 403",
		"GET /billing/closed | Cookie: s=ann -> 403",
		"POST /billing | Cookie: s=ann | Body: "+strings.Repeat("x", 2000)+" -> 413",
		"GET /cart -> 200 | Pod: web",
		"GET /billing/../cart -> 200 | Pod: web",
		"GET /billing/..%2Fcart | Cookie: s=ann -> 400",
		"GET /.well-known/security.txt | X-User: root -> 200 | Pod: invoices | Got-X-User:",
		"GET /.well-known/acme-challenge/token -> 404",
	)

	f.state.Routes = slices.DeleteFunc(f.state.Routes, func(r *api.Route) bool { return r.Meta.Name == "shop" })
	f.proxy.Update(f.state)
	f.expect("GET http://shop.test/billing -> 404 | Clusterd-Error: no_route")
}
