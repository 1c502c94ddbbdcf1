//go:build linux

package edge

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"net/http"
	"testing"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const (
	fixedPorts      = "routes answer on ports 80 and 443; other ports belong to services"
	filtersPerRule  = "filters belong to a rule, not to one of its weighted services; use rules with when"
	noGatewayObject = "there is no Gateway object: routes have the hosts and certificates, and the network has the addresses"
)

// gatewayFeatures has the features of the Kubernetes Gateway API for HTTP, by their names in
// its package features (August 2026). The core feature HTTPRoute has several rows.
//
// The route shop has the given paths and the service web. The services web and api echo.
var gatewayFeatures = []struct {
	name        string
	paths       string
	prepare     func(*fixture)
	exchanges   []string
	test        func(*fixture)
	unsupported string // the reason
}{
	{
		name:    "HTTPRoute/Hostnames",
		prepare: addWildcardRoute,
		exchanges: []string{
			"GET / -> 200 | Pod: web | Got-Host: shop.test",
			"GET http://SHOP.test.:8080/ -> 200 | Pod: web",
			"GET https://a.test/ -> 200 | Pod: api",
			"GET https://a.shop.test/ -> 200 | Pod: api",
			"GET http://test/ -> 404 | Clusterd-Error: no_route",
		},
	},
	{
		name:  "HTTPRoute/PathPrefix",
		paths: `"/api/": {"service": "api"}`,
		exchanges: []string{
			"GET /api -> 200 | Pod: api",
			"GET /api/cart?a=1;b -> 200 | Pod: api | Got-Uri: /api/cart?a=1;b",
			"GET /apis -> 200 | Pod: web",
			"GET /API -> 200 | Pod: web",
		},
	},
	{
		name:  "HTTPRoute/ExactPath",
		paths: `"/": {"exact": true, "service": "api"}, "/a": {"exact": true, "service": "api"}`,
		exchanges: []string{
			"GET / -> 200 | Pod: api", "GET /a -> 200 | Pod: api", "GET /a/ -> 200 | Pod: web",
		},
	},
	{
		name:  "HTTPRoute/HeaderMatching",
		paths: `"/": {"when": {"headers": {"version": "2", "host": "shop.test"}}, "service": "api"}`,
		exchanges: []string{
			"GET / | Version: 2 -> 200 | Pod: api", "GET / | Version: 22 -> 200 | Pod: web", "GET / -> 200 | Pod: web",
		},
	},
	{
		name: "HTTPRoute/Precedence",
		paths: `
		"a": {"path": "/", "when": {"query": {"q": "1"}}, "rewrite": {"path": "/query"}},
		"b": {"path": "/", "when": {"headers": {"H": "1"}}, "rewrite": {"path": "/header"}},
		"c": {"path": "/", "when": {"methods": ["PUT"]}, "rewrite": {"path": "/method"}},
		"d": {"path": "/x", "rewrite": {"path": "/longer"}},
		"e": {"path": "/x", "exact": true, "rewrite": {"path": "/exact"}}`,
		exchanges: []string{
			"PUT /x?q=1 | H: 1 -> 200 | Got-Uri: /exact?q=1",
			"PUT /x/y?q=1 | H: 1 -> 200 | Got-Uri: /longer?q=1",
			"PUT /?q=1 | H: 1 -> 200 | Got-Uri: /method?q=1",
			"GET /?q=1 | H: 1 -> 200 | Got-Uri: /header?q=1",
			"GET /?q=1 -> 200 | Got-Uri: /query?q=1",
		},
	},
	{
		name:    "HTTPRoute/NoMatch",
		prepare: func(f *fixture) { f.setRoute("shop", `"paths": {"/a": {"service": "web"}}`) },
		exchanges: []string{
			"GET /b -> 404 | Clusterd-Error: no_rule",
		},
	},
	{
		name:  "HTTPRoute/Weight",
		paths: `"/": {"services": {"web": 80, "api": 20, "off": 0}}`,
		test: func(f *fixture) {
			if got := f.count(400, "GET /", "Pod"); len(got) != 2 || got["api"] < 35 || got["api"] > 135 {
				f.t.Errorf("got %v, want about 320 for web and 80 for api", got)
			}
		},
	},
	{
		name:  "HTTPRoute/RequestHeaderModifier",
		paths: `"/": {"request_headers": {"set": {"x-a": "new"}, "add": {"b": "new"}, "remove": ["c", "user-agent"]}}`,
		exchanges: []string{
			"GET / | X-A: old | X_A: old | B: old | C: old -> 200 | Got-X-A: new | Got-X_a: | Got-B: old,new | Got-C: | Got-User-Agent:",
		},
	},
	{
		name:  "HTTPRoute/RedirectHostAndStatus",
		paths: `"/": {"redirect": {"host": "new.test"}}, "/b": {"redirect": {"host": "new.test", "status": 301}}`,
		exchanges: []string{
			"GET /a?q -> 302 | Location: https://new.test/a?q",
			"GET http://shop.test:8080/b -> 301 | Location: http://new.test:8080/b",
		},
	},
	{
		name:    "HTTPRoute/InvalidBackend",
		paths:   `"/a": {"service": "none"}, "/b": {"port": "none"}`,
		prepare: func(f *fixture) { f.setService("web") },
		exchanges: []string{
			"GET /a -> 500 | Clusterd-Error: service_missing",
			"GET /b -> 500 | Clusterd-Error: service_missing",
			"GET / -> 503 | Clusterd-Error: no_ready_pods",
		},
	},
	{
		name:        "ReferenceGrant",
		unsupported: "a route uses only services and secrets of its own namespace, so that a host has one owner",
	},

	{
		name:  "HTTPRouteQueryParamMatching",
		paths: `"/": {"when": {"query": {"v": "a b"}}, "service": "api"}`,
		exchanges: []string{
			"GET /?x=1&v=a%20b -> 200 | Pod: api", "GET /?V=a%20b -> 200 | Pod: web",
		},
	},
	{
		name:  "HTTPRouteMethodMatching",
		paths: `"/": {"when": {"methods": ["POST", "PUT"]}, "service": "api"}`,
		exchanges: []string{
			"PUT / -> 200 | Pod: api", "GET / -> 200 | Pod: web",
		},
	},
	{
		name:  "HTTPRouteResponseHeaderModification",
		paths: `"/": {"response_headers": {"set": {"got-uri": "new"}, "add": {"pod": "new"}, "remove": ["got-host"]}}`,
		exchanges: []string{
			"GET / -> 200 | Got-Uri: new | Pod: web,new | Got-Host:",
		},
	},
	{
		name:  "HTTPRoutePortRedirect",
		paths: `"/": {"redirect": {"port": 80}}`,
		exchanges: []string{
			"GET / -> 302 | Location: https://shop.test:80/",
			"GET http://shop.test:8080/ -> 302 | Location: http://shop.test/",
		},
	},
	{
		name:      "HTTPRouteSchemeRedirect",
		paths:     `"/": {"redirect": {"scheme": "https"}}`,
		exchanges: []string{"GET http://shop.test:8080/a -> 302 | Location: https://shop.test/a"},
	},
	{
		name:  "HTTPRoutePathRedirect",
		paths: `"/a": {"redirect": {"path": "/new"}}, "/b": {"redirect": {"prefix": "/"}}`,
		exchanges: []string{
			"GET /a/x -> 302 | Location: https://shop.test/new",
			"GET /b//other.test -> 302 | Location: https://shop.test//other.test",
		},
	},
	{
		name:      "HTTPRoute303RedirectStatusCode",
		paths:     `"/": {"redirect": {"host": "new.test", "status": 303}}`,
		exchanges: []string{"POST / | Body: x -> 303"},
	},
	{
		name:      "HTTPRoute307RedirectStatusCode",
		paths:     `"/": {"redirect": {"host": "new.test", "status": 307}}`,
		exchanges: []string{"GET / -> 307"},
	},
	{
		name:      "HTTPRoute308RedirectStatusCode",
		paths:     `"/": {"redirect": {"host": "new.test", "status": 308}}`,
		exchanges: []string{"GET / -> 308"},
	},
	{
		name:      "HTTPRouteHostRewrite",
		paths:     `"/": {"rewrite": {"host": "inner.test"}}`,
		exchanges: []string{"GET / -> 200 | Got-Host: inner.test | Got-X-Forwarded-Host: shop.test"},
	},
	{
		name:  "HTTPRoutePathRewrite",
		paths: `"/": {"rewrite": {"prefix": "/v1/"}}, "/a/b": {"rewrite": {"prefix": "/"}}, "/c": {"rewrite": {"path": "/new"}}`,
		exchanges: []string{
			"GET / -> 200 | Got-Uri: /v1/",
			"GET /x?q -> 200 | Got-Uri: /v1/x?q",
			"GET /a/b -> 200 | Got-Uri: / | Got-X-Forwarded-Prefix: /a/b",
			"GET /%61/b/x%2Fy/ -> 200 | Got-Uri: /x%2Fy/",
			"GET /c/x -> 200 | Got-Uri: /new",
		},
	},
	{
		name:  "HTTPRouteRequestMirror",
		paths: `"/": {"mirror": {"one": 100}}`,
		test:  func(f *fixture) { checkMirrors(f, "one") },
	},
	{
		name:  "HTTPRouteRequestMultipleMirrors",
		paths: `"/": {"mirror": {"one": 100, "two": 100, "none": 100}}`,
		test:  func(f *fixture) { checkMirrors(f, "one", "two") },
	},
	{
		name:  "HTTPRouteRequestPercentageMirror",
		paths: `"/": {"mirror": {"one": 20}}`,
		test: func(f *fixture) {
			copies := make(chan bool, 400)
			f.startService("one", func(http.ResponseWriter, *http.Request) { copies <- true })
			f.count(400, "GET /", "")

			for range 35 {
				testkit.Receive(f.t, "a mirror gets a copy", copies)
			}

			if got := 35 + len(copies); got > 135 {
				f.t.Errorf("%d of 400 requests were mirrored, want about 80", got)
			}
		},
	},
	{
		name:    "HTTPRouteRequestTimeout",
		paths:   `"/": {"timeout": "50ms"}, "/fast": {"timeout": "1m", "service": "api"}`,
		prepare: func(f *fixture) { f.startService("web", hang) },
		exchanges: []string{
			"GET / -> 504 | Clusterd-Error: timeout", "GET /fast -> 200",
		},
	},
	{
		name:    "HTTPRouteBackendTimeout",
		paths:   `"/": {"retry": {"timeout": "50ms", "attempts": 0}}`,
		prepare: func(f *fixture) { f.startService("web", hang) },
		exchanges: []string{
			"GET / -> 504 | Clusterd-Error: timeout",
		},
	},
	{
		name:      "HTTPRouteRetry",
		paths:     `"/": {"retry": {"statuses": [404], "attempts": 1, "backoff": "1ms"}}`,
		prepare:   addBadPod(http.NotFound),
		exchanges: twoGets,
	},
	{
		name:      "HTTPRouteRetryBackendTimeout",
		paths:     `"/": {"retry": {"timeout": "500ms", "attempts": 10}}`,
		prepare:   addBadPod(hang),
		exchanges: twoGets,
	},
	{name: "HTTPRouteRetryConnectionError", prepare: addBadPod(abort), exchanges: twoGets},
	{
		name:  "HTTPRouteBackendProtocolH2C",
		paths: `"/h2": {"protocol": "h2c"}`,
		exchanges: []string{
			"POST /h2 | Body: x -> 200 | Got-Proto: HTTP/2.0 | Got-Host: shop.test | Body: x",
			"GET / -> 200 | Got-Proto: HTTP/1.1",
		},
	},
	{name: "HTTPRouteBackendProtocolWebSocket", test: func(f *fixture) { f.openWebSocket()() }},
	{
		name:      "HTTPRouteNamedRouteRule",
		paths:     `"cart": {"path": "/a", "service": "api"}`,
		exchanges: []string{"GET /a -> 200 | Pod: api"},
	},
	{
		name:  "HTTPRouteCORS",
		paths: `"/": {"when": {"methods": ["PUT"]}, "cors": {"origins": ["https://*.app.test"], "methods": ["PUT"], "expose": ["Pod"], "credentials": true, "max_age": "1m"}}`,
		exchanges: []string{
			"OPTIONS / | Origin: https://a.app.test | Access-Control-Request-Method: PUT | Access-Control-Request-Headers: x-a -> 204 | Pod: | " +
				"Access-Control-Allow-Origin: https://a.app.test | Access-Control-Allow-Methods: PUT | Access-Control-Allow-Headers: x-a | Access-Control-Max-Age: 60",
			"PUT / | Origin: https://a.app.test -> 200 | Access-Control-Allow-Credentials: true | Access-Control-Expose-Headers: Pod | Vary: Origin",
			"PUT / | Origin: https://otherapp.test -> 200 | Access-Control-Allow-Origin: | Vary: Origin",
			"PUT / | Origin: http://a.app.test -> 200 | Access-Control-Allow-Origin:",
		},
	},
	{name: "HTTPRouteBackendRequestHeaderModification", unsupported: filtersPerRule},
	{name: "HTTPRouteBackendURLRewrite", unsupported: filtersPerRule},
	{name: "HTTPRouteBackendRequestRedirect", unsupported: filtersPerRule},
	{name: "HTTPRouteDestinationPortMatching", unsupported: fixedPorts},
	{name: "HTTPRouteParentRefPort", unsupported: fixedPorts},

	{name: "GRPCRoute", paths: `"/grpc.health.v1.Health": {"service": "rpc"}`, test: checkGRPC},
	{
		name:  "GRPCRouteNamedRouteRule",
		paths: `"health": {"path": "/grpc.health.v1.Health", "service": "rpc"}`,
		test:  checkGRPC,
	},
	{
		name:  "GRPCRouteRequestHeaderModifier",
		paths: `"/": {"request_headers": {"set": {"a": "b"}}}`,
		exchanges: []string{
			"POST / | Content-Type: application/grpc -> 200 | Got-Proto: HTTP/2.0 | Got-A: b",
		},
	},

	{
		name: "GatewayHTTPListenerIsolation",
		prepare: func(f *fixture) {
			addWildcardRoute(f)
			f.setRoute("shop", `"paths": {"/a": {"service": "web"}}`)
		},
		exchanges: []string{"GET http://shop.test/b -> 404"},
	},
	{
		name:    "GatewayHTTPSListenerDetectMisdirectedRequests",
		prepare: addWildcardRoute,
		exchanges: []string{
			"GET https://a.test/ | Host: shop.test -> 421",
			"GET / | Host: a.test -> 421",
			"GET https://a.test/ | Host: b.test -> 200",
		},
	},
	{name: "GatewayPort8080", unsupported: fixedPorts},
	{name: "Gateway", unsupported: noGatewayObject},
	{name: "GatewayStaticAddresses", unsupported: noGatewayObject},
	{name: "GatewayAddressEmpty", unsupported: noGatewayObject},
	{name: "GatewayInfrastructurePropagation", unsupported: noGatewayObject},
	{name: "ListenerSet", unsupported: noGatewayObject},
	{
		name: "GatewayFrontendClientCertificateValidation",
		test: func(f *fixture) {
			partners := newAuthority()
			f.trust("shop", partners)
			f.setRoute("shop", requiresClients)
			f.expect("GET / -> none")
			f.useCertificate(new(partners.issue("ann")))
			f.expect("GET / -> 200")
		},
	},
	{
		name:        "GatewayFrontendClientCertificateValidationInsecureFallback",
		unsupported: "a client certificate can be optional, but an invalid one is refused",
	},
	{name: "GatewayBackendClientCertificate", unsupported: "the edge shows no certificate to pods"},
	{
		name:      "BackendTLSPolicy",
		paths:     `"/": {"protocol": "https", "verify": {"ca": "trust/ca.crt"}}`,
		prepare:   useTLSPod,
		exchanges: []string{"GET / -> 200 | Got-Name: web"},
	},
	{name: "BackendTLSPolicySANValidation", unsupported: "verify has one name, which is also the server name"},
}

func TestGatewayAPI(t *testing.T) {
	t.Parallel()

	for _, feature := range gatewayFeatures {
		if feature.unsupported != "" {
			continue
		}

		t.Run(feature.name, func(t *testing.T) {
			f := start(t)
			f.startService("web", echo)
			f.startService("api", echo)
			f.setPaths(feature.paths)

			if feature.prepare != nil {
				feature.prepare(f)
			}

			f.expect(feature.exchanges...)

			if len(feature.exchanges) == 0 {
				feature.test(f)
			}
		})
	}
}

// twoGets reach both pods of a service, because the edge uses round robin.
var twoGets = []string{"GET / -> 200 | Pod: good", "GET / -> 200 | Pod: good"}

func abort(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }

func addBadPod(handler http.HandlerFunc) func(*fixture) {
	return func(f *fixture) { f.setService("web", f.startPod("good", echo), f.startPod("bad", handler)) }
}

func addWildcardRoute(f *fixture) { f.setRoute("all", `"hosts": ["*.test"], "service": "api"`) }

func useTLSPod(f *fixture) {
	inner := newAuthority()
	f.trust("shop", inner)
	f.setService("web", f.startTLSPod("web", inner.issue("web")))
}

// checkMirrors uses mirrors that never answer.
func checkMirrors(f *fixture, services ...string) {
	copies := make(chan string, len(services))
	for _, name := range services {
		f.startService(name, func(w http.ResponseWriter, r *http.Request) {
			copies <- fmt.Sprintf("%s %s %s", r.Method, r.URL, must(io.ReadAll(r.Body)))
			hang(w, r)
		})
	}

	f.expect("POST /a | Body: text -> 200 | Pod: web | Body: text")

	for range services {
		if got := testkit.Receive(f.t, "a mirror gets a copy", copies); got != "POST /a text" {
			f.t.Errorf("a mirror got %q, want POST /a text", got)
		}
	}
}

// checkGRPC makes a call, a call that fails and a streaming call, with and without TLS.
func checkGRPC(f *fixture) {
	server := grpc.NewServer()
	service := health.NewServer()
	l := listen()
	healthpb.RegisterHealthServer(server, service)
	go func() { _ = server.Serve(l) }()
	defer server.Stop()
	f.setService("rpc", newEndpoint("rpc", l.Addr()), refusingPod)
	ctx, cancel := context.WithTimeout(f.t.Context(), testkit.Timeout)
	defer cancel()

	for address, security := range map[string]credentials.TransportCredentials{
		f.listeners.HTTP.Addr().String():  insecure.NewCredentials(),
		f.listeners.HTTPS.Addr().String(): credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}),
	} {
		conn := must(grpc.NewClient(address, grpc.WithAuthority("shop.test"), grpc.WithTransportCredentials(security)))
		defer conn.Close()

		client := healthpb.NewHealthClient(conn)
		for name, want := range map[string]codes.Code{"": codes.OK, "unknown": codes.NotFound} {
			if _, err := client.Check(ctx, &healthpb.HealthCheckRequest{Service: name}); status.Code(err) != want {
				f.t.Errorf("check of %q: got %v, want %v", name, err, want)
			}
		}

		stream := must(client.Watch(ctx, &healthpb.HealthCheckRequest{Service: address}))
		must(stream.Recv())
		service.SetServingStatus(address, healthpb.HealthCheckResponse_SERVING)

		if got, err := stream.Recv(); got.GetStatus() != healthpb.HealthCheckResponse_SERVING {
			f.t.Errorf("the stream returned %v (%v), want SERVING", got, err)
		}
	}
}
