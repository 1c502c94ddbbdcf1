package apiserver

import (
	"encoding/json"
	"net/http"
	"slices"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	sharedVolume    = `{"spec":{"size":"1Gi","writers":"node"}}`
	exclusiveVolume = `{"spec":{"size":"1Gi"}}`
	inDefault       = "/v1/namespaces/default/"
)

// formatWriter returns the body of an app with one mount and more attributes.
func formatWriter(mount, more string) string {
	return `{"spec":{"image":"a:1","mounts":{"/d":{` + mount + `}}` + more + `}}`
}

// planWriters returns the blockers and the second writers of a planned write, each with its field.
func planWriters(t *testing.T, c *client.Client, path, body string) (found []string) {
	t.Helper()

	var plan api.WritePlan

	mustSucceed(t, c.Call(t.Context(), http.MethodPost, inDefault+path+"/plan", nil, json.RawMessage(body), &plan))

	if len(plan.Errors) > 0 {
		t.Errorf("%s: got the errors %v, want none", body, plan.Errors)
	}

	for _, w := range plan.Warnings {
		switch {
		case w.Blocker != nil:
			found = append(found, w.Path+": "+w.Blocker.String())
		case w.Reason == api.WarnSecondWriter:
			found = append(found, w.Path+": "+w.Requires.Name)
		}
	}

	return found
}

// TestAppsNeedNoMoreWritersThanAllowed checks that the plan and the write of an app agree about its volumes.
func TestAppsNeedNoMoreWritersThanAllowed(t *testing.T) {
	const (
		one     = `"volume":"one"`
		many    = `"volume":"many"`
		tooFew  = ": volume default/one allows more writers"
		missing = ": volume default/later is created"
	)

	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		put(t, s, inDefault+"volumes/one", exclusiveVolume, 201)
		put(t, s, inDefault+"volumes/many", sharedVolume, 201)

		for _, test := range []struct{ mount, more, want string }{
			{one, ``, ""},
			{one, `,"replicas":2`, "spec.replicas" + tooFew},
			{one, `,"replicas":2,"stateful":{}`, "spec.replicas" + tooFew},
			{one, `,"scale":{"max":2,"cpu_percent":70}`, "spec.scale" + tooFew},
			{one, `,"update":{"surge":1}`, "spec.update.surge" + tooFew},
			{one, `,"update":{"canary":1}`, "spec.update.canary" + tooFew},
			{one + `,"read_only":true`, `,"replicas":2`, ""},
			{one + `,"size":"1Gi"`, `,"replicas":2,"stateful":{}`, ""},
			{many, `,"replicas":2,"update":{"surge":1,"canary":1}`, ""},
			{many, `,"per_node":true`, "spec.per_node: volume default/many allows more writers"},
			{`"volume":"later"`, ``, ""},
			{`"volume":"later"`, `,"replicas":2`, "spec.replicas" + missing},
		} {
			body := formatWriter(test.mount, test.more)
			if got := append(planWriters(t, c, "apps/web", body), ""); got[0] != test.want {
				t.Errorf("plan of %s: got %q, want %q", body, got, test.want)
			}

			var app api.App

			mustSucceed(t, json.Unmarshal([]byte(body), &app))
			app.Meta = api.Meta{Namespace: "default", Name: "web"}

			_, err := client.Edit(c, api.Apps).DryRun(t.Context(), &app)
			if isBlocked := api.BlockerOf(err) != nil; isBlocked != (test.want != "") || isBlocked != (err != nil) {
				t.Errorf("write of %s: got %v, want the blocker %q", body, err, test.want)
			}
		}
	})
}

func TestSharedVolumeWarnsOnlyOfDisagreements(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		put(t, s, inDefault+"volumes/files", sharedVolume, 201)
		put(t, s, inDefault+"apps/php", formatWriter(`"volume":"files","owner":"33","mode":"0770"`, ""), 201)

		for mount, want := range map[string][]string{
			`"volume":"files"`:                            nil,
			`"volume":"files","owner":"33","mode":"770"`:  nil,
			`"volume":"files","owner":"7","path":"other"`: nil,
			`"volume":"files","owner":"7"`:                {`spec.mounts["/d"].owner: php`},
			`"volume":"files","mode":"0700"`:              {`spec.mounts["/d"].mode: php`},
		} {
			if got := planWriters(t, c, "apps/web", formatWriter(mount, "")); !slices.Equal(got, want) {
				t.Errorf("%s: got %q, want %q", mount, got, want)
			}
		}
	})
}

// TestSharedVolumeKeepsItsWriters checks that several pods of one node write to a shared volume, and that it is
// limited to one writer only when nothing needs more.
func TestSharedVolumeKeepsItsWriters(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const mount = `"volume":"files"`

		wantBlocker := func(want string) {
			t.Helper()

			got := planWriters(t, c, "volumes/files", exclusiveVolume)
			if want := "spec.writers: " + want + " stops using it"; !slices.Equal(got, []string{want}) {
				t.Errorf("got %q, want %q", got, want)
			}

			if code, body := call(s, system, "PUT", inDefault+"volumes/files", exclusiveVolume); code < 400 {
				t.Fatalf("got %d %s, want a rejection", code, body)
			}
		}

		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")
		put(t, s, inDefault+"volumes/files", sharedVolume, 201)

		put(t, s, inDefault+"apps/php", formatWriter(mount, `,"replicas":2`), 201)
		wantBlocker("app default/php")

		put(t, s, inDefault+"apps/php", formatWriter(mount, ""), 200)
		put(t, s, inDefault+"apps/web", formatWriter(mount, ""), 201)
		wantBlocker("app default/web")
		put(t, s, inDefault+"apps/web", formatWriter(mount, `,"replicas":0`), 200)

		for _, name := range []string{"a", "b", "c"} {
			makePodWithMounts(t, c, name, map[string]api.Mount{"/d": {Volume: "files"}})
		}

		bindPod(t, c, "a", "w1")
		wantError(t, tryBind(t, c, "b", "w2"), api.Conflict, "volume files is on node w1")
		bindPod(t, c, "b", "w1")
		wantBlocker("pod default/b")

		pods := client.Of(c, api.Pods)

		b := must(pods.Get(t.Context(), "default", "b"))(t)
		if !slices.Equal(b.Spec.SharedVolumes, []string{"files"}) {
			t.Errorf("got the shared volumes %v, want files", b.Spec.SharedVolumes)
		}

		b.Status.Phase = api.PhaseFailed
		must(pods.PutStatus(t.Context(), b))(t)

		put(t, s, inDefault+"volumes/files", exclusiveVolume, 200)
		wantError(t, tryBind(t, c, "c", "w1"), api.Conflict, "volume files is used by pod a")
	})
}
