//go:build linux

package edge

import (
	"net/http"
	"testing"
)

// serveCacheable answers like an app that knows nothing of logins.
func serveCacheable(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Cache-Control", "public, max-age=60, s-maxage=3600")
	w.Header().Set("CDN-Cache-Control", "max-age=3600")
	w.Header().Set("X-Accel-Expires", "3600")
	echo(w, r)
}

const (
	staysShared = " -> 200 | Cache-Control: public, max-age=60, s-maxage=3600 | Cdn-Cache-Control: max-age=3600"
	getsPrivate = " -> 200 | Cache-Control: private, max-age=60 | Cdn-Cache-Control: | X-Accel-Expires:"
)

func TestProtectedResponsesAreNotCachedForOthers(t *testing.T) {
	f := start(t)
	f.startService("web", serveCacheable)
	f.startService("sso", serveLogin)
	f.startService("quiet-sso", func(http.ResponseWriter, *http.Request) {})

	const public = `"response_headers": {"set": {"cache-control": "public, max-age=5"}}`
	f.setPaths(`
		"/login": {"auth": {"service": "quiet-sso"}},
		"/office": {"allow": ["127.0.0.0/8"]},
		"/ipv4": {"allow": ["0.0.0.0/0"]},
		"/ipv6": {"allow": ["::/0", "127.0.0.1"]},
		"/all": {"allow": ["0.0.0.0/0", "::/0"], "deny": ["10.99.0.1"]},
		"/longer": {"allow": ["127.0.0.0/8"], "response_headers": {"set": {"Cache-Control": "max-age=600"}}},
		"/assets": {"auth": {"service": "quiet-sso"}, ` + public + `},
		"/renewed": {` + forwardAuth + `, ` + public + `},
		"/sticky": {"sticky": true}`)

	f.expect(
		"GET /"+staysShared,
		"GET /all"+staysShared,
		"GET /login"+getsPrivate,
		"GET /office"+getsPrivate,
		"GET /ipv4"+getsPrivate,
		"GET /ipv6"+getsPrivate,
		"GET /longer -> 200 | Cache-Control: private, max-age=600",
		"GET /assets -> 200 | Cache-Control: public, max-age=5",
		"GET /renewed | Cookie: s=ann -> 200 | Set-Cookie: s=renewed | Cache-Control: private, max-age=5",
		"GET /sticky"+getsPrivate,
		"GET /sticky | Cookie: "+f.send("GET /sticky").Get("Set-Cookie")+staysShared,
	)
}

func TestResponsesOfARestrictedAppAreNotCachedForOthers(t *testing.T) {
	f := start(t)
	f.startService("web", serveCacheable)
	f.setRoute("shop", `"service": "web"`)

	f.setAccess("web", "outside")
	f.expect("GET /" + staysShared)

	f.setAccess("web", "192.0.2.0/24") // an edge always admits its own node
	f.expect("GET /" + getsPrivate)
}

func TestDelegateCannotShareProtectedResponses(t *testing.T) {
	f := start(t)
	f.startService("invoices", serveCacheable)
	f.moveTo("billing", "invoices")
	putRoute(&f.state, "billing", `"hosts": ["shop.test"], "delegated_by": "team", "service": "invoices",
		"defaults": {"response_headers": {"set": {"Cache-Control": "public, max-age=60"}}}`)
	f.moveTo("billing", "billing")
	f.setPaths(`"/": {"delegate": "billing", "allow": ["127.0.0.0/8"]}`)

	f.expect("GET /" + getsPrivate)
}

func TestMarkPrivateKeepsOtherDirectives(t *testing.T) {
	for sent, want := range map[string]string{
		"":                               "private",
		"no-store":                       "private, no-store",
		"Public ,max-age=1, immutable":   "private, max-age=1, immutable",
		`private="A, B", no-cache="C,D"`: `private, no-cache="C,D"`,
	} {
		header := http.Header{"Cache-Control": {sent}}
		markPrivate(header)

		if got := header.Get("Cache-Control"); got != want {
			t.Errorf("%q: got %q, want %q", sent, got, want)
		}
	}
}
