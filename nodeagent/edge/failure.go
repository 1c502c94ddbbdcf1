//go:build linux

package edge

import "net/http"

// errorHeader has the reason in the error responses of the edge itself.
const errorHeader = "Clusterd-Error"

// failure is why the edge did not serve a request. Anyone can read it, so it names no
// service, pod or address. The access log has those.
type failure struct {
	status  int
	reason  string
	message string
}

func (f *failure) Error() string { return f.reason + ": " + f.message }

// statusClientClosed is the status that nginx logs if the client did not wait.
const statusClientClosed = 499

var (
	errBadRequest = &failure{
		http.StatusBadRequest,
		"bad_request",
		"The method, host or URL is invalid or ambiguous.",
	}
	errBadBody = &failure{
		http.StatusBadRequest,
		"bad_body",
		"The request body is malformed, incomplete or too slow.",
	}
	errAddressDenied = &failure{http.StatusForbidden, "address_denied", "The route does not allow your address."}
	errAccessDenied  = &failure{
		http.StatusForbidden,
		"access_denied",
		"The access rules of the app do not allow your address.",
	}
	errNoRoute     = &failure{http.StatusNotFound, "no_route", "No route has this host."}
	errNoRule      = &failure{http.StatusNotFound, "no_rule", "No rule of the route matches this request."}
	errMisdirected = &failure{
		http.StatusMisdirectedRequest,
		"misdirected",
		"The TLS connection is for another host. Open a new connection.",
	}
	errRateLimited = &failure{
		http.StatusTooManyRequests,
		"rate_limited",
		"Your address has sent too many requests. Try again later.",
	}
	errTooManyOpen = &failure{
		http.StatusTooManyRequests,
		"too_many_open",
		"Your address has too many open requests.",
	}
	errClientClosed = &failure{
		statusClientClosed,
		"client_closed",
		"The client closed the connection, or stopped reading.",
	}
	errServiceMissing = &failure{
		http.StatusInternalServerError,
		"service_missing",
		"The service of the route, or its port, does not exist.",
	}
	errPodUnreachable = &failure{
		http.StatusBadGateway,
		"pod_unreachable",
		"No pod of the service accepted the connection.",
	}
	errPodFailed = &failure{
		http.StatusBadGateway,
		"pod_failed",
		"The connection to the pod broke, or its response was invalid.",
	}
	errNoReadyPods = &failure{http.StatusServiceUnavailable, "no_ready_pods", "The service has no ready pod."}
	errOverloaded  = &failure{
		http.StatusServiceUnavailable,
		"overloaded",
		"The service has too many open requests. Try again later.",
	}
	errTimeout = &failure{
		http.StatusGatewayTimeout,
		"timeout",
		"The service did not answer within the timeout of the route.",
	}
)
