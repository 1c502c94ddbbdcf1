//go:build linux

package machinetest

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// djangoConfig has a Django app behind a route. Its health check does not use the database, and both of its pages do.
// The verbs are the fields of shopRelease.
const djangoConfig = `
resource "clusterd_app" "shop" {
  name     = "shop"
  image    = "django:3"
  replicas = %d
  cpu      = "20m"
  command  = ["gunicorn", "--bind", ":8000", "--threads", "4", "--access-logfile", "-", "--chdir", "/srv", "shop:application"]
  ports    = { http = %d }
  health   = { http = "/up", port = "8000", threshold = 10 }
  env      = merge({ DB_HOST = "db", HOME_COLUMN = "name", CART_COLUMN = "price", FLAKY = "0" }, { %s })

  files = { "/srv/shop.py" = { content = <<-EOT
    import itertools, os, random, time
    from django.conf import settings
    from django.core.wsgi import get_wsgi_application
    from django.db import connection
    from django.http import HttpResponse
    from django.urls import path

    settings.configure(
        ALLOWED_HOSTS=["*"], ROOT_URLCONF=__name__, SECRET_KEY="test",
        DATABASES={"default": {
            "ENGINE": "django.db.backends.postgresql", "HOST": os.environ["DB_HOST"],
            "NAME": "app", "USER": "app", "PASSWORD": "shop",
            # A connection for each request overloads one pod on a busy machine. It then fails its health check, and
            # a bad release has nothing to be compared with. Only a test that stops the database needs new ones.
            "CONN_MAX_AGE": 0 if os.environ["FLAKY"] == "1" else 600,
        }},
        LOGGING={
            "version": 1, "handlers": {"console": {"class": "logging.StreamHandler"}},
            "loggers": {"django.request": {"handlers": ["console"]}},
        },
    )
    served = itertools.count()

    def page(request, column):
        if os.environ["FLAKY"] == "1":
            if next(served) < 3:
                time.sleep(2)  # cold caches
            if random.random() < 0.01:
                raise RuntimeError("a bug that every release has")
        with connection.cursor() as cursor:
            cursor.execute("select " + os.environ[column] + " from products")
            return HttpResponse(str(cursor.fetchall()))

    urlpatterns = [
        path("up", lambda request: HttpResponse("ok")),
        path("", page, {"column": "HOME_COLUMN"}),
        path("cart", page, {"column": "CART_COLUMN"}),
    ]
    application = get_wsgi_application()
  EOT
  } }
}

resource "clusterd_service" "shop" {
  name  = "shop"
  app   = clusterd_app.shop.name
  ports = { http = { port = 80 } }
}

resource "clusterd_route" "shop" {
  name    = "shop"
  hosts   = ["shop.test"]
  http    = "only"
  service = clusterd_service.shop.name
}
`

const shopDatabase = `
resource "clusterd_app" "db" {
  name     = "db"
  image    = "postgres:15"
  stateful = {}
  memory   = "256Mi"
  env      = { POSTGRES_USER = "app", POSTGRES_PASSWORD = "shop" }
  ports    = { sql = 5432 }
  health   = { tcp = true }
  mounts   = { "/var/lib/postgresql/data" = { volume = "data", size = "256Mi" } }
}

resource "clusterd_service" "db" {
  name  = "db"
  app   = clusterd_app.db.name
  ports = { sql = { port = 5432 } }
}
`

// shopRelease is a version of the shop.
type shopRelease struct {
	replicas int
	port     int    // that the app declares; it listens on 8000
	env      string // attributes in HCL
}

func (r shopRelease) String() string { return fmt.Sprintf(djangoConfig, r.replicas, r.port, r.env) }

// startShop starts the database and a first release.
func (c *cluster) startShop(t *testing.T, first shopRelease) *module {
	c.loadImages(t, "postgres-15", "django-3")
	c.terraform(t, shopDatabase).apply(t)
	c.writeSQL(t, "create table products (name text, price int); insert into products values ('tea', 3)")

	m := c.terraform(t, first.String())
	m.apply(t)

	return m
}

// TestBadReleases rolls out releases that pass their health check, and would fail visitors. Only make soak tries all.
func TestBadReleases(t *testing.T) {
	t.Parallel()

	releases := []struct {
		name, env string
		port      int
		want      []string // in the error
	}{
		{"one broken path of two", `CART_COLUMN = "total"`, 8000, []string{"(GET /cart: 500)", "Last log lines"}},
		{
			"missing column",
			`HOME_COLUMN = "title", CART_COLUMN = "title"`,
			8000,
			[]string{"shop.test/ (500)", "Last log lines"},
		},
		{"wrong variable", `DB_HOST = "127.0.0.1"`, 8000, []string{"shop.test/ (500)", "Last log lines"}},
		{"wrong port", "", 8080, []string{"(connection refused)"}},
	}

	c := startClusterWith(t, "release", 2, 1)
	m := c.startShop(t, shopRelease{replicas: 1, port: 8000})

	for _, replicas := range []int{1, 12}[:chooseRounds(1, 2)] {
		m.write(t, shopRelease{replicas, 8000, fmt.Sprintf(`RELEASE = "%d"`, replicas)}.String())

		out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
		if code != 0 || !strings.Contains(out, "checked the front page shop.test/ (200) and 0 requests") {
			t.Fatalf("got the exit code %d, want a good release that says what was checked:\n%s", code, out)
		}

		for _, release := range releases[:chooseRounds(1, len(releases))] {
			t.Run(fmt.Sprintf("%s with %d replicas", release.name, replicas), func(t *testing.T) {
				stop := c.startVisitors(t)

				m.write(t, shopRelease{replicas, release.port, release.env}.String())
				out, code := m.run(t, "apply", "-auto-approve", "-input=false", "-no-color")
				c.waitForShop(t, replicas)

				sent, failed := stop()
				_, diagnostic, _ := strings.Cut(out, "Error:")
				t.Logf("%d of %d requests failed:%s", failed, sent, diagnostic)

				diagnostic = strings.Join(strings.Fields(diagnostic), " ")
				for _, want := range append(release.want, "rolled back", "clusterd rollout promote app/shop") {
					if code == 0 || !strings.Contains(diagnostic, want) {
						t.Errorf("got the exit code %d, want an error with %q", code, want)
					}
				}

				if strings.Contains(diagnostic, "session=") {
					t.Error("the error has a query string")
				}

				if failed > 0 {
					t.Errorf("%d requests failed, want the old pods to answer them", failed)
				}
			})
		}
	}
}

// waitForShop waits until the shop has only the pods of a complete rollout.
func (c *cluster) waitForShop(t *testing.T, replicas int) {
	testkit.Eventually(t, "the previous version runs alone", func() bool {
		for _, app := range get(t, c, api.Apps) {
			if app.Meta.Name == "shop" {
				return app.Status.Rollout.Phase == api.RolloutComplete && app.Status.Replicas == replicas
			}
		}

		return false
	})
}

// startVisitors sends 20 requests a second to the edges of the shop, for its two pages in turn. It ends when stop is
// called, or after an hour.
func (c *cluster) startVisitors(t *testing.T) (stop func() (sent, failed int64)) {
	var (
		sent, failed atomic.Int64
		visitors     sync.WaitGroup
	)

	nodes := c.nodes(t)
	ctx, cancel := context.WithTimeout(t.Context(), time.Hour)

	visitors.Go(func() {
		for tick := time.Tick(time.Second / 20); ctx.Err() == nil; <-tick {
			path := []string{"/", "/cart"}[sent.Add(1)%2]
			url := "http://" + nodes[rand.N(len(nodes))].Status.Address + path + "?session=secret"

			visitors.Go(func() {
				if !visitShop(url) {
					failed.Add(1)
				}
			})
		}
	})

	stop = func() (int64, int64) {
		cancel()
		visitors.Wait()

		return sent.Load(), failed.Load()
	}
	t.Cleanup(func() { stop() })

	return stop
}

// visitShop reports whether a request has succeeded.
func visitShop(url string) bool {
	req, err := http.NewRequest(http.MethodGet, url, nil)
	if err != nil {
		return false
	}

	req.Host = "shop.test"
	client := http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: testkit.Timeout}

	resp, err := client.Do(req)
	if err != nil {
		return false
	}
	defer resp.Body.Close()

	_, err = io.Copy(io.Discard, resp.Body)

	return err == nil && resp.StatusCode == http.StatusOK
}
