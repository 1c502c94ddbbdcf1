package provider

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestOnlyStoppingEndpointsAreDraining(t *testing.T) {
	for name, c := range map[string]struct {
		endpoint api.Endpoint
		want     endpointView
		isListed bool
	}{
		"ready":       {api.Endpoint{}, endpointView{}, true},
		"stopping":    {api.Endpoint{Draining: true}, endpointView{Draining: true}, true},
		"all_ports":   {api.Endpoint{Draining: true, Fallback: true}, endpointView{Fallback: true}, true},
		"unhealthy":   {api.Endpoint{Unhealthy: true}, endpointView{Fallback: true}, true},
		"only spared": {endpoint: api.Endpoint{Draining: true, Unhealthy: true, Spared: true}},
	} {
		if got, isListed := newEndpointView(c.endpoint); isListed != c.isListed || (isListed && got != c.want) {
			t.Errorf("%s: got %+v, %t, want %+v, %t", name, got, isListed, c.want, c.isListed)
		}
	}
}
