package service

import (
	"fmt"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestPlanGolden(t *testing.T) {
	type given struct {
		Service *api.ServiceSpec // nil if the service is deleted
		App     *struct{ Spec api.AppSpec }
		Pods    []plantest.Pod
		Slices  map[string][]api.Endpoint
	}
	plantest.Golden(t, "service", func(t *testing.T, g given) fmt.Stringer {
		var svc *api.Service
		if g.Service != nil {
			svc = &api.Service{
				Meta:      api.Meta{Name: "web", Namespace: "default"},
				Spec:      *g.Service,
				Effective: g.Service.WithDefaults(),
			}
		}

		var app *api.App
		if g.App != nil {
			app = &api.App{
				Meta:      api.Meta{Name: "web", Namespace: "default"},
				Spec:      g.App.Spec,
				Effective: g.App.Spec.WithDefaults(),
			}
		}

		var pods []*api.Pod
		for _, p := range g.Pods {
			pods = append(pods, p.Build("web", "r"))
		}

		var existing []*api.Endpoints
		for _, name := range []string{"web-0", "web-1", "web-2"} {
			if addresses, ok := g.Slices[name]; ok {
				existing = append(existing, &api.Endpoints{
					Meta: api.Meta{Name: name, Namespace: "default"},
					Spec: api.EndpointsSpec{Service: "web", Addresses: addresses},
				})
			}
		}

		return planService(svc, app, api.EndpointsTarget{}, pods, existing, false)
	})
}
