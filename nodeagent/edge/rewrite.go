//go:build linux

package edge

import (
	"cmp"
	"net/url"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// replacePath replaces the whole path of u, or the prefix that the rule matched. The parts that stay keep their
// percent-encoding.
func (r *rule) replacePath(u *url.URL, whole, prefix string) {
	switch {
	case whole != "" && r.matcher.Pattern != nil:
		setEscapedPath(u, r.expandGroups(whole, u.EscapedPath()))
	case whole != "":
		u.Path = whole
		u.RawPath = ""
	case prefix != "":
		// The prefix is cut by segments, because its encoded length depends on the client. The last matched segment is
		// kept as the place for the new prefix.
		matched := strings.Count(r.prefix, "/")
		segments := strings.Split(u.EscapedPath(), "/")[matched:]
		segments[0] = escapePath(strings.TrimSuffix(prefix, "/"))
		setEscapedPath(u, cmp.Or(strings.Join(segments, "/"), "/"))
	}
}

func escapePath(path string) string { return (&url.URL{Path: path}).EscapedPath() }

// expandGroups returns an encoded template with the groups of the rule's pattern in an encoded path that it matches.
func (r *rule) expandGroups(template, escaped string) string {
	groups := r.matcher.Pattern.FindStringSubmatchIndex(decodeSegments(escaped))

	return api.GroupRE.ReplaceAllStringFunc(escapePath(template), func(reference string) string {
		// A reference is $ and one digit. groups has a start and an end for each group, which are -1 if it matched
		// nothing.
		i := 2 * int(reference[1]-'0')
		if i >= len(groups) || groups[i] < 0 {
			return ""
		}

		return escaped[findEscapedOffset(escaped, groups[i]):findEscapedOffset(escaped, groups[i+1])]
	})
}

// findEscapedOffset converts an offset in the result of decodeSegments to one in its argument.
// An escape takes three bytes and decodes to one, except for %2F, which decodeSegments keeps.
func findEscapedOffset(escaped string, decoded int) (offset int) {
	for range decoded {
		if escaped[offset] == '%' && !strings.EqualFold(escaped[offset:offset+3], "%2F") {
			offset += 2
		}

		offset++
	}

	return offset
}

// escapesNewPath reports whether a request could leave the directory to which the rule rewrites it. With
// ^/img(.*) and /static/$1, even /img../secret would.
func (r *rule) escapesNewPath(u *url.URL) bool {
	to := api.Deref(r.Rewrite)
	if r.Redirect != nil {
		to = api.RouteRewrite{Path: r.Redirect.Path, Prefix: r.Redirect.Prefix}
	}

	switch {
	case to.Prefix != "":
		return hasDotSegment(u.Path)
	// The path is unchanged or replaced by fixed text, so no part of the request ends up below a new directory.
	case to.Path == "" || r.matcher.Pattern == nil:
		return false
	}

	rewritten, err := url.PathUnescape(r.expandGroups(to.Path, u.EscapedPath()))

	return err != nil || hasDotSegment(rewritten)
}
