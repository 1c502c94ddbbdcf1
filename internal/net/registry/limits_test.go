package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/containerd/containerd/v2/core/remotes"
	v1 "github.com/opencontainers/image-spec/specs-go/v1"
)

// TestRegistryCannotLeadToInternalHosts checks tokens, redirects and the URLs of layers, with each
// setting for which containerd creates another client.
func TestRegistryCannotLeadToInternalHosts(t *testing.T) {
	inner := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		t.Errorf("the internal host got %s %s", r.Method, r.URL)
	}))
	defer inner.Close()

	hostile := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch strings.Split(r.URL.Path+"/", "/")[2] {
		case "realm":
			w.Header().Set("WWW-Authenticate", `Bearer realm="`+inner.URL+`"`)
			w.WriteHeader(http.StatusUnauthorized)
		case "moved-realm":
			w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token"`)
			w.WriteHeader(http.StatusUnauthorized)
		default:
			http.Redirect(w, r, inner.URL, http.StatusTemporaryRedirect)
		}
	}))
	defer hostile.Close()

	for _, setting := range []string{"", `dial_timeout = "9s"`, "skip_verify = true", "[header]\nA = \"b\""} {
		dir := t.TempDir()
		writeHosts(t, dir, "team.example", fmt.Sprintf("server = %q\n%s", hostile.URL, setting))

		for _, repository := range []string{"realm", "moved-realm", "redirect"} {
			_, err := clientWith(t, dir).ResolveDigest(t.Context(), "team.example/"+repository, Credentials{"a", "b"})
			if err == nil || !strings.Contains(err.Error(), "127.0.0.1 is a local address") {
				t.Errorf("%s with %q: got %v, want a refusal", repository, setting, err)
			}
		}

		fetcher, err := clientWith(t, dir).NewResolver(Credentials{}).Fetcher(t.Context(), "team.example/web:1")
		if err != nil {
			t.Fatal(err)
		}

		layer := v1.Descriptor{Digest: "sha256:" + hex, Size: 1, URLs: []string{inner.URL}}
		if body, err := fetcher.Fetch(t.Context(), layer); err == nil {
			_, _ = io.Copy(io.Discard, body)
			body.Close()
		}
	}

	// Settings for all registries do not make a team's registry a configured one.
	withDefault := t.TempDir()
	writeHosts(t, withDefault, defaultFor, `dial_timeout = "9s"`)

	for _, dir := range []string{"", withDefault} {
		_, err := clientWith(t, dir).ResolveDigest(t.Context(), inner.Listener.Addr().String()+"/web", Credentials{})
		if err == nil || !strings.Contains(err.Error(), "request refused") {
			t.Errorf("settings in %q: got %v, want a refusal", dir, err)
		}
	}
}

func TestTokenSizeIsLimited(t *testing.T) {
	hostile := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/token" {
			fmt.Fprintf(w, `{"token":"a","padding":"%s"}`, strings.Repeat("a", maxTokenSize))
			return
		}

		w.Header().Set("WWW-Authenticate", `Bearer realm="http://`+r.Host+`/token"`)
		w.WriteHeader(http.StatusUnauthorized)
	}))
	defer hostile.Close()

	image := hostile.Listener.Addr().String() + "/web:1"

	_, err := client(t, image).ResolveDigest(t.Context(), image, Credentials{})
	if err == nil || !strings.Contains(err.Error(), "too large") {
		t.Errorf("got %v, want a response that is too large", err)
	}
}

// readerFunc is a function that reads.
type readerFunc func([]byte) (int, error)

func (f readerFunc) Read(b []byte) (int, error) { return f(b) }

func TestDownloadNeedsMinimumRate(t *testing.T) {
	for bytesPerSecond, want := range map[int]error{1000: errTooSlow, 8000: nil} {
		synctest.Test(t, func(t *testing.T) {
			trickle := remotes.FetcherFunc(func(ctx context.Context, _ v1.Descriptor) (io.ReadCloser, error) {
				return io.NopCloser(readerFunc(func(b []byte) (int, error) {
					time.Sleep(time.Second)
					return min(len(b), bytesPerSecond), ctx.Err()
				})), nil
			})

			body, err := limitedFetcher{trickle}.Fetch(t.Context(), v1.Descriptor{})
			if err != nil {
				t.Fatal(err)
			}
			defer body.Close()

			if _, err := io.CopyN(io.Discard, body, 4<<20); !errors.Is(err, want) {
				t.Errorf("%d bytes per second: got %v, want %v", bytesPerSecond, err, want)
			}
		})
	}
}
