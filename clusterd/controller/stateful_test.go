package controller

import (
	"fmt"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestOrdinalsHaveVolumes checks that each ordinal has its own volume, which grows with the app and is
// kept when the app is deleted.
func TestNewOrdinalsGetTheDriverOfTheFirst(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		volumes := client.Of(tc.client, api.Volumes)

		first := &api.Volume{Meta: api.Meta{Namespace: tc.ns, Name: "data-0"}}
		first.Spec = api.VolumeSpec{Size: "1Gi", Driver: &api.VolumeDriver{Name: "disks"}}

		if _, err := volumes.Create(tc.ctx, first); err != nil {
			t.Fatal(err)
		}

		tc.applyApp("db", `{"image":"good:1","replicas":2,"stateful":{"order":"parallel"},`+
			`"mounts":{"/data":{"volume":"data","size":"1Gi"}}}`)

		tc.waitFor("data-1 has the driver", time.Minute, func() bool {
			v, err := volumes.Get(tc.ctx, tc.ns, "data-1")
			return err == nil && api.Deref(v.Spec.Driver).Name == "disks"
		})
	})
}

func TestOrdinalsHaveVolumes(t *testing.T) {
	runCluster(t, 3, nil, func(tc *testCluster) {
		spec := func(size string) string {
			const mounts = `"mounts":{"/data":{"volume":"data","size":%q}}`
			return fmt.Sprintf(`{"image":"good:1","replicas":2,"stateful":{},`+mounts+`}`, size)
		}

		ro := tc.rollOut("db", spec("1Gi"), 5*time.Minute)
		tc.requirePhase(ro, api.RolloutComplete)

		for _, p := range tc.listPods() {
			want := api.OrdinalName("data", *p.Spec.Ordinal)
			if uses := p.Spec.Uses(); len(uses) != 1 || uses[0].Name != want {
				t.Errorf("%s mounts %v, want %s", p.Meta.Name, uses, want)
			}
		}

		tc.requirePhase(tc.rollOut("db", spec("2Gi"), 5*time.Minute), api.RolloutComplete)

		volumes := client.Of(tc.client, api.Volumes)

		sizes := func() (out []string) {
			all, _, err := volumes.List(tc.ctx, tc.ns, nil)
			if err != nil {
				t.Fatal(err)
			}

			for _, v := range all {
				out = append(out, v.Meta.Name+"="+string(v.Spec.Size))
			}

			return out
		}
		if got := sizes(); len(got) != 2 || got[0] != "data-0=2Gi" || got[1] != "data-1=2Gi" {
			t.Errorf("volumes = %v, want data-0 and data-1 with 2Gi", got)
		}

		if err := client.Of(tc.client, api.Apps).Delete(tc.ctx, tc.ns, "db", ""); err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the app is gone", 5*time.Minute, func() bool { return tc.getApp("db") == nil })

		if got := sizes(); len(got) != 2 {
			t.Errorf("the volumes are %v after the app was deleted, want both", got)
		}
	})
}
