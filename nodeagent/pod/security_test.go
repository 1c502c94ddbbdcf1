package pod

import (
	"reflect"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestSecurity requires that the runtime gets the privileges that the spec declares.
func TestSecurity(t *testing.T) {
	yes := true
	no := false
	for _, c := range []struct {
		spec *api.Security
		want runtime.Security
	}{
		{nil, runtime.Security{}},
		{&api.Security{NoNewPrivileges: &yes, Seccomp: "default"}, runtime.Security{}},
		{&api.Security{
			User:            "1:2",
			ReadOnlyRoot:    &yes,
			NoNewPrivileges: &no,
			Seccomp:         "unconfined",
			Privileged:      &yes,
			Devices:         []string{"/dev/fuse"},
		},
			runtime.Security{
				User:         "1:2",
				ReadOnlyRoot: true,
				NewRights:    true,
				Unconfined:   true,
				Privileged:   true,
				Devices:      []string{"/dev/fuse"},
			}},
		{&api.Security{Drop: []string{"ALL"}}, runtime.Security{Capabilities: []string{}}},
		{
			&api.Security{Drop: []string{"ALL"}, Add: []string{"CAP_NET_ADMIN"}},
			runtime.Security{Capabilities: []string{"NET_ADMIN"}, Ambient: []string{"NET_ADMIN"}},
		},
	} {
		if got := newSecurity(c.spec); !reflect.DeepEqual(got, c.want) {
			t.Errorf("%+v: %+v, want %+v", c.spec, got, c.want)
		}
	}
}
