//go:build linux

package edge

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func isPreflight(r *http.Request) bool {
	return r.Method == http.MethodOptions && r.Header.Get("Origin") != "" &&
		r.Header.Get("Access-Control-Request-Method") != ""
}

// isAllowedOrigin reports whether an origin matches a pattern of the rule, such as https://*.example.com.
func isAllowedOrigin(cors *api.RouteCORS, origin string) bool {
	return origin != "" && slices.ContainsFunc(cors.Origins, func(pattern string) bool {
		scheme, domain, isWildcard := strings.Cut(pattern, "*")
		matchesWildcard := isWildcard && strings.HasPrefix(origin, scheme) && strings.HasSuffix(origin, domain)

		return pattern == origin || matchesWildcard
	})
}

// setCORSHeaders replaces the CORS headers of the response.
func setCORSHeaders(header http.Header, req *request, cors *api.RouteCORS) {
	maps.DeleteFunc(header, func(name string, _ []string) bool { return strings.HasPrefix(name, "Access-Control-") })

	// Also for a refused origin, or a cache would give that response to an allowed one.
	header.Add("Vary", "Origin")

	if !isAllowedOrigin(cors, req.origin) {
		return
	}

	set := func(name, value string) {
		if value != "" {
			header.Set("Access-Control-"+name, value)
		}
	}

	set("Allow-Origin", req.origin)
	set("Expose-Headers", strings.Join(cors.Expose, ", "))

	if api.Deref(cors.Credentials) {
		set("Allow-Credentials", "true")
	}

	if !isPreflight(req.in) {
		return
	}

	header.Add("Vary", "Access-Control-Request-Method, Access-Control-Request-Headers")
	set("Allow-Methods", cmp.Or(strings.Join(cors.Methods, ", "), req.in.Header.Get("Access-Control-Request-Method")))
	set("Allow-Headers", cmp.Or(strings.Join(cors.Headers, ", "), req.in.Header.Get("Access-Control-Request-Headers")))

	if cors.MaxAge != "" {
		set("Max-Age", strconv.Itoa(int(cors.MaxAge.D().Seconds())))
	}
}
