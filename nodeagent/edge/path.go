//go:build linux

package edge

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Servers disagree about what //, %2F, %5C, %2E and ; mean in a path. For some they are part of a file name, so the
// edge must not change them. For others they lead to another directory. A reading is the path as one kind of server
// understands it. The edge refuses a request whose readings select different rules.

// maxReadingBytes limits the bytes of all readings of a path. Any client can make the edge compute them.
const maxReadingBytes = 32 << 10

// selectRule finds the rule of the request. Clients often join a base URL and a path with two slashes, which nginx
// accepts. So slashes are merged if that settles the rule.
func (r *route) selectRule(req *request, isDelegated bool) (*rule, *failure) {
	selected, failed := r.matchPath(req)

	// Merging changes the path, so a request that replaces or deletes could hit another file. POST does neither by its
	// definition. A request that another route has delegated to this one must also keep its path, because it was
	// admitted with that path.
	isHarmless := isSafeMethod(req.in.Method) || req.in.Method == http.MethodPost
	if failed != errAmbiguousPath || !isHarmless || isDelegated || !strings.Contains(req.url.Path, "//") {
		return selected, failed
	}

	setEscapedPath(&req.url, mergeSlashes(req.url.EscapedPath()))

	return r.matchPath(req)
}

// matchPath finds the one rule that all readings of the path select. It changes the path only by resolving its literal
// dot segments.
func (r *route) matchPath(req *request) (*rule, *failure) {
	readings := []string{req.url.Path}
	if !isPlainPath(&req.url) {
		setEscapedPath(&req.url, removeDotSegments(req.url.EscapedPath()))

		if !r.ignoresPaths() {
			readings = listReadings(req.url.EscapedPath())
		}
	}

	// The first two cases catch a list that listReadings has cut short, which may lack a reading that selects another
	// rule. A list of one reading is always complete.
	switch {
	case len(readings) > api.MaxPathReadings:
		return nil, errAmbiguousPath
	case len(readings) > 1 && len(readings)*len(req.url.EscapedPath()) > maxReadingBytes:
		return nil, errPathTooLong
	case r.hasPatterns && len(readings)*len(readings[0]) > api.MaxPatternInput:
		return nil, errPathTooLong
	}

	selected := r.findRule(req, readings[0])
	for _, reading := range readings[1:] {
		if r.findRule(req, reading) != selected {
			return nil, errAmbiguousPath
		}
	}

	if selected == nil {
		return nil, errNoRule
	}

	// The path must neither leave the directory to which the rule rewrites it, nor bypass a stricter rule.
	if selected.escapesNewPath(&req.url) || r.missesProtection(req, selected, readings) {
		return nil, errAmbiguousPath
	}

	// An auth service has rules of its own, for which /public/%2e%2e/admin would be public.
	if selected.authService != (backendKey{}) && hasDotSegment(req.url.Path) {
		return nil, errAmbiguousPath
	}

	return selected, nil
}

// missesProtection reports whether a rule with more protections would apply if the letter case and a slash at the end
// did not count. Express and ASP.NET serve /admin for /ADMIN/.
func (r *route) missesProtection(req *request, selected *rule, readings []string) bool {
	for _, other := range r.rules {
		// The first matching rule wins, so only those before the selected one could apply instead.
		if other == selected {
			break
		}

		// A rule that refuses nobody has no protection to bypass, and therefore no case-insensitive matcher (folded).
		if other.folded == nil {
			continue
		}

		matches := func(path string) bool {
			path = api.FoldCase(path)
			return other.folded.Matches(path) || other.folded.Matches(strings.TrimSuffix(path, "/"))
		}
		if slices.ContainsFunc(readings, matches) && other.matchesConditions(req) && other.isStricterThan(selected) {
			return true
		}
	}

	return false
}

// compileFoldedMatcher returns the matcher of a rule for the results of api.FoldCase.
func compileFoldedMatcher(p api.RoutePath) *api.PathMatcher {
	p.Path = api.FoldCase(p.Path)
	if p.Pattern != "" {
		p.Pattern = "(?i)" + p.Pattern
	}

	return new(p.CompileMatcher())
}

// hasDotSegment reports whether any server reads . or .. in a decoded path.
func hasDotSegment(path string) bool {
	return strings.Contains(path, ".") && dotSegmentRE.MatchString(path)
}

func (r *route) findRule(req *request, path string) *rule {
	for _, rule := range r.rules {
		if rule.matcher.Matches(path) && rule.matchesConditions(req) {
			return rule
		}
	}

	return nil
}

// ignoresPaths reports whether all rules match all paths. Rules are sorted by precedence, and those for all paths come
// last, so the first rule decides.
func (r *route) ignoresPaths() bool { return len(r.rules) == 0 || r.rules[0].matcher.MatchesAll() }

// isPlainPath reports whether all servers read a path in the same way.
func isPlainPath(u *url.URL) bool {
	hasOddSegments := strings.Contains(u.Path, "//") || strings.Contains(u.Path, "/.")
	return u.RawPath == "" && !hasOddSegments && !strings.ContainsAny(u.Path, `;\`)
}

// setEscapedPath sets the path of u. It becomes empty if the encoding is invalid.
func setEscapedPath(u *url.URL, escaped string) {
	u.RawPath = escaped
	u.Path, _ = url.PathUnescape(escaped)
}

// leniencies are what some servers do to an encoded path, and others do not. Servers also differ in the order.
// So a step is listed again after those that can change its result.
var leniencies = []func(string) string{
	removeParameters,
	removeEncodedParameters,
	strings.NewReplacer("%2F", "/", "%2f", "/").Replace,
	removeParameters,
	removeEncodedParameters,
	strings.NewReplacer("%5C", "/", "%5c", "/").Replace,
	removeParameters,
	removeEncodedParameters,
	removeDotSegments,
	strings.NewReplacer("%2E", ".", "%2e", ".").Replace,
	mergeSlashes,
	removeDotSegments,
	mergeSlashes,
}

// listReadings returns the decoded paths that servers can read into an encoded one, the strictest first. It
// stops when they exceed api.MaxPathReadings or maxReadingBytes.
func listReadings(escaped string) []string {
	limit := min(api.MaxPathReadings, max(1, maxReadingBytes/len(escaped)))

	readings := []string{escaped}
	for _, apply := range leniencies {
		for _, reading := range readings { // without those that this step adds
			if len(readings) > limit {
				break
			}

			if next := apply(reading); !slices.Contains(readings, next) {
				readings = append(readings, next)
			}
		}
	}

	for i := range readings {
		readings[i] = decodeSegments(readings[i])
	}

	return readings
}

var (
	// dotSegmentRE matches what any server reads as a dot segment in a decoded path.
	dotSegmentRE = regexp.MustCompile(`[/\\]\.\.?([/\\;]|$)`)

	keepEncodedSlashes = strings.NewReplacer("%2F", "%252F", "%2f", "%252F")
)

func removeParameters(path string) string { return cutSegmentsAt(path, ";") }

func removeEncodedParameters(path string) string {
	return cutSegmentsAt(cutSegmentsAt(path, "%3B"), "%3b")
}

// cutSegmentsAt ends each segment of a path before its first separator.
func cutSegmentsAt(path, separator string) string {
	if !strings.Contains(path, separator) {
		return path
	}

	segments := strings.Split(path, "/")
	for i, segment := range segments {
		segments[i], _, _ = strings.Cut(segment, separator)
	}

	return strings.Join(segments, "/")
}

func mergeSlashes(path string) string {
	for strings.Contains(path, "//") {
		path = strings.ReplaceAll(path, "//", "/")
	}

	return path
}

// removeDotSegments resolves the segments . and .. (RFC 3986, 5.2.4). Unlike path.Clean, it keeps empty ones.
func removeDotSegments(path string) string {
	if !strings.Contains(path, "/.") {
		return path
	}

	var kept []string

	isDot := false
	for segment := range strings.SplitSeq(path[1:], "/") {
		isDot = segment == "." || segment == ".."

		switch {
		case !isDot:
			kept = append(kept, segment)
		case segment == ".." && len(kept) > 0:
			kept = kept[:len(kept)-1]
		}
	}

	// A path that ends with a dot segment names a directory, so it keeps a final slash: /a/b/.. becomes /a/.
	if isDot {
		kept = append(kept, "")
	}

	return "/" + strings.Join(kept, "/")
}

// decodeSegments decodes a valid path except for %2F, so that only / separates segments.
func decodeSegments(escaped string) string {
	decoded, _ := url.PathUnescape(keepEncodedSlashes.Replace(escaped))
	return decoded
}
