package registry

import (
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-containerregistry/pkg/registry"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// writeHosts writes the hosts.toml of a registry below dir.
func writeHosts(t *testing.T, dir, registry, text string) (path string) {
	t.Helper()

	path = filepath.Join(dir, registry, hostsFile)
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		t.Fatal(err)
	}

	if err := os.WriteFile(path, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}

	return path
}

func clientWith(t *testing.T, dir string) *Client {
	t.Helper()

	c, err := New(dir, nil)
	if err != nil {
		t.Fatal(err)
	}

	return c
}

// TestMirrors checks that mirrors are tried in their order and before the registry, that one
// which does not respond or lacks the image is skipped, and that changes of the file apply to
// the next request.
func TestMirrors(t *testing.T) {
	dir := t.TempDir()
	empty := serve(t, "")
	mirror := serve(t, "")
	own := serve(t, "")

	inMirror := push(t, mirror+"/team/web:1", Credentials{})
	inOwn := push(t, own+"/team/web:1", Credentials{})
	c := clientWith(t, dir)
	for _, hosts := range []struct{ name, text, want string }{
		{"no mirror", fmt.Sprintf("server = \"http://%s\"\n", own), inOwn},
		{
			"third mirror has it",
			fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\n[host.\"http://%s\"]\n[host.\"http://%s\"]\n",
				own, testkit.FreeAddress(t), empty, mirror),
			inMirror,
		},
		{"mirror lacks it", fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\n", own, empty), inOwn},
		{
			"mirror may not resolve tags",
			fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\ncapabilities = [\"pull\"]\n", own, mirror),
			inOwn,
		},
	} {
		t.Run(hosts.name, func(t *testing.T) {
			writeHosts(t, dir, "shop.example", hosts.text)

			got, err := c.ResolveDigest(t.Context(), "shop.example/team/web:1", Credentials{})
			if err != nil || got != hosts.want {
				t.Errorf("with\n%sgot %s (%v), want %s", hosts.text, got, err, hosts.want)
			}
		})
	}

	writeHosts(t, dir, defaultFor, fmt.Sprintf("[host.\"http://%s\"]\n", mirror))

	got, err := c.ResolveDigest(t.Context(), "other.example/team/web:1", Credentials{})
	if err != nil || got != inMirror {
		t.Errorf("with a mirror for all registries: got %s (%v), want %s", got, err, inMirror)
	}
}

// TestMirrorErrors checks that the error has each host with its own problem, and the file.
func TestMirrorErrors(t *testing.T) {
	dir := t.TempDir()
	closed := testkit.FreeAddress(t)
	empty := serve(t, "")

	private := serve(t, "sesame")
	path := writeHosts(t, dir, "shop.example",
		fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\n[host.\"http://%s\"]\n", empty, closed, private))
	_, err := clientWith(t, dir).ResolveDigest(t.Context(), "shop.example/team/web:1", Credentials{})
	for _, part := range []string{
		"mirror http://" + closed + ": dial tcp " + closed,
		"mirror http://" + private + ": responded with 401 Unauthorized",
		"; http://" + empty + ": " + notFound,
		"(set in " + path + ")",
	} {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("the error has no %q: %v", part, err)
		}
	}
}

// TestRegistryDecidesOverMirrors checks that an image counts as missing or private only if the
// registry itself reports that, and not a mirror. It is an outage only if no host responds.
func TestRegistryDecidesOverMirrors(t *testing.T) {
	empty := serve(t, "")
	private := serve(t, "sesame")
	closed := testkit.FreeAddress(t)
	for name, c := range map[string]struct {
		mirror, own string
		want        Error
	}{
		"mirror lacks it":    {empty, closed, Error{}},
		"mirror denies it":   {private, closed, Error{}},
		"no host responds":   {closed, closed, Error{Unreachable: true}},
		"registry lacks it":  {private, empty, Error{NotFound: true}},
		"registry denies it": {closed, private, Error{Denied: true}},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			writeHosts(t, dir, "shop.example",
				fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\n", c.own, c.mirror))

			_, err := clientWith(t, dir).ResolveDigest(t.Context(), "shop.example/team/web:1", Credentials{})

			got := *ClassifyError(err)
			got.Message = ""
			got.Advice = ""
			if got != c.want {
				t.Errorf("%v is %+v, want %+v", err, got, c.want)
			}
		})
	}
}

// TestErrorAfterMissingMirror checks that an error on the node, such as a full disk, is not replaced
// by that of a mirror which lacks the image, if the registry has returned it.
func TestErrorAfterMissingMirror(t *testing.T) {
	dir := t.TempDir()
	empty := serve(t, "")
	own := serve(t, "")
	push(t, own+"/team/web:1", Credentials{})
	writeHosts(t, dir, "shop.example", fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\n", own, empty))

	r := clientWith(t, dir).NewResolver(Credentials{})
	if _, _, err := r.Resolve(t.Context(), "shop.example/team/web:1"); err != nil {
		t.Fatal(err)
	}

	const full = "write layer: no space left on device"
	if got := r.Explain(errors.New(full)).Message; got != full {
		t.Errorf("the error is %q, want %q", got, full)
	}
}

// TestCredentialsStayWithTheirRegistry checks that a mirror with another host gets no
// credentials, unless the file declares some for it. The server of a registry's own file is
// the registry. That of _default is not.
func TestCredentialsStayWithTheirRegistry(t *testing.T) {
	var mu sync.Mutex
	var got []string
	recorder := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		mu.Lock()
		defer mu.Unlock()

		if user, _, ok := r.BasicAuth(); ok {
			got = append(got, user)
		}

		w.Header().Set("WWW-Authenticate", `Basic realm="here"`)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	defer recorder.Close()

	own := serve(t, "sesame")
	ada := Credentials{"ada", "sesame"}
	digest := push(t, own+"/team/web:1", ada)
	for _, c := range []struct{ name, registry, text, want string }{
		{"mirror", "shop.example", fmt.Sprintf("server = \"http://%s\"\n[host.%q]\n", own, recorder.URL), ""},
		{
			"mirror with its own credentials",
			"shop.example",
			fmt.Sprintf("server = \"http://%s\"\n[host.%q.header]\nAuthorization = \"Basic bWlycm9yOnB3\"\n",
				own, recorder.URL),
			"mirror",
		},
		{"default server", defaultFor, fmt.Sprintf("server = %q\n", recorder.URL), ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			got = nil
			dir := t.TempDir()
			writeHosts(t, dir, c.registry, c.text)

			resolved, err := clientWith(t, dir).ResolveDigest(t.Context(), "shop.example/team/web:1", ada)
			if c.registry != defaultFor && (err != nil || resolved != digest) {
				t.Errorf("with\n%sgot %q, %v; want %s", c.text, resolved, err, digest)
			}

			for _, user := range got {
				if user != c.want {
					t.Errorf("with\n%sthe mirror got the credentials of %s", c.text, user)
				}
			}

			if c.want != "" && len(got) == 0 {
				t.Errorf("with\n%sthe mirror got no credentials", c.text)
			}
		})
	}
}

// TestRegistryAsHostGetsTheLogin has the form of containerd's example for Docker Hub (docs/hosts.md), whose server is
// no registry.
func TestRegistryAsHostGetsTheLogin(t *testing.T) {
	own := serve(t, "sesame")
	ada := Credentials{"ada", "sesame"}
	want := push(t, own+"/team/web:1", ada)

	dir := t.TempDir()
	writeHosts(t, dir, own, fmt.Sprintf("server = \"http://%s\"\n[host.\"http://%s\"]\n", testkit.FreeAddress(t), own))

	c := clientWith(t, dir)
	if got, err := c.ResolveDigest(t.Context(), own+"/team/web:1", ada); err != nil || got != want {
		t.Errorf("got %s (%v), want %s", got, err, want)
	}

	if _, err := c.ResolveDigest(t.Context(), own+"/team/web:2", ada); !ClassifyError(err).NotFound {
		t.Errorf("another tag: got %v, want not found", err)
	}
}

// TestAnonymousToken checks that public images of registries that require a token for
// everybody, such as Docker Hub, need no credentials.
func TestAnonymousToken(t *testing.T) {
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	var url string
	hub := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		// Docker Hub refuses a login that it does not know, also for a public image (docker/hub-feedback issue 2201).
		case r.URL.Path == "/token" && (r.FormValue("password") != "" || r.Header.Get("Authorization") != ""):
			http.Error(w, `{"details":"incorrect username or password"}`, http.StatusUnauthorized)
		// A token is for a service and a scope (distribution, spec/auth/token.md).
		case r.URL.Path == "/token" && r.FormValue("service")+r.FormValue("scope") != "hubrepository:team/web:pull":
			http.Error(w, `{"details":"invalid scope"}`, http.StatusBadRequest)
		case r.URL.Path == "/token":
			fmt.Fprint(w, `{"token":"visitor"}`)
		case r.Method != http.MethodPut && r.Header.Get("Authorization") != "Bearer visitor":
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+url+`/token",service="hub"`)
			w.WriteHeader(http.StatusUnauthorized)
		default:
			images.ServeHTTP(w, r)
		}
	}))
	defer hub.Close()

	url = hub.URL

	image := strings.TrimPrefix(url, "http://") + "/team/web:1"
	want := push(t, image, Credentials{})
	if got, err := client(t, image).ResolveDigest(t.Context(), image, Credentials{}); err != nil || got != want {
		t.Errorf("digest: got %s (%v), want %s", got, err, want)
	}

	_, err := client(t, image).ResolveDigest(t.Context(), image, Credentials{"ada", "hunter2"})
	if got := ClassifyError(err); !got.Denied || !strings.Contains(got.Message, "«incorrect username or password»") {
		t.Errorf("with a wrong login: got %+v, want a denial with the reason of the token service", got)
	}
}

// TestTokenOfRenamedImage checks that a mirror that has the images below a path gets requests
// for tokens of its own repositories only. Others are denied, for example by ghcr.io.
func TestTokenOfRenamedImage(t *testing.T) {
	images := registry.New(registry.Logger(log.New(io.Discard, "", 0)))
	const scope = "repository:cache/hub/team/web:pull"
	var url string
	mirror := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path == "/token":
			if got := r.URL.Query()["scope"]; len(got) != 1 || got[0] != scope {
				http.Error(w, "denied", http.StatusForbidden)
				return
			}

			fmt.Fprint(w, `{"token":"visitor"}`)
		case r.Method == http.MethodHead && strings.Contains(r.URL.Path, "/manifests/") &&
			r.Header.Get("Authorization") != "Bearer visitor":
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+url+`/token",service="mirror",scope="`+scope+`"`)
			w.WriteHeader(http.StatusUnauthorized)
		default:
			images.ServeHTTP(w, r)
		}
	}))
	defer mirror.Close()

	url = mirror.URL
	want := push(t, strings.TrimPrefix(url, "http://")+"/cache/hub/team/web:1", Credentials{})
	dir := t.TempDir()
	writeHosts(t, dir, "hub.example", `server = "http://`+testkit.FreeAddress(t)+`"
[host."`+url+`/v2/cache/hub"]
override_path = true
`)

	got, err := clientWith(t, dir).ResolveDigest(t.Context(), "hub.example/team/web:1", Credentials{})
	if err != nil || got != want {
		t.Errorf("digest: got %s (%v), want %s", got, err, want)
	}
}

// TestCompanyCA checks that a registry with a certificate of the company's CA is accepted only
// with that CA.
func TestCompanyCA(t *testing.T) {
	s := httptest.NewUnstartedServer(registry.New(registry.Logger(log.New(io.Discard, "", 0))))
	s.Config.ErrorLog = log.New(io.Discard, "", 0)
	s.StartTLS()
	defer s.Close()

	dir := t.TempDir()
	hosts := fmt.Sprintf("server = %q\n", s.URL)
	writeHosts(t, dir, "shop.example", hosts)

	c := clientWith(t, dir)
	_, err := c.ResolveDigest(t.Context(), "shop.example/web:1", Credentials{})
	if err == nil || !strings.Contains(err.Error(), "certificate signed by unknown authority") {
		t.Errorf("without the CA: got %v, want an unknown authority", err)
	}

	ca := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})
	if err := os.WriteFile(filepath.Join(dir, "shop.example", "company.crt"), ca, 0o644); err != nil {
		t.Fatal(err)
	}

	writeHosts(t, dir, "shop.example", hosts+"ca = \"company.crt\"\n")

	_, err = c.ResolveDigest(t.Context(), "shop.example/web:1", Credentials{})
	if err == nil || !strings.Contains(err.Error(), notFound) {
		t.Errorf("with the CA: got %v, want %q", err, notFound)
	}
}

// TestInvalidHostsFile checks that errors in a file are reported with its path, and with the
// line or the value at fault. containerd would ignore the file.
func TestInvalidHostsFile(t *testing.T) {
	dir := t.TempDir()
	const (
		server = `server = "https://a.example"` + "\n"
		host   = `[host."https://a.example"]` + "\n"
	)

	for name, tc := range map[string]struct{ text, want string }{
		"unknown setting": {server + "skip_verfy = true", ":2: unknown setting skip_verfy"},
		"unknown setting of a host": {
			host + `capabilties = ["pull"]`,
			":2: unknown setting host.https://a.example.capabilties",
		},
		"no quotes": {"server = https://a.example\n", ":1: "},
		"unknown capability": {
			host + `capabilities = ["fetch"]`,
			`capabilities must be pull, resolve, push or referrers, got "fetch"`,
		},
		"no unit": {host + `dial_timeout = "2"`, `dial_timeout must be a duration such as 2s, got "2"`},
		"no host": {
			`server = "http://"`,
			`server must be a URL such as https://mirror.example:5000, got "http://"`,
		},
		"number as CA": {server + "ca = 5", "ca must be a file or a list of files, got 5"},
		"missing CA":   {server + `ca = "missing.crt"`, "missing.crt"},
		"UTF-16":       {"\xff\xfes\x00", "UTF-8 without a byte order mark"},
		"wrong type":   {host + `skip_verify = "yes, certainly"`, ":2: "},
	} {
		t.Run(name, func(t *testing.T) {
			path := writeHosts(t, dir, "shop.example", tc.text)
			_, err := clientWith(t, dir).ResolveDigest(t.Context(), "shop.example/web:1", Credentials{})
			if err == nil || !strings.HasPrefix(err.Error(), path) || !strings.Contains(err.Error(), tc.want) {
				t.Errorf("got %v, want the path and %q", err, tc.want)
			}
		})
	}
}
