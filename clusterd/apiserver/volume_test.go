package apiserver

import (
	"fmt"
	"strings"
	"sync"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func makeVolume(t *testing.T, c *client.Client, name string, spec api.VolumeSpec) {
	t.Helper()
	must(client.Of(c, api.Volumes).Create(t.Context(), &api.Volume{
		Meta: api.Meta{Namespace: "default", Name: name},
		Spec: spec,
	}))(t)
}

func makePodWithMounts(t *testing.T, c *client.Client, name string, mounts map[string]api.Mount) {
	t.Helper()
	p := &api.Pod{Meta: api.Meta{Namespace: "default", Name: name}}
	p.Spec.Container = api.Container{
		Image:             "nginx:1",
		CPU:               "10m",
		Memory:            "8Mi",
		ContainerSettings: api.ContainerSettings{Mounts: mounts},
	}
	must(client.Of(c, api.Pods).Create(t.Context(), p))(t)
}

// TestVolumeLifecycle checks that a volume is bound to the node of its first pod and stays there,
// that only one pod writes to it, and that it cannot be deleted while it is protected or in use.
func TestVolumeLifecycle(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		volumes := client.Of(c, api.Volumes)
		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})
		makeVolume(t, c, "pinned", api.VolumeSpec{Size: "1Gi", Node: "w2"})
		write := map[string]api.Mount{"/d": {Volume: "data"}}
		read := map[string]api.Mount{"/d": {Volume: "data", ReadOnly: new(true)}}
		makePodWithMounts(t, c, "a", write)
		makePodWithMounts(t, c, "b", write)
		makePodWithMounts(t, c, "r", read)
		makePodWithMounts(t, c, "p", map[string]api.Mount{"/d": {Volume: "pinned"}})
		makePodWithMounts(t, c, "n", map[string]api.Mount{"/d": {Volume: "none"}})
		bindPod(t, c, "a", "w1")

		v := must(volumes.Get(ctx, "default", "data"))(t)
		if v.Status.Node != "w1" || v.Status.Phase != api.VolumeBound {
			t.Errorf("after the bind: got the status %+v, want bound on w1", v.Status)
		}

		wantError(t, tryBind(t, c, "b", "w1"), api.Conflict, "volume data is used by pod a")
		wantError(t, tryBind(t, c, "b", "w2"), api.Conflict, "volume data is on node w1")
		wantError(t, tryBind(t, c, "p", "w1"), api.Conflict, "volume pinned is on node w2")
		wantError(t, tryBind(t, c, "n", "w1"), api.Conflict, "volume none does not exist")
		bindPod(t, c, "r", "w1")

		v.Spec.Size = "512Mi"
		_, err := volumes.Put(ctx, v)
		wantError(t, err, api.Invalid, "cannot shrink")
		v.Spec = api.VolumeSpec{Size: "2Gi", Node: "w2"}
		must(volumes.Put(ctx, v))(t) // it starts a move
		wantError(t, volumes.Delete(ctx, "default", "data", ""), api.Conflict, "deletion_protection = false")
		v.Spec = api.VolumeSpec{Size: "2Gi", DeletionProtection: new(false)}
		must(volumes.Put(ctx, v))(t)
		wantError(t, volumes.Delete(ctx, "default", "data", ""), api.Conflict, "is used by pod")

		pods := client.Of(c, api.Pods)
		for _, name := range []string{"a", "r"} {
			p := must(pods.Get(ctx, "default", name))(t)
			p.Status.Phase = api.PhaseFailed
			must(pods.PutStatus(ctx, p))(t)
		}

		bindPod(t, c, "b", "w1") // a has ended
		p := must(pods.Get(ctx, "default", "b"))(t)
		p.Status.Phase = api.PhaseFailed
		must(pods.PutStatus(ctx, p))(t)

		if err := volumes.Delete(ctx, "default", "data", ""); err != nil {
			t.Fatal(err)
		}

		makePodWithMounts(t, c, "late", write)
		wantError(t, tryBind(t, c, "late", "w1"), api.Conflict, "volume data is being deleted")

		force := client.Path(api.Volumes.Info(), "default", "data") + "?force=true"
		if code, got := call(s, system, "DELETE", force, ""); code != 200 || !strings.Contains(got, `"deleted_at"`) {
			t.Errorf("forced deletion: got %d %s, want 200", code, got)
		}

		if _, err := volumes.Get(ctx, "default", "data"); err != nil {
			t.Errorf("the volume was removed before its node has deleted the data: %v", err)
		}

		v = must(volumes.Get(ctx, "default", "data"))(t)
		v.Status.Phase = api.VolumeLost
		must(volumes.PutStatus(ctx, v))(t)

		if code, got := call(s, system, "DELETE", force, ""); code != 200 {
			t.Errorf("forced deletion: got %d %s, want 200", code, got)
		}

		if _, err := volumes.Get(ctx, "default", "data"); !api.Is(err, api.NotFound) {
			t.Errorf("read of the lost volume after its deletion: got %v, want NotFound", err)
		}
	})
}

// TestForcedDeletionStopsPods checks that the forced deletion of a volume stops the pods that mount
// it, and no others.
func TestForcedDeletionStopsPods(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi", DeletionProtection: new(false)})
		makePodWithMounts(t, c, "mounts", map[string]api.Mount{"/d": {Volume: "data"}})
		makePodWithMounts(t, c, "other", nil)

		for _, pod := range []string{"mounts", "other"} {
			bindPod(t, c, pod, "w1")
		}

		wantError(t, client.Of(c, api.Volumes).Delete(t.Context(), "default", "data", ""), api.Conflict,
			"is used by pod mounts")

		code, got := call(s, system, "DELETE", client.Path(api.Volumes.Info(), "default", "data")+"?force=true", "")
		if code != 200 {
			t.Fatalf("deletion with force: got %d %s, want 200", code, got)
		}

		for pod, stops := range map[string]bool{"mounts": true, "other": false} {
			if p := must(client.Of(c, api.Pods).Get(t.Context(), "default", pod))(t); p.Meta.IsDeleting() != stops {
				t.Errorf("pod %s is being deleted: %v, want %v", pod, p.Meta.IsDeleting(), stops)
			}
		}

		if v := must(client.Of(c, api.Volumes).Get(t.Context(), "default", "data"))(t); !v.Meta.IsDeleting() {
			t.Error("the volume is not being deleted")
		}
	})
}

func TestForceDoesNotOverrideDeletionProtection(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		bindToFirstNode(t, c, api.VolumeSpec{Size: "1Gi"})
		wantResponse(t, s, system, "DELETE", backedUpPath+"?force=true", "", 409, "is protected")
	})
}

func TestDataOnADeadNodeIsGivenUpOnlyWithForce(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi", DeletionProtection: new(false)})
		put(t, s, backedUpPath+"/status", `{"status":{"phase":"lost","reason":"node_dead","node":"w1"}}`, 200)

		wantResponse(t, s, system, "DELETE", backedUpPath, "", 409, "which is dead")
		wantResponse(t, s, system, "DELETE", backedUpPath+"?force=true", "", 200, "")
	})
}

// TestVolumeHasOneWriter checks that a volume never has two writers, whether their pods are bound
// concurrently or in one batch.
func TestVolumeHasOneWriter(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})

		var batch []api.BatchWrite
		for i := range 8 {
			name := fmt.Sprintf("p%d", i)
			makePodWithMounts(t, c, name, map[string]api.Mount{"/d": {Volume: "data"}})
			batch = append(batch, api.BatchWrite{Bind: &api.Binding{Namespace: "default", Pod: name, Node: "w1"}})
		}

		if _, err := c.Batch(t.Context(), batch[:2]); !api.Is(err, api.Conflict) {
			t.Errorf("bind two writers in one batch: %v", err)
		}

		var wg sync.WaitGroup
		for i := range 8 {
			wg.Go(func() { _ = tryBind(t, c, fmt.Sprintf("p%d", i), []string{"w1", "w2"}[i%2]) }) // all but one fail
		}

		wg.Wait()

		all, _, err := client.Of(c, api.Pods).List(t.Context(), "default", nil)
		bound := 0
		for _, p := range all {
			if p.Spec.Node != "" {
				bound++
			}
		}

		if err != nil || bound != 1 {
			t.Errorf("%d pods are bound (error %v), want 1", bound, err)
		}
	})
}

// TestNodeAccessesOnlyItsVolumes checks that a node can read the volumes on its disk and report
// their data, and cannot access others.
func TestNodeAccessesOnlyItsVolumes(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")
		makeVolume(t, c, "data", api.VolumeSpec{Size: "1Gi"})
		makePodWithMounts(t, c, "a", map[string]api.Mount{"/d": {Volume: "data"}})
		bindPod(t, c, "a", "w1")

		for name, may := range map[string]bool{"w1": true, "w2": false} {
			own := client.Of(
				client.InProcess(s.InProcess(state.Identity{Role: state.RoleNode, Name: name})), api.Volumes,
			)
			v, err := own.Get(t.Context(), "default", "data")
			if (err == nil) != may {
				t.Errorf("node %s reads the volume of w1: %v", name, err)
			}

			if v == nil {
				v = &api.Volume{Meta: api.Meta{Namespace: "default", Name: "data"}}
			}

			v.Status.Data.Size = "1Gi"
			if _, err := own.PutPart(t.Context(), v, "data"); (err == nil) != may {
				t.Errorf("node %s writes the data status of the volume: %v", name, err)
			}

			if _, err := own.PutStatus(t.Context(), v); err == nil {
				t.Errorf("node %s writes the whole status of the volume", name)
			}

			list, _, err := own.List(t.Context(), "", client.By("node", name))
			if err != nil || (len(list) == 1) != may {
				t.Errorf("node %s lists %d volumes: %v", name, len(list), err)
			}
		}
	})
}
