//go:build linux

package edge

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/series"
)

// TakeTraffic returns the requests of each route and app since the previous call, for the plots of the console.
func (p *Proxy) TakeTraffic() series.Counts { return p.traffic.Take() }

// countTraffic counts a request of a route that has ended after some seconds.
func (x *exchange) countTraffic(failed *failure, seconds float64) {
	if x.route == nil {
		return
	}

	target := series.Target{Namespace: x.route.namespace, Route: x.route.name}
	if x.backend != nil {
		target.App = api.Deref(x.backend.app.Load())
	}

	// A response that breaks off has begun with another status.
	status := x.status
	if failed != nil {
		status = failed.status
	}

	x.proxy.traffic.Add(target, status, seconds, x.status != http.StatusSwitchingProtocols)
}
