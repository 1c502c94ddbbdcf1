//go:build linux

package edge

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"net/http"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
)

const defaultRetries = 3

// rule is a compiled api.RoutePath.
type rule struct {
	api.RoutePath
	key     string
	prefix  string // the path without a slash at its end
	matcher api.PathMatcher

	// folded is matcher without regard to letter case. Some backends serve /admin for /ADMIN, so missesProtection uses
	// it to detect requests that would bypass this rule's restrictions. It is nil if there are none.
	folded *api.PathMatcher

	services, mirrors []share
	errorPage         backendKey // zero if the rule has none
	authService       backendKey // likewise

	// These two are set only if the rule forwards to a URL outside the cluster. outsideHost is the default Host header
	// for it. loopID marks the forwarded requests in a header, so that the rule can refuse one that comes back.
	outsideHost, loopID string

	cookie      string // name of the cookie; empty if the rule is not sticky
	allow, deny networks
	rate        ratelimit.Rate
	rateName    string // separates the buckets of rules
	maxBody     int64  // bytes, or 0 for no limit

	// These two decide whether caches in front may keep responses.
	isRestricted, isDeclaredPublic bool

	retries                      int
	timeout, tryTimeout, backoff time.Duration
}

// share is a backend with its weight or percentage, which is above 0.
type share struct {
	backend backendKey
	weight  int
}

// compileRules returns the rules of a route by precedence.
func compileRules(route *route) []*rule {
	var rules []*rule

	paths := route.source.Effective.Rules()
	for _, key := range api.RankRules(paths) {
		rules = append(rules, compileRule(route, key, paths[key]))
	}

	return rules
}

// compileRule converts the entry with the given key in the paths of a route.
func compileRule(route *route, key string, path api.RoutePath) *rule {
	listShares := func(weights map[string]int) (shares []share) {
		for service, weight := range weights {
			if weight > 0 {
				backend := backendKey{service: objectName{route.namespace, service}, port: path.Port}
				if path.Protocol == api.ProtocolHTTPS {
					backend.tls = compileTargetTLS(service, path.Verify, route.trust)
				}

				shares = append(shares, share{backend: backend, weight: weight})
			}
		}

		return shares
	}

	retry := api.Deref(path.Retry)
	r := &rule{
		RoutePath:  path,
		key:        key,
		prefix:     strings.TrimSuffix(path.Path, "/"),
		matcher:    path.CompileMatcher(),
		services:   listShares(path.Weights()),
		mirrors:    listShares(path.Mirror),
		allow:      parseNetworks(path.Allow),
		deny:       parseNetworks(path.Deny),
		maxBody:    api.Deref(path.Body).Max.Bytes(),
		retries:    *cmp.Or(retry.Attempts, new(defaultRetries)),
		timeout:    path.Timeout.D(),
		tryTimeout: retry.Timeout.D(),
		backoff:    retry.Backoff.D(),
	}
	r.isRestricted = path.IsRestricted()
	r.isDeclaredPublic = isDeclaredPublic(path.ResponseHeaders)

	if count, period, err := api.ParseRate(path.RateLimit); err == nil {
		r.rate = ratelimit.Rate{Burst: count, Interval: period / time.Duration(count)}
		r.rateName = route.String() + "/" + key
	}

	if api.Deref(path.Sticky) {
		// Rules with the same services share their cookie, and other rules do not overwrite it.
		names := strings.Join(slices.Sorted(maps.Keys(path.Weights())), ",")
		r.cookie = fmt.Sprintf("%s%08x", cookiePrefix, crc32.ChecksumIEEE([]byte(names)))
	}

	if page := api.Deref(path.Errors); page.Service != "" {
		r.errorPage = backendKey{service: objectName{route.namespace, page.Service}, port: page.Port}
	}

	if auth := api.Deref(path.Auth); auth.Service != "" {
		ref := auth.ServiceRef(route.namespace)
		r.authService = backendKey{service: objectName{ref.Namespace, ref.Name}, port: auth.Port}
	}

	if path.URL != "" {
		r.compileURL(route)
	}

	// The empty rule serves everybody, so this asks whether r refuses any client. If it does not, another letter case
	// bypasses nothing, and r needs no second matcher.
	if r.isStricterThan(&rule{}) {
		r.folded = compileFoldedMatcher(path)
	}

	return r
}

// isStricterThan reports whether r may refuse a client that the other rule serves.
func (r *rule) isStricterThan(other *rule) bool {
	switch {
	case r.Auth.IsRequired() && !reflect.DeepEqual(r.Auth, other.Auth),
		len(r.allow) > 0 && !slices.Equal(r.allow, other.allow),
		len(r.deny) > 0 && !slices.Equal(r.deny, other.deny),
		r.RateLimit != "" && r.RateLimit != other.RateLimit:
		return true
	}

	return r.Respond != nil && *r.Respond.Status >= http.StatusBadRequest
}

// matchesConditions reports whether a request has the method, headers and query that the rule requires.
func (r *rule) matchesConditions(req *request) bool {
	if r.When == nil {
		return true
	}

	method := req.in.Method

	// A preflight is always OPTIONS, but needs the rule of the request that it announces.
	if r.CORS != nil && isPreflight(req.in) {
		method = req.in.Header.Get("Access-Control-Request-Method")
	}

	if len(r.When.Methods) > 0 && !slices.Contains(r.When.Methods, method) {
		return false
	}

	for name, want := range r.When.Headers {
		values := req.in.Header.Values(name)
		if strings.EqualFold(name, "Host") {
			// net/http removes Host from the headers.
			values = []string{req.host}
		}

		if !slices.Contains(values, want) {
			return false
		}
	}

	for name, want := range r.When.Query {
		if !slices.Contains(req.parseQuery()[name], want) {
			return false
		}
	}

	return true
}

// pickService returns one of the rule's services, at random by weight.
func (r *rule) pickService() (picked backendKey) {
	total := 0
	for _, s := range r.services {
		total += s.weight

		// Reservoir sampling: each service replaces the choice with its share of the weights so far.
		if rand.N(total) < s.weight {
			picked = s.backend
		}
	}

	return picked
}

var defaultPorts = map[string]string{"http": "80", "https": "443"}

// buildLocation returns the target of the rule's redirect.
func (r *rule) buildLocation(req *request) string {
	to := r.Redirect

	location := req.url
	location.Scheme = cmp.Or(to.Scheme, req.scheme)
	location.Host = cmp.Or(to.Host, req.host)

	port := req.port
	if to.Port != nil {
		port = strconv.Itoa(*to.Port)
	} else if to.Scheme != "" {
		// The port of the request belongs to its old scheme. Use the default port of the new one.
		port = ""
	}

	if port != "" && port != defaultPorts[location.Scheme] {
		location.Host += ":" + port
	}

	r.replacePath(&location, to.Path, to.Prefix)

	return location.String()
}
