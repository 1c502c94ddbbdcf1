//go:build linux

package edge

import (
	"bufio"
	"compress/gzip"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/net/limit"
)

// serveText answers with as many bytes as the query says, and with the request's headers that start with Set-.
func serveText(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "text/html; charset=utf-8")
	w.Header().Set("Content-Length", r.URL.RawQuery)
	w.Header().Set("Etag", `"1"`)

	for name, values := range r.Header {
		if name, ok := strings.CutPrefix(name, "Set-"); ok {
			w.Header()[name] = values
		}
	}

	_, _ = io.WriteString(w, large[:must(strconv.Atoi(r.URL.RawQuery))])
}

func TestCompression(t *testing.T) {
	forEachProtocol(t, func(t *testing.T, f *fixture) {
		f.setPaths(
			`"/on": {"compress": true}, "/vary": {"compress": true, "response_headers": {"set": {"Vary": "Cookie"}}}`,
		)
		f.startService("web", serveText)

		const get = "GET /on?2000 | Accept-Encoding: gzip"
		const plain = ` -> 200 | Content-Encoding: | Etag: "1"`
		f.expect(
			get+` -> 200 | Content-Encoding: gzip | Etag: W/"1-clusterd" | Vary: Accept-Encoding`,
			get+` | Set-Etag: W/"1" | Set-Vary: Accept-Encoding -> 200 | Etag: W/"1" | Vary: Accept-Encoding`,
			get+", zstd | Set-Content-Type: application/problem+json -> 200 | Content-Encoding: zstd",
			get+" | Set-Content-Encoding: br -> 200 | Content-Encoding: br",
			get+" | Set-Content-Type: text/event-stream"+plain,
			get+" | Set-Content-Type: application/grpc-web+json"+plain,
			get+" | Set-Content-Type: image/png"+plain,
			get+" | Set-Cache-Control: public, no-transform"+plain,
			get+" | Range: bytes=0-"+plain,
			"GET /on?2000 | Accept-Encoding: identity"+plain+" | Vary: Accept-Encoding",
			"GET /on?1000 | Accept-Encoding: gzip"+plain,
			"GET /?2000 | Accept-Encoding: gzip"+plain+" | Vary:",
			"HEAD /on?2000 | Accept-Encoding: gzip"+plain,
			"GET /vary?2000 | Accept-Encoding: gzip -> 200 | Vary: Cookie,Accept-Encoding")

		packed := f.send("GET /on?300000 | Accept-Encoding: gzip").Get("Body")
		if got, err := io.ReadAll(must(gzip.NewReader(strings.NewReader(packed)))); string(got) != large[:300_000] {
			t.Errorf("got %d bytes (%v), want the pod's 300000", len(got), err)
		}
	})
}

func TestTagsOfCompressedResponsesWorkInConditions(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"compress": true}`)
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Etag", `"1"`)
		w.Header().Set("Got-If-Match", r.Header.Get("If-Match"))
		http.ServeContent(w, r, "a.html", time.Time{}, strings.NewReader(large[:2000]))
	})

	const get = "GET / | Accept-Encoding: gzip"

	tag := f.send(get).Get("Etag")
	f.expect(
		get+" | If-None-Match: "+tag+" -> 304 | Vary: Accept-Encoding | Etag: "+tag,
		`GET / | If-None-Match: "1" -> 304 | Etag: "1"`,
		get+" | Range: bytes=10- | If-Range: "+tag+" -> 200",
		"PUT / | If-Match: "+tag+" -> 200",
		`PUT / | If-Match: W/"0", `+tag+` -> 200 | Got-If-Match: W/"0", "1"`,
		`PUT / | If-Match: W/"1" -> 412`,
	)
}

func TestCompressedStreamIsNeitherHeldNorCompleted(t *testing.T) {
	f := start(t)
	f.setPaths(`"/": {"compress": true}`)

	received := make(chan bool)
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Type", "text/plain")
		fmt.Fprintln(w, "first")
		_ = http.NewResponseController(w).Flush()
		<-received
		abort(w, r)
	})

	resp := must(f.client.Get("https://shop.test/"))
	defer resp.Body.Close()

	lines := bufio.NewReader(resp.Body)
	if line, err := lines.ReadString('\n'); line != "first\n" || !resp.Uncompressed {
		t.Errorf("got %q (%v, compressed: %t), want first, compressed", line, err, resp.Uncompressed)
	}

	close(received)

	if _, err := io.ReadAll(lines); err == nil {
		t.Error("a response that broke off looks complete")
	}
}

func TestResponsesStayPlainWithoutAnEncoder(t *testing.T) {
	p := newProxy(Config{})
	p.encoders = limit.NewShares[string](0)
	f := startProxy(t, p)
	f.setPaths(`"/": {"compress": true}`)
	f.startService("web", serveText)
	f.expect("GET /?2000 | Accept-Encoding: gzip -> 200 | Content-Encoding: | Body: " + large[:2000])
}
