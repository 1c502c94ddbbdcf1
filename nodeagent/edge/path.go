//go:build linux

package edge

import (
	"net/http"
	"net/url"
	"regexp"
	"slices"
	"strings"
)

// Servers disagree about what //, %2F, %5C, %2E and ; mean in a path. For some they are part of a file name, so the
// edge must not change them. For others they lead to another directory, so the edge refuses a request whose rule
// depends on the reading.

const (
	maxReadings = 32
	// maxPatternInput limits the bytes of all readings of a path that are compared with patterns.
	maxPatternInput = 8 << 10
)

// selectRule finds the rule of the request. Clients often join a base URL and a path with two slashes, which nginx
// accepts. So slashes are merged if that settles the rule.
func (x *exchange) selectRule() *failure {
	failed := x.matchPath()
	if failed != errAmbiguousPath || !x.canMergeSlashes() {
		return failed
	}

	setEscapedPath(&x.url, mergeSlashes(x.url.EscapedPath()))

	return x.matchPath()
}

// canMergeSlashes reports whether a request may get another path. One that replaces or deletes could hit another
// file, and a delegated one was admitted with the path that it has.
func (x *exchange) canMergeSlashes() bool {
	isHarmless := isSafeMethod(x.in.Method) || x.in.Method == http.MethodPost
	return isHarmless && x.delegator == nil && strings.Contains(x.url.Path, "//")
}

// matchPath finds the one rule that all readings of the path select. It changes the path only by resolving its
// literal dot segments.
func (x *exchange) matchPath() *failure {
	readings := []string{x.url.Path}
	if !isPlainPath(&x.url) {
		setEscapedPath(&x.url, removeDotSegments(x.url.EscapedPath()))

		if !x.route.ignoresPaths() {
			readings = listReadings(x.url.EscapedPath())
		}
	}

	switch {
	case len(readings) > maxReadings:
		return errAmbiguousPath
	case x.route.hasPatterns && len(readings)*len(readings[0]) > maxPatternInput:
		return errPathTooLong
	}

	selected := x.findRule(readings[0])
	for _, reading := range readings[1:] {
		if x.findRule(reading) != selected {
			return errAmbiguousPath
		}
	}

	if selected == nil {
		return errNoRule
	}

	if selected.escapesNewPath(&x.url) {
		return errAmbiguousPath
	}

	x.rule = selected

	return nil
}

func (x *exchange) findRule(path string) *rule {
	for _, r := range x.route.rules {
		if r.matcher.Matches(path) && r.matchesConditions(x) {
			return r
		}
	}

	return nil
}

// ignoresPaths reports whether all rules match all paths. One that does not would be the first.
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
// stops when there are more than maxReadings.
func listReadings(escaped string) []string {
	readings := []string{escaped}
	for _, apply := range leniencies {
		for _, reading := range readings { // without those that this step adds
			if next := apply(reading); len(readings) <= maxReadings && !slices.Contains(readings, next) {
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
	parameterRE        = regexp.MustCompile(`;[^/]*`)
	encodedParameterRE = regexp.MustCompile(`%3[Bb][^/]*`)
	slashesRE          = regexp.MustCompile(`//+`)
	// dotSegmentRE matches what any server reads as a dot segment in a decoded path.
	dotSegmentRE = regexp.MustCompile(`[/\\]\.\.?([/\\;]|$)`)

	keepEncodedSlashes = strings.NewReplacer("%2F", "%252F", "%2f", "%252F")
)

func removeParameters(path string) string { return parameterRE.ReplaceAllString(path, "") }
func removeEncodedParameters(path string) string {
	return encodedParameterRE.ReplaceAllString(path, "")
}
func mergeSlashes(path string) string { return slashesRE.ReplaceAllString(path, "/") }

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
