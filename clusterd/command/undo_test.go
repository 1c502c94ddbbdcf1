package command

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// crm is a product with a database, a migration, three apps and a cron job.
type crm struct {
	t *testing.T
	*testcluster.Cluster
}

func (c crm) check(err error) {
	c.t.Helper()

	if err != nil {
		c.t.Fatal(err)
	}
}

// apply declares the product as Terraform would, and waits until all its parts have the release and the password.
func (c crm) apply(release int, password string) (passwordRef string) {
	ctx, cl := c.t.Context(), c.Client()
	meta := func(name string) api.Meta {
		return api.Meta{Namespace: api.DefaultNamespace, Name: name, Labels: map[string]string{"product": "crm"}}
	}

	secret, err := client.Of(cl, api.Secrets).Put(ctx, &api.Secret{
		Meta: meta("db"),
		Spec: api.SecretSpec{Data: map[string]string{"password": password}},
	})
	c.check(err)

	var template api.PodTemplate

	passwordRef = "db/password@" + secret.Spec.Hash
	template.Secrets = map[string]string{"PASSWORD": passwordRef}
	template.Env = map[string]string{"RELEASE": fmt.Sprint(release)}
	template.CPU, template.Memory = "10m", "8Mi"

	for name, schedule := range map[string]string{"migrate": "", "report": "@yearly"} {
		job := &api.Job{Meta: meta(name), Spec: api.JobSpec{PodTemplate: template, Schedule: schedule}}
		job.Spec.Image = fmt.Sprint("exit-0:", release)

		job, err = client.Of(cl, api.Jobs).Put(ctx, job)
		c.check(err)
		c.Await(name+" is observed", func(ctx context.Context) (bool, error) {
			now, err := client.Of(cl, api.Jobs).Get(ctx, api.DefaultNamespace, name)
			return err == nil && now.Status.ObservedGeneration == job.Meta.Generation, err
		})
	}

	names := []string{"db", "scheduler", "web", "worker"}

	for _, name := range names {
		app := &api.App{Meta: meta(name), Spec: api.AppSpec{PodTemplate: template, Update: quickUpdate}}
		app.Spec.Image = fmt.Sprint("crm:", release)

		switch name {
		case "db":
			app.Spec.Image, app.Spec.Env, app.Spec.Stateful = "postgres:17", nil, &api.Stateful{}
		case "web":
			app.Spec.Replicas, app.Spec.Update = new(2), &api.Update{HealthyFor: "0s", Canary: new(1)}
			app.Spec.Sidecars = map[string]api.Container{"proxy": {Image: fmt.Sprint("proxy:", release)}}
		}

		_, err = client.Of(cl, api.Apps).Put(ctx, app)
		c.check(err)
	}

	for _, name := range names {
		if strings.Contains(ok(c.t, "rollout", "status", "app/"+name), "canary") {
			ok(c.t, "rollout", "promote", "app/"+name)
		}
	}

	return passwordRef
}

// describe returns the generation, the image, the variable and the password of each app and job.
func (c crm) describe() map[string]string {
	found := map[string]string{}
	add := func(m api.Meta, t api.PodTemplate) {
		found[m.Name] = fmt.Sprintf("%d %s %s %s", m.Generation, t.Image, t.Env["RELEASE"], t.Secrets["PASSWORD"])
	}

	apps, _, err := client.Of(c.Client(), api.Apps).List(c.t.Context(), api.DefaultNamespace, nil)
	c.check(err)

	for _, app := range apps {
		add(app.Meta, app.Spec.PodTemplate)
	}

	jobs, _, err := client.Of(c.Client(), api.Jobs).List(c.t.Context(), api.DefaultNamespace, nil)
	c.check(err)

	for _, job := range jobs {
		add(job.Meta, job.Spec.PodTemplate)
	}

	return found
}

func (c crm) require(when string, want map[string]string) {
	c.t.Helper()

	if got := c.describe(); !maps.Equal(got, want) {
		c.t.Fatalf("%s: got %v, want %v", when, got, want)
	}
}

// listUndone returns the fields for which a plan of an app or job with the images of a release names an undone image.
func listUndone[O api.Any](c crm, kind *api.Kind[O], name string, get func(O) *api.PodTemplate, tag string) string {
	objects := client.Edit(c.Client(), kind)

	object, err := objects.Get(c.t.Context(), api.DefaultNamespace, name)
	c.check(err)

	planned := get(object)
	repository, _, _ := strings.Cut(planned.Image, ":")
	planned.Image = repository + ":" + tag

	for sidecar := range planned.Sidecars {
		planned.Sidecars[sidecar] = api.Container{Image: "proxy:" + tag}
	}

	plan, err := objects.Plan(c.t.Context(), object, nil)
	c.check(err)

	var fields []string

	for _, w := range plan.Warnings {
		if w.Reason == api.WarnUndoneImage && strings.HasPrefix(w.Message, "user:") {
			fields = append(fields, w.Path)
		}
	}

	slices.Sort(fields)

	return strings.Join(fields, " ")
}

func TestProductGoesBackWithOneCommand(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for rollouts in real time")

	c := crm{t, testcluster.Start(t, testcluster.Config{Nodes: 1})}
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_NAMESPACE", "")

	undo := strings.Fields("rollout undo -l product=crm")
	undoNow := append(slices.Clone(undo), "--yes")

	c.apply(1, "first")
	refused(t, "has had another image", undoNow...)
	c.apply(2, "first")

	password := c.apply(2, "second")
	want := c.describe()

	refused(t, "enter yes, or use --yes", undo...)
	refused(t, "going back would run it", "rollout", "undo", "job/migrate")
	refused(t, "no app or job in namespace default has the labels", "rollout", "undo", "-l", "product=nope")
	unanswered(t, "form key=value", "rollout", "undo", "-l", "product")
	prints(t, "~ image exit-0:2 -> exit-0:1", append(slices.Clone(undo), "--dry-run")...)

	ok(t, "role", "set", "apps", "--rule", "read,plan apps,jobs in default", "--rule", "write apps in default")
	t.Setenv("CLUSTERD_TOKEN", strings.TrimSpace(ok(t, "token", "create", "--role", "apps")))
	refused(t, "job/default/report: user:", undoNow...)
	t.Setenv("CLUSTERD_TOKEN", c.Token())
	c.require("before the undo", want)

	r := clusterd("yes\n", undo...)
	if r.code != 0 || !strings.Contains(r.out, "app/default/web: generation 4 is complete, 2 of 2 pods are ready") {
		t.Fatalf("undo: got %+v, want that web is complete without a promotion", r)
	}

	for _, name := range []string{"web", "worker", "scheduler"} {
		want[name] = "4 crm:1 1 " + password
	}

	want["report"] = "4 exit-0:1 1 " + password
	c.require("after the undo", want)

	ok(t, undoNow...)
	ok(t, "rollout", "undo", "web")
	ok(t, "rollout", "undo", "report")
	c.require("after a second undo", want)

	requireUndone := func(tag, wantOfWeb, wantOfReport string) {
		t.Helper()

		web := listUndone(c, api.Apps, "web", func(a *api.App) *api.PodTemplate { return &a.Spec.PodTemplate }, tag)
		job := listUndone(c, api.Jobs, "report", func(j *api.Job) *api.PodTemplate { return &j.Spec.PodTemplate }, tag)

		if web != wantOfWeb || job != wantOfReport {
			t.Errorf("undone in a plan of release %s: got %q and %q, want %q and %q",
				tag, web, job, wantOfWeb, wantOfReport)
		}
	}

	refused(t, "undid crm:2", "set", "image", "web", "crm:2")
	refused(t, "undid exit-0:2", "set", "image", "job/report", "exit-0:2")
	requireUndone("2", "spec.image spec.sidecars.proxy.image", "spec.image")
	requireUndone("3", "", "")

	// An abort is a rollback by the cluster, after which the same image may be applied again.
	ok(t, "set", "image", "web", "crm:3")
	ok(t, "rollout", "abort", "web")
	requireUndone("3", "", "")

	// To return to the undone release ends its record, and makes none for the release before.
	ok(t, "rollout", "undo", "web", "--to", "3")
	ok(t, "rollout", "undo", "report", "--to", "3")
	requireUndone("1", "", "")
	requireUndone("2", "", "")
}

func TestUndoRestoresAConfigThatIsUsedByName(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for rollouts in real time")

	c := crm{t, testcluster.Start(t, testcluster.Config{Nodes: 1})}
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_NAMESPACE", "")

	meta := api.Meta{Namespace: api.DefaultNamespace, Name: "web"}
	apps := client.Of(c.Client(), api.Apps)

	writeConfig := func(value string) {
		config := &api.Config{Meta: meta}
		config.Spec.Data = map[string]string{"format": value}

		_, err := client.Of(c.Client(), api.Configs).Put(t.Context(), config)
		c.check(err)
	}

	readVersion := func() string {
		app, err := apps.Get(t.Context(), meta.Namespace, meta.Name)
		c.check(err)

		return app.Status.Rollout.Contents["config/web"]
	}

	writeConfig("old")

	app := &api.App{Meta: meta, Spec: api.AppSpec{Update: quickUpdate}}
	app.Spec.Image, app.Spec.Configs = "crm:1", map[string]string{"FORMAT": "web/format"}

	_, err := apps.Put(t.Context(), app)
	c.check(err)
	ok(t, "rollout", "status", "app/web")

	first := readVersion()

	ok(t, "set", "image", "app/web", "crm:2")
	writeConfig("new")
	c.Await("the new config rolls out", func(context.Context) (bool, error) { return readVersion() != first, nil })

	for _, when := range []string{"first", "second"} {
		ok(t, "rollout", "undo", "app/web")
		c.require("after the "+when+" undo", map[string]string{"web": "3 crm:1  "})

		if got := readVersion(); got != first {
			t.Errorf("after the %s undo: got version %s of the config, want %s", when, got, first)
		}
	}
}

// The user has moved the data to another volume with the release. Going back must not move the app to its old data.
func TestUndoKeepsAnAppWithItsData(t *testing.T) {
	testkit.SkipIfShort(t, "it waits for rollouts in real time")

	c := crm{t, testcluster.Start(t, testcluster.Config{Nodes: 1})}
	for k, v := range c.Env() {
		t.Setenv(k, v)
	}

	t.Setenv("CLUSTERD_NAMESPACE", "")

	volumes := client.Of(c.Client(), api.Volumes)

	release := func(image, volume string) {
		_, err := volumes.Put(t.Context(), &api.Volume{
			Meta: api.Meta{Namespace: api.DefaultNamespace, Name: volume},
			Spec: api.VolumeSpec{Size: "16Mi"},
		})
		c.check(err)

		app := &api.App{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "wiki"}}
		app.Spec.Image, app.Spec.Update = image, quickUpdate
		app.Spec.Mounts = map[string]api.Mount{"/data": {Volume: volume}}

		_, err = client.Of(c.Client(), api.Apps).Put(t.Context(), app)
		c.check(err)

		ok(t, "rollout", "status", "app/wiki")
		c.Await("the volume has data", func(ctx context.Context) (bool, error) {
			v, err := volumes.Get(ctx, api.DefaultNamespace, volume)
			return err == nil && v.HasData(), err
		})
	}

	release("wiki:1", "old")
	ok(t, "unprotect", "volume/old")
	release("wiki:2", "new")

	refused(t, "clusterd unprotect volume/new", "rollout", "undo", "app/wiki")
	c.require("after the refusal", map[string]string{"wiki": "2 wiki:2  "})

	ok(t, "unprotect", "volume/new")
	ok(t, "rollout", "undo", "app/wiki")
	c.require("after the undo", map[string]string{"wiki": "3 wiki:1  "})
}
