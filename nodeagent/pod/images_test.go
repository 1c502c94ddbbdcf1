package pod

import (
	"fmt"
	"io"
	"syscall"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/plan"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// TestPullAdviceFitsTheLastFailure requires that a failed pull advises only what can help against its cause.
func TestPullAdviceFitsTheLastFailure(t *testing.T) {
	for name, test := range map[string]struct {
		cause error
		want  string
	}{
		"unknown image":   {runtime.ErrUnavailable, "check its name, or load it with: clusterd image load"},
		"full disk":       {syscall.ENOSPC, "free space on the node, or use a smaller image"},
		"broken transfer": {io.ErrUnexpectedEOF, ""},
	} {
		t.Run(name, func(t *testing.T) {
			var w worker

			w.observed.Images = map[string]plan.ImageState{"web": {Advice: "advice for an earlier failure"}}
			w.finishPull("web", runtime.Image{}, fmt.Errorf("web: %w", test.cause))

			if got := w.observed.Images["web"].Advice; got != test.want {
				t.Errorf("advice = %q, want %q", got, test.want)
			}
		})
	}
}

func TestPasswordGoesOnlyToItsRegistry(t *testing.T) {
	const always, never, onDemand = "always", "never", "on demand"

	for name, test := range map[string]struct {
		registry, sidecar     string
		toMain, toSidecarHost string
	}{
		"one registry":             {"", "r.example/log:1", always, always},
		"two registries":           {"", "redis:7", onDemand, onDemand},
		"named for the main image": {"r.example", "redis:7", always, never},
		"named for the sidecar":    {"docker.io", "redis:7", never, always},
	} {
		t.Run(name, func(t *testing.T) {
			p := &api.Pod{}
			p.Spec.Image = "r.example/web:1"
			p.Spec.Sidecars = map[string]api.Container{"other": {Image: test.sidecar}}
			p.Spec.PullSecret = "login"

			secret := map[string]content.Value{"username": {Text: "ada"}, "password": {Text: "sesame"}}
			if test.registry != "" {
				secret["registry"] = content.Value{Text: test.registry}
			}

			for image, want := range map[string]string{p.Spec.Image: test.toMain, test.sidecar: test.toSidecarHost} {
				got := always

				switch fetch := NewFetch(p, image, content.Values{"secret/login": secret}); {
				case fetch.Credentials.Password == "":
					got = never
				case fetch.AnonymousFirst:
					got = onDemand
				}

				if got != want {
					t.Errorf("the registry of %s gets the password %s, want %s", image, got, want)
				}
			}
		})
	}
}

func TestPreviewsPullAsTheirTemplate(t *testing.T) {
	for template, want := range map[string]string{"": "shop-pr-7", "shop-pr": "shop-pr"} {
		p := &api.Pod{Meta: api.Meta{Namespace: "shop-pr-7"}}
		p.Spec.Policy.PreviewOf = template

		if got := NewFetch(p, "web:1", nil).Team; got != want {
			t.Errorf("got the team %q, want %q", got, want)
		}
	}
}

// A pod that waits for something else has no other change that would publish its image.
func TestImageCountsBeforeItsContainerStarts(t *testing.T) {
	m := &Manager{views: views{pods: map[string]View{}, changed: make(chan struct{})}}
	v := View{pod: &api.Pod{Meta: api.Meta{Namespace: "shop"}}}
	m.views.set("a", v)

	v.present = []runtime.Image{{Digest: "1"}}
	m.views.set("a", v)

	if got := m.ImagesByTeam(); len(got["shop"]) != 1 {
		t.Errorf("got %v, want one image of shop", got)
	}
}
