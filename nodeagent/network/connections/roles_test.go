//go:build linux

package connections

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnlyConnectionsThroughTheServiceToAnExcludedPodEnd(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		selectors := make(chan ServiceSelector, 100)
		e := NewRoleEnforcer(func(s ServiceSelector) (int, error) {
			selectors <- s
			return 0, nil
		}, hclog.NewNullLogger())
		e.SetIPv6(netip.MustParsePrefix("fd00::/96"))

		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()

		go func() { _ = e.Run(ctx) }()

		service := &api.Service{Kind: "Service", Meta: api.Meta{Namespace: "shop", Name: "db"}}
		service.Effective = api.ServiceSpec{
			IP:    "10.96.0.5",
			Pods:  api.PodsPrimary,
			Ports: map[string]api.ServicePort{"sql": {Port: 5432, NodePort: new(30432)}},
		}
		slice := &api.Endpoints{Kind: "Endpoints", Meta: api.Meta{Namespace: "shop", Name: "db-0"}}
		slice.Spec = api.EndpointsSpec{Service: "db", Excluded: []string{podOfW2}}

		countRounds := func() int {
			time.Sleep(time.Minute)
			return len(selectors)
		}

		e.Reset([]*api.Service{service}, []*api.Endpoints{slice}, 0)

		if got := countRounds(); got != 0 {
			t.Errorf("got %d rounds for endpoints from the disk, want none", got)
		}

		e.Reset([]*api.Service{service}, []*api.Endpoints{slice}, 7)

		rounds := countRounds()
		if rounds < 2 {
			t.Fatalf("got %d rounds, want several", rounds)
		}

		e.Endpoints(api.WatchEvent[*api.Endpoints]{Type: api.EventPut, Object: slice})

		if got := countRounds(); got != rounds {
			t.Errorf("got %d further rounds without another excluded pod, want none", got-rounds)
		}

		isSelected := <-selectors

		for _, c := range []struct {
			frontend, pod string
			want          bool
		}{
			{"10.96.0.5:5432", podOfW2, true},
			{"[fd00::a60:5]:5432", ipv6OfW2, true},
			{"192.0.2.1:30432", podOfW2, true},
			{"10.96.0.5:5432", podOfW3, false},
			{"10.96.0.6:5432", podOfW2, false}, // the service for standbys
		} {
			pod := netip.AddrPortFrom(netip.MustParseAddr(c.pod), 5432)
			if got := isSelected(netip.MustParseAddrPort(c.frontend), pod); got != c.want {
				t.Errorf("%s to %s: got %t, want %t", c.frontend, c.pod, got, c.want)
			}
		}
	})
}
