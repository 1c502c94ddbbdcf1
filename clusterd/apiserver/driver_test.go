package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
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
		makeNamespace(t, c, "shop", api.NamespaceSpec{Allow: &api.Allow{DriverSettings: []string{"a", "b"}}})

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

const driverVolumePath = "/v1/namespaces/default/volumes/data"

// setAttachment gives a volume an attachment to w1.
func setAttachment(t *testing.T, s *Server, path string, phase api.AttachmentPhase) {
	t.Helper()
	put(t, s, path+"/status", `{"status":{"driver":{"attachments":[{"node":"w1","phase":"`+string(phase)+`"}]}}}`, 200)
}

// attachDriverVolume attaches the volume data to w1, which has its pod. The secret of its driver is hunter2.
func attachDriverVolume(t *testing.T, s *Server, c *client.Client) {
	t.Helper()

	makeNode(t, c, "w1", "1", "1Gi")
	makeNamespace(t, c, "csi",
		api.NamespaceSpec{Allow: &api.Allow{Privileged: new(true), Drivers: []string{"a"}}})
	put(t, s, "/v1/namespaces/csi/secrets/keys", `{"spec":{"data":{"key":"hunter2"}}}`, 201)
	makeVolume(t, c, "data",
		api.VolumeSpec{Size: "1Gi", Writers: api.WritersCluster, Driver: &api.VolumeDriver{Name: "a"}})
	makePodWithMounts(t, c, "user", map[string]api.Mount{"/d": {Volume: "data"}})

	driver := must(client.Of(c, api.Pods).Get(t.Context(), "default", "user"))(t)
	driver.Meta = api.Meta{Namespace: "csi", Name: "driver"}
	driver.Spec.Node = "w1"
	driver.Spec.Mounts = nil
	driver.Spec.Security = &api.Security{Privileged: new(true)}
	driver.Spec.Driver = &api.Driver{Name: "a", Secret: "keys"}
	must(client.Of(c, api.Pods).Create(t.Context(), driver))(t)

	w1 := must(client.Of(c, api.Nodes).Get(t.Context(), "", "w1"))(t)
	w1.Status.Drivers = []api.NodeDriver{{Name: "a"}}
	must(client.Of(c, api.Nodes).PutStatus(t.Context(), w1))(t)

	bindPod(t, c, "user", "w1")
	setAttachment(t, s, driverVolumePath, api.Attached)
}

func TestVolumeGetsTheSecretOfItsDriver(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		attachDriverVolume(t, s, c)
		wantResponse(t, s, nodeW1, "GET", driverVolumePath+"/attachment", "", 200, "hunter2")

		// After a restore, the attachment may be that of the original's node with this name.
		mustSucceed(t, admission.SetPassiveSince(t.Context(), s.store, api.Now()))
		wantResponse(t, s, nodeW1, "GET", driverVolumePath+"/attachment", "", 409, "clusterd activate")
	})
}

func TestNodeMountsOnlyACurrentAttachmentOfItsPod(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const sameName = "/v1/namespaces/shop/volumes/data"

		attachDriverVolume(t, s, c)

		makeNamespace(t, c, "shop", api.NamespaceSpec{})
		mustSucceed(t, putDriverVolume(t, c, "data", api.VolumeSpec{Driver: &api.VolumeDriver{Name: "a"}}))
		setAttachment(t, s, sameName, api.Attached)
		wantResponse(t, s, nodeW1, "GET", sameName+"/attachment", "", 403, "only nodes with a pod")

		setAttachment(t, s, driverVolumePath, api.Releasing)
		wantResponse(t, s, nodeW1, "GET", driverVolumePath+"/attachment", "", 409, "waits until it is attached")

		setAttachment(t, s, driverVolumePath, api.Attached)
		expireVolumeReports(t, s)
		wantResponse(t, s, nodeW1, "GET", driverVolumePath+"/attachment", "", 409, "waits until it is attached")
	})
}

// After a restore, each node is asked to release each disk, also if it has never had a pod of it.
func TestReleaseSendsNoSecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		attachDriverVolume(t, s, c)

		var got api.DriverCall

		tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
		tunnels.connectInProcess("w1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			mustSucceed(t, json.NewDecoder(r.Body).Decode(&got))
			fmt.Fprint(w, "{}")
		}))
		s.drivers.Tunnels = tunnels

		v := must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t)

		for action, want := range map[api.DriverAction]string{api.DriverGrowMount: "hunter2", api.DriverRelease: ""} {
			got = api.DriverCall{}
			must(s.drivers.CallDriver(t.Context(), v, action, "w1", nil))(t)

			if secret := got.Volume.Secrets["key"]; secret != want {
				t.Errorf("%s: got the secret %q, want %q", action, secret, want)
			}
		}
	})
}

// A new status would lack the handle, so the driver would create an empty volume.
func TestVolumeOfADriverTakesNoOtherData(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi", Driver: &api.VolumeDriver{Name: "a"}})
		put(t, s, driverVolumePath+"/status", `{"status":{"phase":"lost","driver":{"handle":"h"}}}`, 200)
		wantResponse(t, s, system, "POST", driverVolumePath+"/accept-empty", "", 409, "has driver a")
	})
}
