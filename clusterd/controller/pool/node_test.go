package pool

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// fixedFeed is a feed that never changes.
type fixedFeed []api.Any

func (fixedFeed) ReadRevision(context.Context) (int64, error) { return 1, nil }

func (f fixedFeed) Next(ctx context.Context, after int64) (api.ChangeSet, error) {
	if after > 0 {
		<-ctx.Done()
	}

	var writes []api.ObjectWrite
	for _, o := range f {
		writes = append(writes, api.ObjectWrite{Ref: o.Ref(), Revision: 1, Object: o})
	}

	return api.ChangeSet{Revision: 1, Writes: writes, IsComplete: true}, ctx.Err()
}

func newSnapshot(t *testing.T, objects ...api.Any) *reconcile.Snapshot {
	t.Helper()

	cache := reconcile.NewCache(fixedFeed(objects), hclog.NewNullLogger())
	go func() { _ = cache.Run(t.Context()) }()

	snap, err := cache.WaitForRevision(t.Context(), 1)
	if err != nil {
		t.Fatal(err)
	}

	return snap
}

func TestWhatKeepsADeadNode(t *testing.T) {
	for _, test := range []struct {
		object api.Any
		fields string
		want   string // "" if the node is removed
	}{
		{api.Volumes.Make(), `"status":{"node":"x"}`, "data of volume"},
		{api.Volumes.Make(), `"status":{"node":"y"}`, ""},
		{api.Volumes.Make(), `"status":{"driver":{"attachments":[{"node":"x"}]}}`, "mounted"},
		{api.Apps.Make(), `"status":{"rollout":{"host_nodes":["x"]}}`, "host directory"},
		{api.Pods.Make(), `"spec":{"node":"x","job":"a","mounts":{"/a":{"host":"/a"}}}`, "host directory"},
		{api.Images.Make(), `"status":{"last_nodes":["x"]}`, "last copy"},
		{api.Nodes.Make(), `"status":{"volumes":{"orphaned":[{"id":"a"}]}}`, "no volume"},
		{api.Pods.Make(), `"spec":{"node":"x","on_isolation":"keep"}`, "still run"},
		{api.Pods.Make(), `"spec":{"node":"x","target":"x"}`, ""},
		{api.Pods.Make(), `"spec":{"node":"x"},"status":{"phase":"lost"}`, ""},
	} {
		if err := wire.Unmarshal([]byte(`{"meta":{"name":"x"},`+test.fields+`}`), test.object); err != nil {
			t.Fatal(err)
		}

		n, isNode := test.object.(*api.Node)
		if !isNode {
			n = &api.Node{Meta: api.Meta{Name: "x"}}
		}

		isRemoved, kept := planRemoval(newSnapshot(t, test.object), nil, n, time.Hour)
		if isRemoved != (test.want == "") || !strings.Contains(kept, test.want) {
			t.Errorf("%s: got removed = %t, kept = %q, want kept = %q", test.fields, isRemoved, kept, test.want)
		}
	}
}

func TestTemplateLacksWhatPerNodePodsTake(t *testing.T) {
	n := &api.Node{Status: api.NodeStatus{Allocatable: api.Resources{CPU: "2", Memory: "2Gi", Pods: 10}}}
	n.Status.Devices = api.Devices{"nvidia.com/gpu": 2}
	n.Status.Arch = "arm64"

	var ordinary api.Pod
	ordinary.Spec.CPU = "500m"
	ordinary.Spec.Memory = "1Gi"

	perNode := ordinary
	perNode.Spec.Target = "x"

	template := newTemplate(n, []*api.Pod{&ordinary, &perNode}, api.NodeStatus{})
	if template.Devices["nvidia.com/gpu"] != 2 || template.Arch != "arm64" {
		t.Errorf("got the devices %v on %q, want both GPUs on arm64", template.Devices, template.Arch)
	}

	got := template.Allocatable
	if got.CPU.Milli() != 1500 || got.Memory.Bytes() != 1<<30 || got.Pods != 9 {
		t.Errorf("got %+v, want 1500m, 1Gi and 9 pods", got)
	}
}

func TestPassiveClusterRemovesNoNode(t *testing.T) {
	ns := &api.Namespace{Kind: api.Namespaces.Name, Meta: api.Meta{Name: api.DefaultNamespace}}
	ns.Status.PassiveSince = api.Now()

	if isRemoved, _ := planRemoval(newSnapshot(t, ns), nil, &api.Node{}, time.Hour); isRemoved {
		t.Error("got a removal, want the node kept: its machine may still be with the original cluster")
	}
}
