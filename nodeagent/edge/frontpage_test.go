//go:build linux

package edge

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestCompareFrontPages(t *testing.T) {
	redirect := func(paths map[string]string) http.HandlerFunc {
		return func(w http.ResponseWriter, r *http.Request) {
			if to := paths[r.URL.Path]; to != "" {
				http.Redirect(w, r, to, http.StatusFound)
			}
		}
	}
	asVisitor := func(w http.ResponseWriter, r *http.Request) {
		if r.Host != "shop.test" || r.Header.Get("X-Forwarded-Proto") != "https" {
			w.WriteHeader(http.StatusBadRequest)
		} else if _, err := r.Cookie("seen"); err != nil {
			w.Header().Set("Set-Cookie", "seen=1")
			http.Redirect(w, r, "/", http.StatusFound)
		}
	}
	endless := func(w http.ResponseWriter, r *http.Request) {
		_ = http.NewResponseController(w).Flush()

		hang(w, r)
	}

	for name, c := range map[string]struct {
		route   string
		handler http.HandlerFunc
		want    string
	}{
		"missing":        {"", http.NotFound, "shop.test/ 404 "},
		"like a browser": {"", asVisitor, "shop.test/ 200 shop.test/"},
		"endless":        {"", endless, "shop.test/ 200 "},
		"installer":      {"", redirect(map[string]string{"/": "/install;session=1?a=b"}), "shop.test/ 200 shop.test/install"},
		"loop":           {"", redirect(map[string]string{"/": "/a", "/a": "/"}), "shop.test/ redirect loop "},
		"another host":   {"", redirect(map[string]string{"/": "https://sso.test/in"}), "shop.test/ 302 sso.test/in"},
		"another service": {
			`"service": "web", "paths": {"/in": {"service": "sso"}}`,
			redirect(map[string]string{"/": "/in"}),
			"shop.test/ 302 shop.test/in",
		},
		"below a prefix": {
			`"service": "other", "paths": {"/api": {"service": "web"}, "/api/v2": {"service": "web"}}`,
			echo,
			"shop.test/api 200 ",
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := startVisited(t)
			if c.route != "" {
				f.setRoute("shop", c.route)
			}

			f.setRoute("other", `"service": "other"`)
			f.setRollout(api.EndpointsRollout{Unexposed: []string{"new"}},
				f.startRevision("old", echo), f.startRevision("new", c.handler))

			pages := f.proxy.CompareFrontPages(t.Context(), webApp, "new")
			if len(pages) != 1 || !pages[0].Old.IsServed() || pages[0].Pod != "new" {
				t.Fatalf("got %+v, want one page that the old pod serves", pages)
			}

			if got := fmt.Sprint(pages[0].URL, " ", pages[0].New, " ", pages[0].New.Location); got != c.want {
				t.Errorf("got %q, want %q", got, c.want)
			}

			if got := f.proxy.ReadResponses(api.ResponsesQuery{Objects: []api.Ref{webApp, shopRoute}}); got.HasTraffic {
				t.Errorf("got %+v, want no requests that count", got)
			}
		})
	}
}

func TestFrontPageHasItsSize(t *testing.T) {
	write := func(text string) http.HandlerFunc {
		return func(w http.ResponseWriter, _ *http.Request) { _, _ = io.WriteString(w, text) }
	}

	f := startVisited(t)
	f.setRollout(rolloutOfNew, f.startRevision("old", write("all products")), f.startRevision("new", write("oops")))

	pages := f.proxy.CompareFrontPages(t.Context(), webApp, "new")
	if len(pages) != 1 || pages[0].Old.Bytes != 12 || pages[0].New.Bytes != 4 {
		t.Errorf("got %+v, want one page of 12 and 4 bytes", pages)
	}
}

func TestFrontPageIsNeverRequestedBehindLogin(t *testing.T) {
	const (
		web       = `"service": "web", `
		delegated = `"hosts": ["shop.test"], "delegated_by": "owner", "service": "web"`
	)

	for name, c := range map[string]struct {
		route, owner string
		want         []string // the paths that the pod gets
	}{
		"auth":                 {route: web + `"defaults": {` + forwardAuth + `}`},
		"allow":                {route: web + `"defaults": {"allow": ["10.0.0.0/8"]}`},
		"client certificate":   {route: `"http": "redirect", ` + requiresClients},
		"optional certificate": {route: `"http": "redirect", ` + asksClients, want: []string{"/", "/account"}},
		"a public path": {
			route: web + `"defaults": {` + forwardAuth + `}, "paths": {"/about": {"auth": {"none": true}}}`,
			want:  []string{"/about"},
		},
		"redirect into auth": {route: web + `"paths": {"/account": {` + forwardAuth + `}}`, want: []string{"/"}},
		"auth of the host's owner": {
			route: delegated,
			owner: `"paths": {"/": {"delegate": "team", ` + forwardAuth + `}}`,
		},
		"a delegated path": {
			route: delegated,
			owner: `"paths": {"/blog": {"delegate": "team"}}`,
			want:  []string{"/blog"},
		},
		"public owner": {
			route: delegated,
			owner: `"paths": {"/": {"delegate": "team"}}`,
			want:  []string{"/", "/account"},
		},
	} {
		t.Run(name, func(t *testing.T) {
			var (
				mu  sync.Mutex
				got []string
			)

			f := start(t)
			f.setRoute("shop", c.route)

			if c.owner != "" {
				putRoute(&f.state, "host", `"hosts": ["shop.test"], `+c.owner).Meta.Namespace = "owner"
			}

			f.setRollout(rolloutOfNew, f.startRevision("new", func(w http.ResponseWriter, r *http.Request) {
				mu.Lock()
				defer mu.Unlock()

				if got = append(got, r.URL.Path); r.URL.Path == "/" {
					http.Redirect(w, r, "/account", http.StatusFound)
				}
			}))

			pages := f.proxy.CompareFrontPages(t.Context(), webApp, "new")

			mu.Lock()
			defer mu.Unlock()

			if !slices.Equal(got, c.want) || len(pages) != min(len(c.want), 1) {
				t.Errorf("the pod got %q for the pages %+v, want %q", got, pages, c.want)
			}
		})
	}
}
