package imageuse

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestWhichImagesMakeRoom(t *testing.T) {
	now := time.Now()

	var images []*api.Image

	for i, tag := range strings.Fields("crashed older previous current unused newest arriving") {
		images = append(images, &api.Image{Spec: api.ImageSpec{
			Repository: "docker.io/library/web",
			Tags:       []string{tag},
			Loading:    tag == "crashed" || tag == "arriving",
			LoadedAt:   now.Add(time.Duration(i-6) * time.Hour),
		}})
	}

	for _, test := range []struct {
		rollout        api.Rollout
		declared, want string
	}{
		{api.Rollout{Phase: api.RolloutComplete}, "web:current", "crashed unused older previous"},
		{api.Rollout{Phase: api.RolloutInProgress}, "web:current", "crashed unused older"},
		{api.Rollout{Phase: api.RolloutRolledBack}, "web:previous", "crashed unused older current"},
	} {
		app := &api.App{}
		app.Effective.Image = test.declared
		app.Status.Rollout = test.rollout
		app.Status.Rollout.Image = "web:current"
		app.Status.History = []api.Rollout{
			{Image: "web:previous", Phase: api.RolloutComplete},
			{Image: "web:older", Phase: api.RolloutComplete},
		}

		var got []string
		for _, image := range ListRemovable(images, Workloads{Apps: []*api.App{app}}, now) {
			got = append(got, image.Spec.Tags...)
		}

		if strings.Join(got, " ") != test.want {
			t.Errorf("%s: got %v, want %s", test.rollout.Phase, got, test.want)
		}
	}
}

func TestTagsOfOneReleaseDoNotEvictEachOther(t *testing.T) {
	now := time.Now()
	images := []*api.Image{
		{Spec: api.ImageSpec{Repository: "shop", LoadedAt: now}}, // a later load has taken its tag
		{Spec: api.ImageSpec{Repository: "shop", LoadedAt: now, Tags: []string{"web"}}},
		{Spec: api.ImageSpec{Repository: "shop", LoadedAt: now, Tags: []string{"worker"}}},
	}

	for age, want := range map[time.Duration]int{time.Minute: 1, deployTime: 2} {
		if got := ListRemovable(images, Workloads{}, now.Add(age)); len(got) != want {
			t.Errorf("after %s: %d images may go, want %d", age, len(got), want)
		}
	}
}
