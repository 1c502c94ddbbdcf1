//go:build linux

package edge

import (
	"cmp"
	"io"
	"net/http"
	"net/url"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const plainText = "text/plain; charset=utf-8"

// respond sends a response of the edge itself.
func (x *exchange) respond(status int, text string) { x.respondWith(status, plainText, text) }

func (x *exchange) respondWith(status int, contentType, text string) {
	if text != "" {
		x.w.Header().Set("Content-Type", contentType)
	}

	_ = x.control.SetWriteDeadline(time.Now().Add(x.proxy.stallTimeout))
	x.writeHeader(status)

	n, _ := io.WriteString(x.w, text)
	x.bytes = int64(n)
}

// respondWithFailure sends the error page of the rule, or else the text of the failure.
func (x *exchange) respondWithFailure(failed *failure) {
	header := x.w.Header()
	header.Set(errorHeader, failed.reason)
	header.Set("Cache-Control", "no-store")
	header[requestIDHeader] = x.id[:]

	hasPage := x.tryErrorPage(failed.status, nil)
	if !hasPage {
		x.respond(failed.status, failed.Error()+"\n")
	}
}

func (x *exchange) redirectToHTTPS() {
	x.redirect(http.StatusPermanentRedirect, "https://"+x.host+x.url.RequestURI())
}

func (x *exchange) redirect(status int, location string) {
	x.w.Header().Set("Location", location)
	x.respond(status, "")
}

// respondAsDeclared sends the response of a rule with respond.
func (x *exchange) respondAsDeclared(r *api.RouteResponse) {
	if *r.Status >= http.StatusInternalServerError { // maintenance must end with the rule
		x.w.Header().Set("Cache-Control", "no-store")
	}

	x.respondWith(*r.Status, cmp.Or(r.ContentType, detectTextType(r.Body)), r.Body)
}

func detectTextType(text string) string {
	const sniffLength = 512

	detected := http.DetectContentType([]byte(text[:min(len(text), sniffLength)]))
	if strings.HasPrefix(detected, "text/html") {
		return detected
	}

	return plainText
}

// healthPath tells a load balancer whether to send requests to this node.
const healthPath = "/healthz"

// serveWithoutRoute answers a request whose host has no route. Only a health check that names no
// host succeeds, or the monitor of a deleted route would stay green.
func (x *exchange) serveWithoutRoute() *failure {
	host := &url.URL{Host: x.in.Host}

	isByAddress := host.Host == "" || parseAddress(host.Hostname()).IsValid()
	if !isByAddress || x.url.Path != healthPath {
		return errNoRoute
	}

	if x.table.isDraining || x.proxy.isStopping.Load() {
		return errDraining
	}

	x.w.Header().Set("Cache-Control", "no-store")
	x.respond(http.StatusOK, "ok\n")

	return nil
}

// writeHeader adds the headers of the edge and the rule, and begins the response.
func (x *exchange) writeHeader(status int) {
	header := x.w.Header()
	x.setHostHeaders(header)
	x.preventCaching(header)
	x.addLoginCookies(header)
	x.applyResponseSettings(x.rule)

	if x.delegator != nil {
		x.restrictDelegate(header)
	}

	switch {
	case status == http.StatusSwitchingProtocols:
		respellWebSocketHeaders(header)
	case x.in.ProtoMajor == 1 && x.body != nil && !x.body.isComplete.Load():
		_ = x.control.EnableFullDuplex() // or the server would discard the rest of the body
		header.Set("Connection", "close")
	case hasDoubtfulFraming(x.in), x.in.ProtoMajor < 3 && x.proxy.isStopping.Load():
		header.Set("Connection", "close") // GOAWAY in HTTP/2
	}

	x.status = status
	x.w.WriteHeader(status)
}

// setHostHeaders sets the headers that apply to all paths of the host.
func (x *exchange) setHostHeaders(header http.Header) {
	if x.in.TLS != nil && x.table.hasHTTP3 {
		header["Alt-Svc"] = x.proxy.altSvc
	}

	x.setHSTS(header)
}

// applyResponseSettings changes the headers of the response as a rule says, which may be nil.
func (x *exchange) applyResponseSettings(r *rule) {
	if r == nil {
		return
	}

	if r.CORS != nil {
		x.setCORSHeaders(r.CORS)
	}

	changeHeaders(x.w.Header(), r.ResponseHeaders)
}
