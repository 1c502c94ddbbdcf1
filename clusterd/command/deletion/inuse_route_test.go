package deletion

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRouteUsesWhatItNames(t *testing.T) {
	route := api.RouteSpec{
		TLS:      &api.RouteTLS{Secret: "tls", Clients: &api.RouteClients{CA: "partners/ca.crt"}},
		Defaults: &api.RouteSettings{Auth: &api.RouteAuth{BasicSecret: "users"}},
	}

	for ref, want := range map[api.Ref]bool{
		api.Secrets.Ref("shop", "tls"):      true,
		api.Secrets.Ref("shop", "users"):    true,
		api.Configs.Ref("shop", "partners"): true,
		api.Configs.Ref("shop", "users"):    false,
		api.Configs.Ref("shop", "tls"):      false,
	} {
		if got := isUsedByRoute(route, ref); got != want {
			t.Errorf("%s: got %v, want %v", ref, got, want)
		}
	}
}
