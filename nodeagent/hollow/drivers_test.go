package hollow_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/plugins"
)

// driverNode is a node with a simulated driver, to which one volume is attached.
type driverNode struct {
	plugins.Host
	manager    *plugins.Manager
	attached   api.DriverVolume // the server's answer
	inspectErr error
	isFull     bool
}

func newDriverNode(t *testing.T) *driverNode {
	n := &driverNode{
		Host:     hollow.New(hollow.Config{Name: "w1"}).Drivers,
		attached: api.DriverVolume{ID: "id", Driver: "array", Secrets: map[string]string{"key": "hunter2"}},
	}
	n.manager = plugins.New(plugins.Config{
		Host:  n,
		Fetch: func(context.Context, string, string) (api.DriverVolume, error) { return n.attached, nil },
		Log:   hclog.NewNullLogger(),
	})

	driver := &api.Pod{Meta: api.Meta{UID: "driver"}}
	driver.Spec.Driver = &api.Driver{Name: "array"}

	if err := n.manager.Mount(t.Context(), driver); err != nil {
		t.Fatal(err)
	}

	create := api.DriverCall{Action: api.DriverCreate, Pod: "driver", Volume: n.attached}
	n.attached.Handle = must(n.manager.Call(t.Context(), create)).Handle

	return n
}

func (n *driverNode) Inspect(ctx context.Context, dir string) (plugins.MountState, error) {
	state, err := n.Host.Inspect(ctx, dir)
	state.IsFull = n.isFull

	return state, errors.Join(err, n.inspectErr)
}

// wantMount mounts the volume for a pod. refusal is a part of the error, or "" for success.
func (n *driverNode) wantMount(t *testing.T, uid, refusal string) {
	t.Helper()

	p := &api.Pod{Meta: api.Meta{UID: uid}}
	p.Spec.VolumeDrivers = map[string]string{"data": "array"}
	p.Spec.VolumeIDs = map[string]string{"data": "id"}

	err := n.manager.Mount(t.Context(), p)
	if (err == nil) != (refusal == "") || !strings.Contains(fmt.Sprint(err), refusal) {
		t.Fatalf("pod %s: got the error %v, want %q", uid, err, refusal)
	}
}

func TestPodGetsNoCSIVolumeThatWasCreatedAgain(t *testing.T) {
	n := newDriverNode(t)
	n.attached.ID = "successor"
	n.wantMount(t, "a", "created again")
}

// Another node may have written to the disk between two attachments.
func TestPodJoinsNoMountOfAnEarlierAttachment(t *testing.T) {
	n := newDriverNode(t)
	n.wantMount(t, "a", "")

	n.attached.Attachment.Epoch++
	n.wantMount(t, "b", "was detached")
}

// The driver reports success, but its directory is an empty one of the node.
func TestPodGetsNoDirectoryWithoutAMount(t *testing.T) {
	n := newDriverNode(t)
	n.inspectErr = errors.New("nothing is mounted")
	n.wantMount(t, "a", "nothing is mounted")
}

func TestCheckOfAMountFindsItFull(t *testing.T) {
	n := newDriverNode(t)
	n.wantMount(t, "a", "")

	for _, n.isFull = range []bool{true, false} {
		if err := n.manager.Check(t.Context(), "a"); err != nil || n.manager.IsFull("id") != n.isFull {
			t.Errorf("got full %t and the error %v, want full %t", n.manager.IsFull("id"), err, n.isFull)
		}
	}
}

func TestMountIsNotReleasedUnderAPod(t *testing.T) {
	n := newDriverNode(t)
	n.wantMount(t, "a", "")

	release := api.DriverCall{Action: api.DriverRelease, Volume: n.attached}
	if _, err := n.manager.Call(t.Context(), release); err == nil {
		t.Error("got a release, want a refusal")
	}
}

func TestRecordOfAMountHasNoSecrets(t *testing.T) {
	n := newDriverNode(t)
	n.wantMount(t, "a", "")

	if record := string(must(n.LoadRecords())["id"]); record == "" || strings.Contains(record, "hunter2") {
		t.Errorf("got the record %q, want one without the secret", record)
	}
}
