//go:build linux

package edge

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// errorHeader has the reason in the error responses of the edge itself.
const errorHeader = "Clusterd-Error"

// failure is why the edge did not serve a request. Anyone can read it, so it names no
// service, pod or address. The access log has those.
type failure struct {
	status  int
	reason  string
	message string
	cause   error // details that only the access log gets; may be nil
}

func (f *failure) Error() string { return f.reason + ": " + f.message }

// withCause returns a copy of f with details for the access log.
func (f *failure) withCause(cause error) *failure {
	return &failure{status: f.status, reason: f.reason, message: f.message, cause: cause}
}

// statusClientClosed is the status that nginx logs if the client did not wait.
const statusClientClosed = 499

// All failures, by status.
var (
	errAmbiguousPath = &failure{
		status:  http.StatusBadRequest,
		reason:  "ambiguous_path",
		message: "Servers can read this path in several ways, which the route treats differently.",
	}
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
	errNoProxyHeader = &failure{
		status:  http.StatusBadRequest,
		reason:  "no_proxy_header",
		message: "The load balancer has sent no PROXY header. Turn it on there, or remove edge.proxy_protocol.",
	}
	errUnauthorized = &failure{
		status:  http.StatusUnauthorized,
		reason:  "unauthorized",
		message: "The route requires a valid user and password.",
	}
	errCertificateRequired = &failure{
		status:  http.StatusForbidden,
		reason:  "certificate_required",
		message: "The route requires a client certificate. Connect to it with HTTPS.",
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
	errNoDelegate = &failure{
		status:  http.StatusNotFound,
		reason:  "no_delegate",
		message: "The path is delegated to a namespace that has no route for this host.",
	}
	errNoRoute = &failure{
		status:  http.StatusNotFound,
		reason:  "no_route",
		message: "No route has this host.",
	}
	errNoRule = &failure{
		status:  http.StatusNotFound,
		reason:  "no_rule",
		message: "No routing rule matches this request.",
	}
	errBodyTooLarge = &failure{
		status:  http.StatusRequestEntityTooLarge,
		reason:  "body_too_large",
		message: "The request body is larger than the route allows.",
	}
	errPathTooLong = &failure{
		status:  http.StatusRequestURITooLong,
		reason:  "path_too_long",
		message: "The path is too long for the routing rules.",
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
	errURLForbidden = &failure{
		status:  http.StatusBadGateway,
		reason:  "url_forbidden",
		message: "The target of the route is not outside the cluster.",
	}
	errURLUnreachable = &failure{
		status:  http.StatusBadGateway,
		reason:  "url_unreachable",
		message: "The target of the route was not found, or did not accept the connection.",
	}
	errCertificateInvalid = &failure{
		status:  http.StatusBadGateway,
		reason:  "certificate_invalid",
		message: "The certificate of the route's target is not trusted, has expired, or has another name.",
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
	errBufferFull = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "buffer_full",
		message: "There is no room to buffer the request body. Try again later.",
	}
	errTrustMissing = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "trust_missing",
		message: "The users or certificate authorities that the route requires are not available.",
	}
	errDraining = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "draining",
		message: "This node is being drained or stopped. Use another one.",
	}
	errNotAwake = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "not_awake",
		message: "The service has not started in time. Try again later.",
	}
	errRouteChanged = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "route_changed",
		message: "The route has changed while the request waited. Send it again.",
	}
	errNoReadyPods = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  string(api.ReasonNoReadyPods),
		message: "The service has no ready pod.",
	}
	errPaused = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  string(api.ReasonPaused),
		message: "This site is paused. It will be back when its owners resume it.",
	}
	errOverloaded = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "overloaded",
		message: "The service has too many open requests. Try again later.",
	}
	errAuthUnavailable = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "auth_unavailable",
		message: "The route requires a login, which cannot be checked now. Try again later.",
	}
	errUnknownField = &failure{
		status:  http.StatusServiceUnavailable,
		reason:  "edge_outdated",
		message: "The route has a setting that the version of this edge does not know.",
	}
	errTimeout = &failure{
		status:  http.StatusGatewayTimeout,
		reason:  "timeout",
		message: "The service did not answer within the timeout of the route.",
	}
	errLoop = &failure{
		status:  http.StatusLoopDetected,
		reason:  "loop",
		message: "The target of the route leads back to the same rule.",
	}
)
