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
		status:  http.StatusBadRequest,
		reason:  "bad_request",
		message: "The method, host or URL is invalid or ambiguous.",
	}
	errBadBody = &failure{
		status:  http.StatusBadRequest,
		reason:  "bad_body",
		message: "The request body is malformed, incomplete or too slow.",
	}
	errAddressDenied = &failure{
		status:  http.StatusForbidden,
		reason:  "address_denied",
		message: "The route does not allow your address.",
	}
	errAccessDenied = &failure{
		status:  http.StatusForbidden,
		reason:  "access_denied",
		message: "The access rules of the app do not allow your address.",
	}
	errNoRoute = &failure{
		status:  http.StatusNotFound,
		reason:  "no_route",
		message: "No route has this host.",
	}
	errNoRule = &failure{
		status:  http.StatusNotFound,
		reason:  "no_rule",
		message: "No rule of the route matches this request.",
	}
	errMisdirected = &failure{
		status:  http.StatusMisdirectedRequest,
		reason:  "misdirected",
		message: "The TLS connection is for another host. Open a new connection.",
	}
	errRateLimited = &failure{
		status:  http.StatusTooManyRequests,
		reason:  "rate_limited",
		message: "Your address has sent too many requests. Try again later.",
	}
	errTooManyOpen = &failure{
		status:  http.StatusTooManyRequests,
		reason:  "too_many_open",
		message: "Your address has too many open requests.",
	}
	errClientClosed = &failure{
		status:  statusClientClosed,
		reason:  "client_closed",
		message: "The client closed the connection, or stopped reading.",
	}
	errServiceMissing = &failure{
		status:  http.StatusInternalServerError,
		reason:  "service_missing",
		message: "The service of the route, or its port, does not exist.",
	}
	errPodUnreachable = &failure{
		status:  http.StatusBadGateway,
		reason:  "pod_unreachable",
		message: "No pod of the service accepted the connection.",
	}
	errPodFailed = &failure{
		status:  http.StatusBadGateway,
		reason:  "pod_failed",
		message: "The connection to the pod broke, or its response was invalid.",
	}
	errNoReadyPods = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "no_ready_pods",
		message: "The service has no ready pod.",
	}
	errOverloaded = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "overloaded",
		message: "The service has too many open requests. Try again later.",
	}
	errTimeout = &failure{
		status:  http.StatusGatewayTimeout,
		reason:  "timeout",
		message: "The service did not answer within the timeout of the route.",
	}
)
