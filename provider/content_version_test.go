package provider

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

// TestSupersededVersion checks that the wait for a version of a config ends when another version is
// written, or the config is deleted. No controllers run, so no app rolls the version out.
func TestSupersededVersion(t *testing.T) {
	for name, c := range map[string]struct {
		next  string // value of the next version; "" deletes the config
		known bool   // the cluster has reported the keys of the version
		want  string
	}{
		"another version":          {"trace", true, "ada wrote another version"},
		"another version, at once": {"trace", false, "ada wrote another version"},
		"the previous version":     {"info", true, "ada wrote another version"},
		"deleted":                  {"", true, "deleted before app default/web"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { testSupersededVersion(t, c.next, c.known, c.want) })
		})
	}
}

func testSupersededVersion(t *testing.T, next string, known bool, want string) {
	ctx, cancel := context.WithCancel(t.Context())

	server, err := apiserver.Open(ctx, apiserver.Config{PodsCIDR: "10.128.0.0/9", Log: hclog.NewNullLogger()})
	if err != nil {
		t.Fatal(err)
	}

	ended := make(chan struct{})
	go func() {
		defer close(ended)

		_ = server.Run(ctx)
	}()

	defer func() {
		cancel()
		<-ended
		server.Close()
		synctest.Wait()
	}()

	user := client.InProcess(server.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "ada"}))
	system := client.InProcess(server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "loops"}))

	configs := client.Of(user, api.Configs)
	write := func(level string) *api.Config {
		c, err := configs.Put(ctx, &api.Config{
			Meta: api.Meta{Namespace: "default", Name: "web"},
			Spec: api.ConfigSpec{Data: map[string]string{"level": level}},
		})
		if err != nil {
			t.Fatal(err)
		}

		return c
	}

	write("info")

	app := &api.App{Meta: api.Meta{Namespace: "default", Name: "web"}}
	app.Spec.Image = "nginx:1"
	app.Spec.Configs = map[string]string{"LEVEL": "web/level"}
	if _, err := client.Of(user, api.Apps).Create(ctx, app); err != nil {
		t.Fatal(err)
	}

	written := write("debug")
	if known {
		now := *written
		now.Status = api.VersionedStatus{Hash: now.Spec.Hash("config/web"), Keys: []string{"level"}}
		if _, err := client.Of(system, api.Configs).PutStatus(ctx, &now); err != nil {
			t.Fatal(err)
		}
	}

	wrote := make(chan struct{})
	time.AfterFunc(time.Minute, func() {
		defer close(wrote)

		if next != "" {
			write(next)
		} else if err := configs.Delete(ctx, "default", "web", ""); err != nil {
			t.Error(err)
		}
	})

	limited, stop := context.WithTimeout(ctx, rolloutTimeout)
	defer stop()

	began := time.Now()
	r := newConfiguredResource[*api.Config](newConfig, &cluster{client: user})
	f := r.follow(limited, r, written)
	<-wrote

	if f == nil || f.outcome != follow.Superseded || !strings.Contains(f.detail, want) {
		t.Errorf("the failure is %+v, want %q", f, want)
	}

	if took := time.Since(began); took > time.Minute+5*time.Second {
		t.Errorf("the wait took %s, want about a minute", took)
	}
}
