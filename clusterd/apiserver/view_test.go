package apiserver

import (
	"encoding/json"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestBriefPods checks that lists, further pages and watches with ?view=brief have pods with exactly
// the fields of an overview.
func TestBriefPods(t *testing.T) {
	c := startTLS(t, Config{})
	ctx := t.Context()
	pods := client.Of(c.system, api.Pods)
	for name, status := range map[string]api.PodStatus{
		"web-1": {
			Phase: api.PhaseRunning,
			Ready: true,
			IP:    "10.244.0.7",
			Containers: map[string]api.ContainerStatus{
				"main":  {State: "running", Restarts: 2},
				"proxy": {State: "running", Restarts: 1},
			},
		},
		"web-2": {Phase: api.PhaseRunning, Reason: `a "new" reason`, Message: "for people"},
		"web-3": {Phase: api.PhaseFailed, Reason: api.ReasonExited, Fatal: &api.Cause{Reason: "a", Message: "b"}},
	} {
		p := &api.Pod{Meta: api.Meta{Namespace: "default", Name: name}}
		p.Spec.Image = "nginx:1"
		p.Spec.App = "web"
		p.Spec.Revision = "r1"
		p.Spec.CPU = "250m"
		p.Spec.Memory = "64Mi"
		p.Spec.Sidecars = map[string]api.Container{"proxy": {Image: "envoy:1", CPU: "50m"}}
		must(pods.Create(ctx, p))(t)
		p.Status = status
		must(pods.PutStatus(ctx, p))(t)
	}

	whole, revision, err := pods.List(ctx, "", nil)
	if err != nil || len(whole) != 3 {
		t.Fatalf("got %d pods (error %v), want 3", len(whole), err)
	}

	want := func(i int) *api.Pod {
		from := whole[i]
		p := &api.Pod{
			Kind: "Pod",
			Meta: api.Meta{
				Revision:  from.Meta.Revision,
				Name:      from.Meta.Name,
				Namespace: "default",
				UID:       from.Meta.UID,
				CreatedAt: from.Meta.CreatedAt,
			},
		}
		p.Spec.App = "web"
		p.Spec.Revision = "r1"

		p.Status.Phase = from.Status.Phase
		p.Status.Ready = from.Status.Ready
		p.Status.Reason = from.Status.Reason
		if !from.Status.Phase.HasEnded() {
			p.Spec.CPU = "300m"
			p.Spec.Memory = "67108864"
		}

		if fatal := from.Status.Fatal; fatal != nil {
			p.Status.Fatal = &api.Cause{Reason: fatal.Reason}
		}

		if n := from.Status.Restarts(); n > 0 {
			p.Status.Containers = map[string]api.ContainerStatus{"main": {Restarts: n}}
		}

		return p
	}
	same := func(where string, got *api.Pod, i int) {
		t.Helper()

		if a, b := string(must(json.Marshal(got))(t)), string(must(json.Marshal(want(i)))(t)); a != b {
			t.Errorf("%s: got\n%s, want\n%s", where, a, b)
		}
	}

	remote := client.Of(c.client(t, c.adminToken(ctx, t.Fatal), nil), api.Pods)
	brief, _, err := remote.List(ctx, "", client.Filter{"view": {"brief"}, "limit": {"2"}}) // two pages
	if err != nil || len(brief) != 3 {
		t.Fatalf("got %d brief pods (error %v), want 3", len(brief), err)
	}

	for i, p := range brief {
		same("list", p, i)
	}

	whole[0].Status.Ready = false

	whole[0] = must(pods.PutStatus(ctx, whole[0]))(t)
	for ev, err := range client.Watch(ctx, remote, "", client.By("view", "brief"), revision) {
		if err != nil {
			t.Fatal(err)
		}

		if ev.Type == api.EventPut {
			same("watch", ev.Object, 0)
			break
		}
	}

	for path, want := range map[string]string{
		"/v1/pods?view=short":            `view must be \"brief\" or empty`,
		"/v1/pods?view=short&watch=true": "view must be",
		"/v1/apps?view=brief":            `unknown parameter \"view\"`,
	} {
		wantResponse(t, c.Server, system, "GET", path, "", 400, want)
	}
}
