//go:build linux

package edge

import (
	"context"
	"io"
	"net/http"
	"strconv"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestRespond(t *testing.T) {
	forEachProtocol(t, func(_ *testing.T, f *fixture) {
		f.setPaths(`"/": {"respond": {"status": 503, "body": "<!DOCTYPE html>down"},
				"response_headers": {"set": {"Retry-After": "60"}}},
			"/robots.txt": {"respond": {"body": "Disallow: /"}},
			"/json": {"respond": {"body": "{}", "content_type": "application/json"}},
			"/empty": {"respond": {"status": 204}},
			"/inner": {"respond": {"body": "inner"}, "allow": ["10.0.0.0/8"]}`)
		f.expect(
			"POST / | Body: a -> 503 | Body: <!DOCTYPE html>down | Content-Type: text/html; charset=utf-8"+
				" | Cache-Control: no-store | Retry-After: 60 | Clusterd-Error:",
			"HEAD / -> 503 | Body:",
			"GET /robots.txt -> 200 | Body: Disallow: / | Content-Type: text/plain; charset=utf-8 | Cache-Control:",
			"GET /json -> 200 | Content-Type: application/json",
			"GET /empty -> 204",
			"GET /inner -> 403",
		)
	})
}

// serveSorry is a service with error pages.
func serveSorry(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/html")
	w.Header().Set("Cache-Control", "max-age=3600")

	switch r.URL.Path {
	case "/missing":
		w.WriteHeader(http.StatusNotFound)
	case "/cut":
		w.Header().Set("Content-Length", "1000")
	}

	_, _ = io.WriteString(w, "sorry "+r.Header.Get("X-Code")+" "+r.Header.Get("X-Original-Uri")+r.Header.Get("Cookie"))
}

func TestErrorPages(t *testing.T) {
	forEachProtocol(t, func(_ *testing.T, f *fixture) {
		f.startService("sorry", serveSorry)
		f.setService("empty")
		f.startService("web", func(w http.ResponseWriter, r *http.Request) {
			status, _ := strconv.Atoi(r.URL.RawQuery)
			w.Header().Set("Retry-After", "5")
			w.Header().Set("Etag", `"a"`)
			w.WriteHeader(status)
			_, _ = io.WriteString(w, "own")
		})
		f.setRoute("shop", `"service": "web", "defaults": {"errors": {"service": "sorry"}}, "paths": {
			"/empty": {"service": "empty", "rewrite": {"prefix": "/"}},
			"/api": {"errors": {}},
			"/inner": {"allow": ["10.0.0.0/8"], "errors": {"statuses": [403], "service": "sorry"}},
			"/missing": {"errors": {"service": "sorry", "path": "/missing"}},
			"/cut": {"errors": {"service": "sorry", "path": "/cut"}},
			"/none": {"service": "empty", "errors": {"service": "empty"}}}`)
		f.expect(
			"GET /?503 | Cookie: a=b -> 503 | Body: sorry 503 /?503 | Content-Type: text/html | Retry-After: 5"+
				" | Etag: | Cache-Control: no-store",
			"POST /empty/a | Body: a -> 503 | Body: sorry 503 /empty/a | Clusterd-Error: no_ready_pods",
			"GET /inner -> 403 | Body: sorry 403 /inner",
			"HEAD /?502 -> 502 | Body:",
			"GET /?500 -> 500 | Body: own",
			"GET /api?503 -> 503 | Body: own",
			"POST /?503 | Content-Type: application/grpc -> 503 | Body: own",
			"GET /missing?503 -> 503 | Body: own",
			"GET /cut?503 -> 503 | Body: own",
			"GET /none -> 503 | Content-Type: text/plain; charset=utf-8 | Clusterd-Error: no_ready_pods",
		)
	})
}

func TestErrorPageOfAServiceThatTheRouteHasLeftIsNotFetched(t *testing.T) {
	f := start(t)
	f.startService("sorry", serveSorry)
	f.setPaths(`"/": {"errors": {"service": "sorry"}}`)

	arrived := make(chan bool, 1)
	busy, resume := context.WithCancel(t.Context())
	f.startService("web", func(w http.ResponseWriter, _ *http.Request) {
		arrived <- true

		<-busy.Done()
		w.WriteHeader(http.StatusServiceUnavailable)
	})

	defer f.expectLater(1, "POST / -> 503 | Pod: web | Body:")()
	defer resume()

	testkit.Receive(t, "the request arrives", arrived)
	f.setPaths("")
	f.setService("sorry")
}
