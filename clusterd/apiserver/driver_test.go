package apiserver

import (
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func putDriverVolume(t *testing.T, c *client.Client, name string, spec api.VolumeSpec) error {
	spec.Size = "1Gi"
	_, err := client.Of(c, api.Volumes).Put(t.Context(), &api.Volume{
		Meta: api.Meta{Namespace: "shop", Name: name},
		Spec: spec,
	})

	return err
}

func TestVolumeKeepsItsDriver(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		volumes := client.Of(c, api.Volumes)
		makeNamespace(t, c, "shop", api.NamespaceSpec{Powers: &api.Powers{DriverSettings: []string{"a", "b"}}})

		disk := &api.VolumeDriver{Name: "a", Handle: "h"}
		mustSucceed(t, putDriverVolume(t, c, "data", api.VolumeSpec{}))
		mustSucceed(t, putDriverVolume(t, c, "data", api.VolumeSpec{Driver: disk})) // no pod has used it

		used := must(volumes.Get(t.Context(), "shop", "data"))(t)
		used.Status.Driver.Handle = "h"
		must(volumes.PutStatus(t.Context(), used))(t)

		for name, test := range map[string]struct {
			volume string
			spec   api.VolumeSpec
			want   string
		}{
			"no driver":      {"data", api.VolumeSpec{}, "cannot be added or removed"},
			"another driver": {"data", api.VolumeSpec{Driver: &api.VolumeDriver{Name: "b", Handle: "h"}}, "driver.name"},
			"other data":     {"data", api.VolumeSpec{Driver: &api.VolumeDriver{Name: "a"}}, "driver.handle"},
			"no lease":       {"data", api.VolumeSpec{Driver: disk, Writers: api.WritersCluster}, "to or from cluster"},
			"a second name":  {"twin", api.VolumeSpec{Driver: disk}, "the same driver.handle"},
			"a shared local": {"local", api.VolumeSpec{Writers: api.WritersCluster}, "needs a driver"},
		} {
			err := putDriverVolume(t, c, test.volume, test.spec)
			if err == nil || !strings.Contains(err.Error(), test.want) {
				t.Errorf("%s: got the error %v, want one with %q", name, err, test.want)
			}
		}
	})
}

func TestOnlyItsNodesGetTheSecretOfAVolume(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNamespace(t, c, "shop", api.NamespaceSpec{})
		mustSucceed(t, putDriverVolume(t, c, "data", api.VolumeSpec{Driver: &api.VolumeDriver{Name: "a"}}))

		w1 := must(client.Of(c, api.Nodes).Create(t.Context(), &api.Node{Meta: api.Meta{Name: "w1"}}))(t)
		node := client.InProcess(s.InProcess(Identity{Role: RoleNode, Name: "w1"}))

		for name, caller := range map[string]*client.Client{"an administrator": c, "a node without a pod": node} {
			err := caller.Call(
				t.Context(),
				http.MethodGet,
				"/v1/namespaces/shop/volumes/data/attachment",
				nil,
				nil,
				nil,
			)
			if !api.Is(err, api.Denied) {
				t.Errorf("%s: got the error %v, want a denial", name, err)
			}
		}

		w1.Status.Drivers = []api.NodeDriver{{Name: "a"}}

		if got := must(client.Of(node, api.Nodes).PutStatus(t.Context(), w1))(t).Status.Drivers; len(got) > 0 {
			t.Errorf("got the drivers %v of a node without their pods, want none", got)
		}
	})
}
