//go:build linux

package process

import (
	"maps"
	"reflect"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestEdgeGetsOnlyWhatRoutesUse(t *testing.T) {
	all := objects{
		Services:  map[string]*api.Service{},
		Endpoints: map[string]*api.Endpoints{},
		KeyPairs:  map[string]*keyPair{"shop/web": {RouteUID: "deleted"}},
	}
	for _, name := range []string{"blue", "green", "copy", "db"} {
		meta := api.Meta{Namespace: "shop", Name: name}
		all.Services["shop/"+name] = &api.Service{Meta: meta}
		all.Endpoints[name] = &api.Endpoints{Meta: meta, Spec: api.EndpointsSpec{Service: name}}
	}

	var served objects
	for _, step := range []struct {
		rule api.RoutePath
		want []string
	}{
		{api.RoutePath{Service: "blue"}, []string{"blue"}},
		{api.RoutePath{Service: "green"}, []string{"blue", "green"}},
		{api.RoutePath{Service: "green", RouteSettings: api.RouteSettings{Mirror: map[string]int{"copy": 1}}}, []string{"copy", "green"}},
	} {
		all.Routes = indexByKey([]*api.Route{{
			Meta:      api.Meta{Namespace: "shop", Name: "web", UID: "new"},
			Effective: api.RouteSpec{Paths: map[string]api.RoutePath{"/": step.rule}},
			Status:    api.RouteStatus{Certificate: &api.Certificate{}},
		}})
		used := all.selectUsed(served.Routes)
		if got := slices.Sorted(maps.Keys(used.Endpoints)); !slices.Equal(got, step.want) || len(used.KeyPairs) > 0 {
			t.Errorf("got the endpoints %v and %d key pairs, want %v and none", got, len(used.KeyPairs), step.want)
		}

		served = served.withPatch(used.diffFrom(served))
		if !reflect.DeepEqual(served, used) {
			t.Errorf("the patch results in %+v, want %+v", served, used)
		}
	}
}
