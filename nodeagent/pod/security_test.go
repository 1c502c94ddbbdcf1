package pod

import (
	"reflect"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestSecurity requires that the runtime gets the privileges that the spec declares.
func TestSecurity(t *testing.T) {
	for name, test := range map[string]struct {
		spec *api.Security
		want runtime.Security
	}{
		"not declared": {},
		"defaults":     {spec: &api.Security{NoNewPrivileges: new(true), Seccomp: "default"}},
		"all settings": {
			spec: &api.Security{
				User:            "1:2",
				ReadOnlyRoot:    new(true),
				NoNewPrivileges: new(false),
				Seccomp:         "unconfined",
				Privileged:      new(true),
				Devices:         []string{"/dev/fuse"},
			},
			want: runtime.Security{
				User:         "1:2",
				ReadOnlyRoot: true,
				NewRights:    true,
				Unconfined:   true,
				Privileged:   true,
				Devices:      []string{"/dev/fuse"},
			},
		},
		"no capabilities": {
			spec: &api.Security{Drop: []string{"ALL"}},
			want: runtime.Security{Capabilities: []string{}},
		},
		"one capability": {
			spec: &api.Security{Drop: []string{"ALL"}, Add: []string{"CAP_NET_ADMIN"}},
			want: runtime.Security{Capabilities: []string{"NET_ADMIN"}, Ambient: []string{"NET_ADMIN"}},
		},
	} {
		t.Run(name, func(t *testing.T) {
			if got := newSecurity(test.spec); !reflect.DeepEqual(got, test.want) {
				t.Errorf("security = %+v, want %+v", got, test.want)
			}
		})
	}
}

// The runtime applies its own default to containers without add and drop.
func TestDefaultCapabilitiesAreThoseOfTheAPI(t *testing.T) {
	if got, want := newSecurity(nil).BoundingSet(), api.DefaultCapabilities; !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestContainerWithoutRootHasOnlyAddedCapabilities(t *testing.T) {
	for _, added := range [][]string{nil, {"NET_BIND_SERVICE"}} {
		security := newSecurity(&api.Security{Add: added})
		security.ForbidsRoot = true

		if got := security.BoundingSet(); !reflect.DeepEqual(got, added) {
			t.Errorf("got the bounding set %v, want %v", got, added)
		}
	}
}
