package image

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/plantest"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/imageuse"
)

// newImage returns an image of web in the namespace shop. One with a higher number was loaded later.
func newImage(number int, tags ...string) *api.Image {
	return &api.Image{
		Meta: api.Meta{Namespace: "shop"},
		Spec: api.ImageSpec{
			Repository:    "docker.io/library/web",
			Digest:        fmt.Sprintf("sha256:%064d", number),
			Tags:          tags,
			Architectures: []string{"amd64"},
			LoadedAt:      plantest.Now.Add(time.Duration(number) * time.Second),
		},
		Status: api.ImageStatus{UnusedSince: plantest.Now.Add(-api.ImageRetention)},
	}
}

func TestWhatKeepsAnImage(t *testing.T) {
	image := newImage(1)
	reference := image.Spec.Reference()
	shop := api.Meta{Namespace: "shop", Name: "x"}
	template := api.PodTemplate{Container: api.Container{Image: reference}}

	withInit := api.PodTemplate{Init: []api.Init{{Name: "migrate", Image: reference}}}
	history := api.AppStatus{History: []api.Rollout{{
		Image:  "nginx",
		Images: map[string]string{"web:1": image.Spec.Digest},
		Spec:   json.RawMessage(`{"sidecars":{"log":{"image":"web:1"}}}`),
	}}}

	app := func(meta api.Meta, template api.PodTemplate, status api.AppStatus) imageuse.Workloads {
		return imageuse.Workloads{
			Apps: []*api.App{{Meta: meta, Effective: api.AppSpec{PodTemplate: template}, Status: status}},
		}
	}

	job := &api.Job{Meta: shop, Effective: api.JobSpec{PodTemplate: template}}
	pod := &api.Pod{Meta: shop, Spec: api.PodSpec{PodTemplate: template}}

	for name, c := range map[string]struct {
		workloads imageuse.Workloads
		want      api.ImageUse
	}{
		"an app without pods":         {app(shop, template, api.AppStatus{}), api.ImageInUse},
		"an init container":           {app(shop, withInit, api.AppStatus{}), api.ImageInUse},
		"a sidecar in the history":    {app(shop, api.PodTemplate{}, history), api.ImageInHistory},
		"a job without pods":          {imageuse.Workloads{Jobs: []*api.Job{job}}, api.ImageInUse},
		"a pod":                       {imageuse.Workloads{Pods: []*api.Pod{pod}}, api.ImageInUse},
		"an app of another namespace": {app(api.Meta{Namespace: "other"}, template, api.AppStatus{}), ""},
	} {
		t.Run(name, func(t *testing.T) {
			images := []*api.Image{image}
			p := computePlan(images, imageuse.Find(images, c.workloads), nil, nil, plantest.Now)

			isRight := len(p.remove) == 1
			if c.want != "" {
				isRight = len(p.update) == 1 && p.update[0].Status.Use == c.want
			}

			if !isRight {
				t.Errorf("got the plan\n%swant the use %q", p, c.want)
			}
		})
	}
}

func TestOnlyRecentTagsKeepAnImage(t *testing.T) {
	var images []*api.Image
	for n := range keptTags + 2 {
		images = append(images, newImage(n, fmt.Sprint(n)))
	}

	if p := computePlan(images, nil, nil, nil, plantest.Now); !slices.Equal(p.remove, images[:2]) {
		t.Errorf("got the plan\n%swant the two oldest removed", p)
	}
}

func TestCopiesReplaceThoseOnDeadAndDrainedNodes(t *testing.T) {
	nodes := map[string]*api.Node{}

	for _, name := range strings.Fields("holder drained dead arm failing free1 free2") {
		nodes[name] = &api.Node{Status: api.NodeStatus{Arch: "amd64"}}
		nodes[name].Status.Health.Verdict = api.VerdictReady
	}

	nodes["drained"].Effective.Drain = &api.Drain{}
	nodes["dead"].Status.Health.Verdict = api.VerdictDead
	nodes["failing"].Status.Health.Verdict = api.VerdictNotReady
	nodes["arm"].Status.Arch = "arm64"

	image := newImage(1, "latest")
	image.Status.Nodes = []string{"dead", "deleted", "drained", "holder"}

	got := computePlan([]*api.Image{image}, nil, nodes, nil, plantest.Now).update[0].Status
	slices.Sort(got.Targets)

	if fmt.Sprint(got.Nodes, got.Targets) != "[drained holder] [free1 free2]" {
		t.Errorf("got %+v, want it on drained and holder, and copies to free1 and free2", got)
	}
}

// An image whose users the indexes miss would be removed.
func TestAllSpellingsHaveOneBaseName(t *testing.T) {
	digest := "@" + newImage(1).Spec.Digest

	for _, reference := range []string{"web", "web:1", "web" + digest, "library/web:1" + digest, "a.test:5000/b/web"} {
		parsed, err := api.ParseImage(reference)
		if got := cutBaseName(reference); err != nil || got != "web" || cutBaseName(parsed.Name()) != got {
			t.Errorf("got %q (%v) for %s, want web", got, err, reference)
		}
	}
}
