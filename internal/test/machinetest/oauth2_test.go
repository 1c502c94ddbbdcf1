//go:build linux && long

package machinetest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/cookiejar"
	"net/url"
	"strings"
	"testing"

	"golang.org/x/crypto/bcrypt"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/idptest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// oauth2Config has an app that shows the user whom it trusts, and oauth2-proxy in another namespace.
const oauth2Config = `
resource "clusterd_namespace" "sso" {
  name = "sso"
}

resource "clusterd_app" "sso" {
  namespace = clusterd_namespace.sso.name
  name      = "oauth2-proxy"
  image     = "oauth2-proxy:7"
  ports     = { http = 4180 }
  health    = { http = "/ping", interval = "500ms", timeout = "10s" }
  update    = { healthy_for = "1s" }

  command = [
    "oauth2-proxy", "--http-address=:4180", "--reverse-proxy", "--upstream=static://202", "--set-xauthrequest",
    "--provider=oidc", "--oidc-issuer-url=%s", "--client-id=%s", "--client-secret=%s", "--email-domain=*",
    "--code-challenge-method=S256", "--cookie-secret=0123456789abcdef0123456789abcdef",
  ]
}

resource "clusterd_service" "sso" {
  namespace = clusterd_namespace.sso.name
  name      = "oauth2-proxy"
  app       = clusterd_app.sso.name
  ports     = { http = { port = 4180 } }
  auth_for  = ["default"]
}

resource "clusterd_app" "shop" {
  name   = "shop"
  image  = "nginx:1.0"
  ports  = { http = 80 }
  health = { http = "/", interval = "500ms", timeout = "10s" }
  update = { healthy_for = "1s" }

  files = {
    "/etc/nginx/nginx.conf" = { content = <<-EOT
      pid /tmp/nginx.pid;
      events {}
      http {
        access_log off;
        underscores_in_headers on;
        server {
          listen 80;
          location / { return 200 "$uri for [$http_x_auth_request_email$http_x_forwarded_user]"; }
        }
      }
    EOT
    }
  }
}

resource "clusterd_service" "shop" {
  name  = "shop"
  app   = clusterd_app.shop.name
  ports = { http = { port = 80 } }
}

resource "clusterd_secret" "users" {
  name    = "users"
  data_wo = { ops = %q }
}

resource "clusterd_route" "shop" {
  name    = "shop"
  hosts   = ["` + shopHost + `"]
  service = clusterd_service.shop.name

  defaults = {
    auth = {
      service = "sso/${clusterd_service.sso.name}"
      path    = "/oauth2/auth"
      sign_in = "/oauth2/start"
      headers = ["X-Auth-Request-Email"]
    }
  }

  paths = {
    "/oauth2"  = { delegate = "sso", auth = { none = true } }
    "/public"  = { auth = { none = true } }
    "/metrics" = { auth = { basic_secret = clusterd_secret.users.name } }
  }
}

resource "clusterd_route" "sso" {
  namespace = clusterd_namespace.sso.name
  name      = "shop"
  hosts     = clusterd_route.shop.hosts
  service   = clusterd_service.sso.name
}
`

// TestOAuth2Proxy protects an app with the real oauth2-proxy and a real OIDC provider, and one path with basic auth.
func TestOAuth2Proxy(t *testing.T) {
	c := startClusterWith(t, "oauth2", 2, 1)
	c.loadImages(t, "nginx-1.0")
	c.loadProgram(t, "library/oauth2-proxy:7", installed.Find(t, ".cache/conda/oauth2-proxy", "bin/oauth2-proxy"))

	node := nodeAddress(c.nodes(t), "w1")
	idp := idptest.StartAt(t, findOwnAddress(t, node), "https://"+shopHost+"/oauth2/callback")

	formatConfig := func(password string) string {
		hash, err := bcrypt.GenerateFromPassword([]byte(password), bcrypt.MinCost)
		if err != nil {
			t.Fatal(err)
		}

		return fmt.Sprintf(oauth2Config, idp.Issuer, idptest.WebClient, idptest.WebSecret, hash)
	}

	m := c.terraform(t, formatConfig("first"))
	m.apply(t)
	m.mustBeEmpty(t)

	stranger := newShopBrowser(t, c, node)
	stranger.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
	wantPage(t, stranger, "", "/cart", "302 /oauth2/start?rd=%2Fcart")
	wantPage(t, stranger, "", "/public", "200 /public for []")
	wantPage(t, stranger, "", "/public/..%2Fcart", "400 ambiguous_path")

	alice := newShopBrowser(t, c, node)
	want := "/cart for [" + idptest.Email + "]"

	if got := idp.LogInWith(alice, "https://"+shopHost+"/cart"); got != want {
		t.Fatalf("after the login: got %q, want %q", got, want)
	}

	wantPage(t, alice, "", "/cart", "200 "+want)
	wantPage(t, alice, "", "/public", "200 /public for []")
	wantPage(t, alice, "", "/metrics", "401")
	wantPage(t, stranger, "first", "/metrics", "200 /metrics for [ops]")

	m.write(t, formatConfig("second"))
	m.apply(t)
	waitForPage(t, stranger, "first", "/metrics", "401")
	wantPage(t, stranger, "second", "/metrics", "200")

	c.must(t, "delete", "secret", "users", "--force")
	waitForPage(t, stranger, "second", "/metrics", "503 trust_missing")

	c.must(t, "scale", "-n", "sso", "app/oauth2-proxy", "0")
	waitForPage(t, alice, "", "/cart", "503 auth_unavailable")

	why := c.try("why", "route/shop")
	if !strings.Contains(why, "basic_secret does not exist") || !strings.Contains(why, "sso/oauth2-proxy") {
		t.Errorf("got the explanation\n%s\nwant the secret and the auth service in it", why)
	}
}

// newShopBrowser returns a client with cookies, for which the host of the shop resolves to a node.
func newShopBrowser(t *testing.T, c *cluster, node string) *http.Client {
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(c.must(t, "route", "ca")))

	jar, err := cookiejar.New(nil)
	if err != nil {
		t.Fatal(err)
	}

	return &http.Client{Jar: jar, Timeout: testkit.Timeout, Transport: &http.Transport{
		TLSClientConfig:   &tls.Config{RootCAs: roots},
		DisableKeepAlives: true,
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, strings.Replace(address, shopHost, node, 1))
		},
	}}
}

// checkPage requests a path of the shop with forged identities, and as the user ops if there is a password. The
// status, followed by the location and the body, must start with want.
func checkPage(browser *http.Client, password, path, want string) error {
	req, err := http.NewRequest(http.MethodGet, "https://"+shopHost+path, nil)
	if err != nil {
		return err
	}

	for _, header := range []string{"X-Auth-Request-Email", "x_auth_request_email", "X-Forwarded-User"} {
		req.Header[header] = []string{"root"}
	}

	if password != "" {
		req.URL.User = url.UserPassword("ops", password)
	}

	resp, err := browser.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	body, err := io.ReadAll(resp.Body)
	if got := fmt.Sprintf(
		"%d %s%s",
		resp.StatusCode,
		resp.Header.Get("Location"),
		body,
	); !strings.HasPrefix(
		got,
		want,
	) {
		return fmt.Errorf("%s: got %q, want %q", path, got, want)
	}

	return err
}

func wantPage(t *testing.T, browser *http.Client, password, path, want string) {
	t.Helper()

	if err := checkPage(browser, password, path, want); err != nil {
		t.Error(err)
	}
}

func waitForPage(t *testing.T, browser *http.Client, password, path, want string) {
	t.Helper()
	testkit.EventuallyNoError(
		t,
		"the edge has the change",
		func() error { return checkPage(browser, password, path, want) },
	)
}
