//go:build linux

package edge

import (
	"maps"
	"net/http"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// splitList returns the elements of a header with a comma-separated list, at least one.
func splitList(values []string) []string {
	list := strings.Split(strings.Join(values, ","), ",")
	for i := range list {
		list[i] = strings.TrimSpace(list[i])
	}

	return list
}

// removeHopHeaders removes the headers that apply to one connection (RFC 9110, 7.6.1).
func removeHopHeaders(h http.Header) {
	for _, list := range h["Connection"] {
		for name := range strings.SplitSeq(list, ",") {
			// A shortcut for the usual value, whose header the loop below removes.
			if name != "keep-alive" {
				h.Del(strings.TrimSpace(name))
			}
		}
	}

	for name := range h {
		switch name {
		case "Connection", "Keep-Alive", "Proxy-Connection", "Proxy-Authenticate", "Proxy-Authorization", "Te",
			"Trailer", "Transfer-Encoding", "Upgrade":
			delete(h, name)
		}
	}
}

func changeHeaders(h http.Header, changes *api.RouteHeaders) {
	if changes == nil {
		return
	}

	for _, name := range changes.Remove {
		removeHeader(h, name)
	}

	for name, value := range changes.Set {
		removeHeader(h, name)
		h.Set(name, value)
	}

	for name, value := range changes.Add {
		h.Add(name, value)
	}
}

// removeHeader removes a header in all its spellings (see foldHeaderName). Comparing the lengths is only a shortcut.
func removeHeader(h http.Header, name string) {
	maps.DeleteFunc(h, func(other string, _ []string) bool {
		return len(other) == len(name) && foldHeaderName(other) == foldHeaderName(name)
	})
}

// removeHeadersFunc removes the headers for whose folded name isRemoved is true.
func removeHeadersFunc(h http.Header, isRemoved func(folded string) bool) {
	maps.DeleteFunc(h, func(name string, _ []string) bool { return isRemoved(foldHeaderName(name)) })
}

// foldHeaderName returns the same name for X-User, X_user and X.user, which are the same variable in
// CGI, PHP and WSGI.
func foldHeaderName(name string) string {
	for i := range len(name) {
		c := name[i]

		// Setting the bit 0x20 makes an ASCII letter lower case.
		isAlphanumeric := ('a' <= c|0x20 && c|0x20 <= 'z') || ('0' <= c && c <= '9')
		if !isAlphanumeric && c != '-' {
			name = strings.ReplaceAll(name, name[i:i+1], "-")
		}
	}

	return http.CanonicalHeaderKey(name)
}

func addHeaders(to, from http.Header, names []string) {
	for _, name := range names {
		for _, value := range from[name] {
			to.Add(name, value)
		}
	}
}
