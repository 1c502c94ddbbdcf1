//go:build linux

package edge

import (
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"

	"golang.org/x/net/http/httpguts"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// An app knows nothing of the logins, address lists and cookies of the edge, so its own Cache-Control may let a CDN
// keep the response. That would give one user's file, or session, to the next visitor.

// isPrivate reports whether only its own client may get a response.
func (w *response) isPrivate() bool {
	if w.hasStickyCookie || len(w.loginCookies) > 0 {
		return true
	}

	// Each rule can only waive its own restrictions, so a delegated route cannot undo those of the host's owner.
	if owner := w.match.delegator; owner != nil && owner.rule.isRestricted && !owner.rule.isDeclaredPublic {
		return true
	}

	r := w.match.rule

	return r != nil && (r.isRestricted || w.isAppRestricted) && !r.isDeclaredPublic
}

// isDeclaredPublic reports whether the response_headers of a rule allow shared caches in so many words.
func isDeclaredPublic(changes *api.RouteHeaders) bool {
	declared := http.Header{}
	changeHeaders(declared, changes)

	return httpguts.HeaderValuesContainsToken(declared["Cache-Control"], "public")
}

// cacheDirective matches one directive of Cache-Control. A quoted argument may have commas (RFC 9111, 5.2).
var cacheDirective = regexp.MustCompile(`[^,\s"](?:[^,"]|"[^"]*")*`)

// markPrivate forbids shared caches to store a response. Browsers keep it for as long as before.
func markPrivate(header http.Header) {
	// CDNs and nginx obey these before Cache-Control. RFC 9213 defines the names with the suffix.
	maps.DeleteFunc(header, func(name string, _ []string) bool {
		return name == "Surrogate-Control" || name == "Edge-Control" || name == "X-Accel-Expires" ||
			strings.HasSuffix(name, "-Cache-Control")
	})

	directives := []string{"private"}

	for _, directive := range cacheDirective.FindAllString(strings.Join(header["Cache-Control"], ","), -1) {
		name, _, _ := strings.Cut(strings.ToLower(directive), "=")

		// With an argument, private would protect only the named headers.
		if !slices.Contains([]string{"public", "private", "s-maxage"}, strings.TrimSpace(name)) {
			directives = append(directives, strings.TrimSpace(directive))
		}
	}

	header["Cache-Control"] = []string{strings.Join(directives, ", ")}
}
