//go:build linux

package edge

import (
	"net/http"
	"testing"

	"github.com/google/go-cmp/cmp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestTrafficCountsForRouteAndApp(t *testing.T) {
	f := start(t)
	f.startService("web", func(w http.ResponseWriter, r *http.Request) {
		switch r.URL.Path {
		case "/missing":
			w.WriteHeader(http.StatusNotFound)
		case "/broken":
			_, _ = w.Write([]byte("the beginning"))
			_ = http.NewResponseController(w).Flush()

			panic(http.ErrAbortHandler)
		}
	})
	f.setService("cart")
	f.setPaths(`"/cart": {"service": "cart"}, "/old": {"redirect": {"path": "/"}}`)

	for _, path := range []string{"/", "/missing", "/broken", "/cart", "http://other.test/"} {
		f.send("POST " + path)
	}

	f.sendRaw("GET /old HTTP/1.1\r\nHost: shop.test\r\n\r\n")

	// Requests, client errors and server errors.
	got := map[series.Subject][3]uint32{}
	want := map[series.Subject][3]uint32{
		"route/team/shop": {5, 1, 2},
		"app/team/web":    {3, 1, 1},
		"app/team/cart":   {1, 0, 1},
	}

	// A request is counted after its response.
	testkit.Eventually(t, "all requests are counted", func() bool {
		for subject, r := range f.proxy.TakeTraffic().Traffic {
			sum := got[subject]
			got[subject] = [3]uint32{sum[0] + r.Requests, sum[1] + r.ClientErrors, sum[2] + r.ServerErrors}
		}

		return got["route/team/shop"][0] >= 5
	})

	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("counts (-want +got):\n%s", diff)
	}
}
