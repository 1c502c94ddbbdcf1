package route

import (
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestOrdersAreLimitedPerNamespace checks that a team cannot use up the rate limits of the shared account.
func TestOrdersAreLimitedPerNamespace(t *testing.T) {
	var requests atomic.Int64

	authority := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		requests.Add(1)
		w.WriteHeader(http.StatusForbidden)
	}))
	defer authority.Close()

	a := newACMEClient(&api.ACME{Directory: authority.URL})
	defer a.Close()

	c := &controller{}
	isSent := func(namespace string, i int) bool {
		before := requests.Load()
		u := &update{controller: c, state: state{Route: &api.Route{
			Meta:      api.Meta{Namespace: namespace, Name: fmt.Sprint("r", i)},
			Effective: api.RouteSpec{Hosts: []string{fmt.Sprint("h", i, ".test")}},
		}}}

		_, err := u.openOrder(t.Context(), a, u.listHosts())

		return requests.Load() > before && !errors.Is(err, errTooManyOrders)
	}

	for i := range orderRate.Burst {
		if !isSent("shop", i) {
			t.Fatalf("order %d was not sent", i)
		}
	}

	if isSent("shop", orderRate.Burst) {
		t.Error("an order beyond the limit was sent")
	}

	if !isSent("bank", 0) {
		t.Error("the order of another namespace was not sent")
	}
}
