//go:build linux

package edge

import (
	"net/http"
	"net/url"
)

// healthPath tells a load balancer whether to send requests to this node.
const healthPath = "/healthz"

var errDraining = &failure{
	status:  http.StatusServiceUnavailable,
	reason:  "draining",
	message: "This node is being drained or stopped. Use another one.",
}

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
