//go:build linux

package edge

import (
	"net/http"
	"net/url"
	"path"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const ambiguous = "400 | Clusterd-Error: ambiguous_path"

var hostilePaths = map[string]string{
	"/%61dmin":               "403",
	"/a/../admin":            "403",
	"/./admin":               "403",
	"/../admin":              "403",
	"/admin/open/..":         "403",
	"/admin/x%2Fy;z":         "403",
	"http://shop.test/admin": "403",
	"/admin%00":              "400",
	"*":                      "400",

	"//admin":                        ambiguous,
	"/a/%2e%2E/admin":                ambiguous,
	"/a%2F..%2Fadmin":                ambiguous,
	"/admin;x/y":                     ambiguous,
	"/admin%3Bx/y":                   ambiguous,
	"/a/..;/admin":                   ambiguous,
	`/a\..\admin`:                    ambiguous,
	"/admin%2Fx":                     ambiguous,
	"/;x%2Fy/admin":                  ambiguous,
	"/admin//open":                   ambiguous,
	"/a;x%2F..%2Fadmin":              ambiguous,
	"/;x%2Fadmin":                    ambiguous,
	"/admin/;x%2Fopen":               ambiguous,
	"/;|%2Fy/admin":                  ambiguous,
	"/admin%2F|":                     ambiguous,
	"/admin/open/%2e%2e":             ambiguous,
	"/a/..;/admin/%2e%2e/a":          ambiguous,
	"/api/x/..%2F..%2Fapi/y":         ambiguous, // would leave /v1
	"/img../secret":                  ambiguous, // would leave /static
	"/img%2e%2e%5Csecret":            ambiguous,
	"/u/ann%2Fbob":                   ambiguous,
	"/" + strings.Repeat("a", 9<<10): "414",

	"/admin/../a/":         "200 | Got-Uri: /a/",
	"/a//./b%2Fc/x/../d":   "200 | Got-Uri: /a//b%2Fc/d",
	"/admin#":              "200 | Got-Uri: /admin%23",
	"/a;session=1":         "200 | Got-Uri: /a;session=1",
	"/a/%252e%252e":        "200 | Got-Uri: /a/%252e%252e",
	"/login;next=%2Fadmin": "200 | Got-Uri: /login;next=%2Fadmin",
	"/a%2Fb|[ü]\xff":       "200 | Got-Uri: /a%2Fb%7C[%C3%BC]%FF",
	"/a/b/%2E%2e/c":        "200 | Got-Uri: /a/b/%2E%2e/c",
	"/a/b/..;v=2":          "200 | Got-Uri: /a/b/..;v=2",
	"/admin/open/a%5Cb%3B": "200 | Got-Uri: /admin/open/a%5Cb%3B",
	"/api/group%2Fproject": "200 | Got-Uri: /v1/group%2Fproject",
}

const guardedPaths = `"/admin": {"allow": ["10.99.0.0/16"]}, "/admin/open": {}, "/api": {"rewrite": {"prefix": "/v1"}},
	"images": {"pattern": "^/img(.*)", "rewrite": {"path": "/static/$1"}},
	"user": {"pattern": "^/u/([^/]+)$", "rewrite": {"path": "/users/$1"}}`

func (f *fixture) expectPath(target, want string) {
	f.t.Helper()
	f.check(target, f.sendRaw("DELETE "+target+" HTTP/1.1\r\nHost: shop.test\r\n\r\n"), want)
}

func TestPathsCannotBypassRules(t *testing.T) {
	f := start(t)
	f.setPaths(guardedPaths)
	f.startService("web", echo)

	for target, want := range hostilePaths {
		f.expectPath(target, want)
	}
}

func TestSlashesAreMergedOnlyToSettleTheRule(t *testing.T) {
	f := start(t)
	f.setPaths(guardedPaths)
	f.startService("web", echo)
	f.expect(
		"GET //api/a?b=// -> 200 | Got-Uri: /v1/a?b=//",
		"POST /admin//open -> 200 | Got-Uri: /admin/open",
		"GET //admin -> 403",
		"GET /api/https://a.test -> 200 | Got-Uri: /v1/https://a.test",
		"GET //admin%2Fx -> "+ambiguous,
		"PUT //api/a -> "+ambiguous,
	)
}

func TestPathsWithoutRulesStayAsTheyAre(t *testing.T) {
	f := start(t)
	f.setPaths("")
	f.startService("web", echo)

	for _, target := range []string{
		"/docs/%2e%2e", "/docs/..;", "/docs/%2E%3B", "/..%2F..%2Fkey", "//a///b", "/c%3A%5Ctemp%5C.%5Cx;1", "/a/.../.b",
		"/a;b%2F..%3B%5C%2e%2e//;c%5C.%2F%3B",
	} {
		f.expectPath(target, "200 | Got-Uri: "+target)
	}
}

func TestPatterns(t *testing.T) {
	f := start(t)
	f.startService("web", echo)
	f.setPaths(`"user": {"pattern": "^/u/([^/]+)(/edit)?$", "rewrite": {"path": "/all users/$1$2"}},
		"/u/admin": {"allow": ["10.99.0.0/16"]},
		"/u": {"rewrite": {"path": "/prefix"}},
		"files": {"pattern": "^/(.)/files/(.*)$", "rewrite": {"path": "/$2/$1"}},
		"hidden": {"pattern": "^/x/.*\\.key$", "allow": ["10.99.0.0/16"]},
		"/old": {"pattern": "([0-9]+)\\.html$", "redirect": {"path": "/posts/$1"}}`)
	f.expect(
		"GET /u/ann?tab=1 -> 200 | Got-Uri: /all%20users/ann?tab=1",
		"GET /u/%C3%BC%3F/edit -> 200 | Got-Uri: /all%20users/%C3%BC%3F/edit",
		"GET /u/ann/other -> 200 | Got-Uri: /prefix",
		"GET /u/admin -> 403",
		"GET /%61/files/b%2Fc%252F$1 -> 200 | Got-Uri: /b%2Fc%252F$1/%61",
		"GET /x/a%0Ab.key -> 403",
		"GET /old/2020/17.html?a=b -> 302 | Location: https://shop.test/posts/17?a=b",
		"GET /new/17.html -> 200 | Got-Uri: /new/17.html",
	)
}

// FuzzPath requires that each kind of server reads the forwarded path as one of the rule that the edge applied,
// that only dot segments and slashes are changed, and that no rewritten path leaves its directory.
func FuzzPath(f *testing.F) {
	for target := range hostilePaths {
		f.Add(target)
	}

	source := putRoute(&State{}, "shop",
		`"service": "web", "paths": {`+guardedPaths+`}`)
	shop := &route{rules: compileRules(&route{source: source})}
	parameters := regexp.MustCompile(`;[^/]*`)

	clean := func(decoded string) string {
		cleaned := path.Clean(decoded)
		if _, last := path.Split(decoded); cleaned != "/" && (last == "" || last == "." || last == "..") {
			cleaned += "/"
		}

		return cleaned
	}
	read := func(escaped string) []string {
		decoded := must(url.PathUnescape(escaped))
		windows := strings.ReplaceAll(decoded, `\`, "/")

		return []string{
			decoded, clean(decoded), clean(windows), clean(parameters.ReplaceAllString(windows, "")),
			clean(must(url.PathUnescape(parameters.ReplaceAllString(escaped, "")))),
		}
	}

	f.Fuzz(func(t *testing.T, target string) {
		u, err := url.ParseRequestURI(target)
		in := &http.Request{Method: http.MethodGet, URL: u}
		if err != nil || !hasValidRequestLine(in) {
			return
		}

		req := &request{in: in, url: copyTarget(u)}
		original := req.url.EscapedPath()

		selected, failed := shop.selectRule(req, false)
		if failed != nil {
			return
		}

		sent := req.url.EscapedPath()
		hasDotSegments := strings.Contains(original+"/", "/./") || strings.Contains(original+"/", "/../")

		if sent != original && sent != mergeSlashes(original) && !hasDotSegments {
			t.Errorf("%q was changed to %q", original, sent)
		}

		for _, reading := range read(sent) {
			if shop.findRule(req, reading) != selected {
				t.Errorf("%q matched the rule %s, but a pod can read it as %q", target, selected.key, reading)
			}
		}

		to := api.Deref(selected.Rewrite)
		selected.replacePath(&req.url, to.Path, to.Prefix)
		directory := strings.TrimSuffix(to.Path+to.Prefix, "/$1") + "/"

		for _, reading := range read(req.url.EscapedPath()) {
			if !strings.HasPrefix(reading+"/", directory) {
				t.Errorf("%q was rewritten to %q, which is outside of %s", target, reading, directory)
			}
		}
	})
}
