package httpapi

import (
	"net/http"
	"net/url"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Route is a row of the route table, from which the router and the OpenAPI document are built. The router
// authenticates the caller unless the route is public. The handler authorizes it, which may depend on the object.
type Route struct {
	Pattern    string      // method and path, as for http.ServeMux
	Kind       *state.Kind // nil if the route has several kinds or none
	Operation  string      // label in the metrics; empty if the route is not measured
	Permission api.Verb    // permission that the caller needs, and action in the audit log
	Routine    bool        // nodes send such requests all the time
	Sensitive  bool        // a read that is in the audit log, although its permission is only read
	Public     bool        // needs no authentication
	Degraded   bool        // authenticates with the last known state if the store does not respond
	Serve      Handler

	Summary       string
	Internal      bool // only for agents, controllers, servers or the provider, so any release may change it
	Query, Header []Param
	In, Out       reflect.Type // types of JSON bodies; nil if there is none, or it is not JSON
	Media         string       // media type of a response that is not JSON
	Body          string       // media type of a request that is not JSON
	List          bool         // the response is a list of Out
	Status        int          // status code of success; 0 is 200
}

// Handler serves a request. The router writes the response for its error.
type Handler func(w http.ResponseWriter, r *Request) error

// Method returns the HTTP method of the route.
func (rt Route) Method() string { return strings.Fields(rt.Pattern)[0] }

// Path returns the path of the route, with its wildcards.
func (rt Route) Path() string { return strings.Fields(rt.Pattern)[1] }

// CanDryRun reports whether the route has the parameter dry_run.
func (rt Route) CanDryRun() bool {
	return slices.Contains(rt.Query, DryRunParam) || slices.Contains(rt.Query, CheckOnlyParam)
}

// CheckQuery refuses a write with a parameter that the route does not have. Its sender expects an effect of it, and
// with Kubernetes' dryRun=All, that is to write nothing.
func (rt Route) CheckQuery(rawQuery string) error {
	if rawQuery == "" || rt.Method() == http.MethodGet {
		return nil
	}

	// URL.Query would drop a malformed parameter.
	query, err := url.ParseQuery(rawQuery)
	if err != nil {
		return api.Errorf(api.BadRequest, "invalid query: %v", err)
	}

	var known []string
	for _, p := range rt.Query {
		known = append(known, p.Name)
	}

	return CheckParameters(query, known...)
}

// PodPath is the path of one pod.
const PodPath = "/v1/namespaces/{namespace}/pods/{name}"

// OperationList is the operation of lists and watches.
const OperationList = "list"

// Param is one query parameter or header.
type Param struct{ Name, Doc string }

// Parameters that the router or several packages use.
var (
	StaleParam = Param{
		Name: "stale",
		Doc:  "true: respond from the cache of this server, which may be older than the last write.",
	}
	DryRunParam = Param{Name: "dry_run", Doc: "true: validate the request and return its result, but change nothing."}
	// CheckOnlyParam lets a client whose connection broke find out whether it can connect again.
	CheckOnlyParam = Param{
		Name: "dry_run",
		Doc:  "true: only check whether the request is allowed and possible, and respond with 204.",
	}
	IfAbsentHeader = Param{Name: "If-None-Match", Doc: "*: only create the object. The request fails if it exists."}

	// AllowStaleHeader is the header with which a user accepts the last known state. Routes that have it only
	// read the state.
	AllowStaleHeader = Param{
		Name: api.HeaderAllowStale,
		Doc: "true: if the store does not answer, respond with the last known state of this server. The header " +
			api.HeaderStale + " of the response then has its age and the missing servers. " +
			"Only for users, and not for watches.",
	}
)

// LogSinceParam and LogUntilParam select the lines of a log by their time.
var (
	LogSinceParam = Param{Name: "since", Doc: "No lines before this time: in RFC 3339, or a duration ago, such as 10m."}
	LogUntilParam = Param{
		Name: "until",
		Doc:  "No lines after this time, which is like since. tail counts back from it.",
	}
	LogGrepParam = Param{
		Name: "grep",
		Doc:  "Only lines that contain this text, regardless of case and colours. tail counts only these.",
	}
)
