package provider

import (
	"context"
	"encoding/json"
	"io"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

// newExpiringHandler returns a handler that always returns the same object, and whose token expires after a
// minute.
func newExpiringHandler(o api.Any) http.HandlerFunc {
	began := time.Now()

	return func(w http.ResponseWriter, r *http.Request) {
		left := time.Minute - time.Since(began)
		watch := r.URL.Query().Has("watch")
		if watch && left > 0 {
			w.WriteHeader(http.StatusOK)

			select {
			case <-time.After(left):
			case <-r.Context().Done():
			}

			_ = json.NewEncoder(w).Encode(map[string]any{
				"type":  api.EventError,
				"error": api.Errorf(api.Unauthenticated, "the token expired"),
			})

			return
		}

		if left <= 0 {
			w.WriteHeader(http.StatusUnauthorized)
			_ = json.NewEncoder(w).Encode(api.Errorf(api.Unauthenticated, "the token expired"))

			return
		}

		if strings.HasSuffix(r.URL.Path, "/volumes") && o.Ref().Kind == api.Nodes.Name { // the node has no data
			_, _ = io.WriteString(w, `{"items":[]}`)
			return
		}

		b, _ := json.Marshal(o)
		if strings.HasSuffix(r.URL.Path, "s") {
			_, _ = io.WriteString(w, `{"items":[`+string(b)+`]}`)
			return
		}

		w.Write(b)
	}
}

// TestWaitsEndWithExpiredToken checks that every wait of an apply ends within seconds after its token has
// expired, with that reason.
func TestWaitsEndWithExpiredToken(t *testing.T) {
	meta := api.Meta{Namespace: "shop", Name: "web", UID: "u1", Revision: 3, Generation: 1}
	data := map[string]string{"level": "info"}
	app := &api.App{
		Kind: "App",
		Meta: meta,
		Effective: api.AppSpec{
			PodTemplate: api.PodTemplate{Container: api.Container{
				ContainerSettings: api.ContainerSettings{
					Configs: map[string]string{"LEVEL": "web/level"},
					Secrets: map[string]string{"URL": "web/level"},
				},
			}},
		},
	}

	misplaced := &api.Volume{
		Kind:      "Volume",
		Meta:      meta,
		Effective: api.VolumeSpec{Node: "w2"},
		Status:    api.VolumeStatus{Node: "w1"},
	}

	waits := map[string]struct { // by resource type and the operation that waits
		stored api.Any
		run    func(context.Context, *cluster) error
	}{
		"clusterd_app follow":   {app, newFollow(newApp, app)},
		"clusterd_job follow":   {&api.Job{Kind: "Job", Meta: meta}, newFollow(newJob, &api.Job{Meta: meta})},
		"clusterd_route follow": {&api.Route{Kind: "Route", Meta: meta}, newFollow(newRoute, &api.Route{Meta: meta})},
		"clusterd_node follow": {
			&api.Node{Kind: "Node", Meta: meta, Spec: api.NodeSpec{Drain: &api.Drain{}}},
			newFollow(newNode, &api.Node{Meta: meta, Spec: api.NodeSpec{Drain: &api.Drain{}}}),
		},
		"clusterd_volume follow": {misplaced, newFollow(newVolume, misplaced)},
		"clusterd_config follow": {
			app,
			newFollow(newConfig, &api.Config{
				Meta: meta,
				Spec: api.ConfigSpec{Data: data},
				Status: api.VersionedStatus{
					Hash: api.ConfigSpec{Data: data}.Hash("config/web"),
					Keys: []string{"level"},
				},
			}),
		},
		"clusterd_secret follow": {
			app,
			newFollow(newSecret, &api.Secret{
				Meta:   meta,
				Spec:   api.SecretSpec{Hash: "0123"},
				Status: api.VersionedStatus{Hash: "0123", Keys: []string{"level"}},
			}),
		},
		"clusterd_node awaitObject": {
			&api.Node{Kind: "Node", Meta: api.Meta{Name: "web"}},
			func(ctx context.Context, c *cluster) error {
				r := newConfiguredResource[*api.Node](newNode, c)
				_, err := r.awaitObject(ctx, r, &api.Node{Meta: api.Meta{Name: "web"}}, nil)

				return err
			},
		},
		"clusterd_app delete": {app, newDelete[*api.App](newApp)},
		"clusterd_job delete": {&api.Job{Kind: "Job", Meta: meta}, newDelete[*api.Job](newJob)},
		"clusterd_namespace delete": {
			&api.Namespace{Kind: "Namespace", Meta: meta},
			newDelete[*api.Namespace](newNamespace),
		},
		"clusterd_volume delete": {&api.Volume{Kind: "Volume", Meta: meta}, newDelete[*api.Volume](newVolume)},
		"clusterd_node delete": {
			&api.Node{Kind: "Node", Meta: meta, Spec: api.NodeSpec{Drain: &api.Drain{}}},
			newDelete[*api.Node](newNode),
		},
	}
	known := listWaits()
	for _, name := range known {
		if _, ok := waits[name]; !ok {
			t.Errorf("%s waits, but has no test: add it to the table", name)
		}
	}

	for name, wait := range waits {
		if !slices.Contains(known, name) {
			t.Errorf("no resource type waits for %q", name)
		}

		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), rolloutTimeout)
				defer cancel()
				began := time.Now()

				err := wait.run(ctx, &cluster{client: client.InProcess(newExpiringHandler(wait.stored))})
				if err == nil || !strings.Contains(strings.ToLower(err.Error()), "the token expired") ||
					strings.Contains(err.Error(), "interrupted") {
					t.Errorf("the wait ended with %v, want the expired token", err)
				}

				if took := time.Since(began); took < time.Minute || took > time.Minute+10*time.Second {
					t.Errorf("the wait took %s, want about a minute", took)
				}
			})
		})
	}
}

// listWaits lists the operations of all resource types that wait.
func listWaits() (waits []string) {
	for _, newResource := range listKindResources() {
		r := newResource()
		var is resource.MetadataResponse
		r.Metadata(context.Background(), resource.MetadataRequest{ProviderTypeName: "clusterd"}, &is)

		v := reflect.ValueOf(r).Elem()
		for _, operation := range []string{"follow", "awaitObject"} {
			if !v.FieldByName(operation).IsNil() {
				waits = append(waits, is.TypeName+" "+operation)
			}
		}

		if v.FieldByName("kind").Elem().FieldByName("TwoStep").Bool() || !v.FieldByName("prepareDeletion").IsNil() {
			waits = append(waits, is.TypeName+" delete")
		}
	}

	return waits
}

func newConfiguredResource[O api.Any](of func() resource.Resource, c *cluster) *kindResource[O] {
	r := of().(*kindResource[O])
	r.cluster = c
	r.objects = client.Edit(c.client, r.kind)

	return r
}

// failureError is a failure that implements error.
type failureError struct{ *failure }

func (f failureError) Error() string { return f.summary + ": " + f.detail }

func newFollow[O api.Any](of func() resource.Resource, written O) func(context.Context, *cluster) error {
	return func(ctx context.Context, c *cluster) error {
		r := newConfiguredResource[O](of, c)

		f := r.follow(ctx, r, written)
		if f == nil {
			return nil
		}

		if f.outcome != follow.Unknown {
			return context.Canceled // not the failure that the test expects
		}

		return failureError{f}
	}
}

func newDelete[O api.Any](of func() resource.Resource) func(context.Context, *cluster) error {
	return func(ctx context.Context, c *cluster) error {
		_, err := newConfiguredResource[O](of, c).deleteObject(ctx, &api.Meta{Namespace: "shop", Name: "web"})
		return err
	}
}

// newChangingHandler returns a handler with one object. Its state is was until the first write, marked in the
// response to that, and now afterwards.
func newChangingHandler(was, marked, now api.Any) http.HandlerFunc {
	written := false

	return func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.Method != http.MethodGet:
			written = true
			_ = json.NewEncoder(w).Encode(marked)
		case r.URL.Query().Has("watch"):
			_ = json.NewEncoder(w).Encode(map[string]any{
				"type":     api.EventPut,
				"revision": now.GetMeta().Revision,
				"object":   now,
			})
		case written:
			_ = json.NewEncoder(w).Encode(now)
		default:
			_ = json.NewEncoder(w).Encode(was)
		}
	}
}

// TestDeleteEndsWhenCancelled checks that destroy ends when the deletion is cancelled, and succeeds
// when a new object has the same name.
func TestDeleteEndsWhenCancelled(t *testing.T) {
	meta := func(uid string, revision int64, deleted *time.Time) api.Meta {
		return api.Meta{
			Name:       "web",
			UID:        uid,
			Revision:   revision,
			Generation: revision,
			DeletedAt:  deleted,
			WrittenBy:  "user:ann",
		}
	}

	namespace := func(m api.Meta) api.Any { return &api.Namespace{Kind: "Namespace", Meta: m} }
	node := func(m api.Meta, drain *api.Drain) api.Any {
		return &api.Node{Kind: "Node", Meta: m, Spec: api.NodeSpec{Drain: drain}}
	}

	now := api.Now()
	was := namespace(meta("u1", 3, nil))
	marked := namespace(meta("u1", 4, &now))
	for name, c := range map[string]struct {
		cluster http.HandlerFunc
		run     func(context.Context, *cluster) error
		want    string
	}{
		"cancelled": {
			newChangingHandler(was, marked, namespace(meta("u1", 5, nil))),
			newDelete[*api.Namespace](newNamespace),
			"the deletion was cancelled",
		},
		"created again": {
			newChangingHandler(was, marked, namespace(meta("u2", 6, nil))),
			newDelete[*api.Namespace](newNamespace),
			"",
		},
		"drain cancelled": {
			newChangingHandler(
				node(meta("u1", 3, nil), nil), node(meta("u1", 4, nil), &api.Drain{}), node(meta("u1", 5, nil), nil),
			),
			newDelete[*api.Node](newNode),
			"The drain of node web was cancelled: user:ann cancelled it",
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began := time.Now()

				err := c.run(t.Context(), &cluster{client: client.InProcess(c.cluster)})
				if (err == nil) != (c.want == "") || (err != nil && !strings.Contains(err.Error(), c.want)) {
					t.Errorf("destroy ended with %v, want %q", err, c.want)
				}

				if took := time.Since(began); took > time.Second {
					t.Errorf("destroy took %s, want less than a second", took)
				}
			})
		})
	}
}

func TestDeleteOfJobWaitsForItsRun(t *testing.T) {
	t.Run("once", func(t *testing.T) { checkDeleteWaitsForRun(t, "") })
	t.Run("scheduled", func(t *testing.T) { checkDeleteWaitsForRun(t, "@daily") })
}

func checkDeleteWaitsForRun(t *testing.T, schedule string) {
	t.Helper()

	synctest.Test(t, func(t *testing.T) {
		job := &api.Job{Kind: "Job", Meta: api.Meta{Namespace: "shop", Name: "web", UID: "u1", Revision: 3}}
		job.Spec.Schedule = schedule
		job.Status.Runs = []api.Run{{Name: "web-1", Phase: api.RunRunning, IsUnderway: true}}

		handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			switch {
			case r.Method != http.MethodGet:
				t.Errorf("got the request %s %s during the run, want no write", r.Method, r.URL)
			case r.URL.Query().Has("watch"):
				<-r.Context().Done()
			default:
				_ = json.NewEncoder(w).Encode(job)
			}
		})

		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()

		err := newDelete[*api.Job](newJob)(ctx, &cluster{client: client.InProcess(handler)})
		if want := "clusterd job cancel web -n shop"; err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("destroy ended with %v, want %q", err, want)
		}
	})
}

// TestDefaultTimeoutCoversAutoPromote checks that no apply gives up on a canary that is yet to promote itself.
func TestDefaultTimeoutCoversAutoPromote(t *testing.T) {
	meta := api.Meta{Namespace: "shop", Name: "web"}

	app := &api.App{Kind: "App", Meta: meta}
	app.Effective.Update = &api.Update{AutoPromote: "2h"}
	app.Effective.Configs = map[string]string{"LEVEL": "web/level"}
	app.Effective.Secrets = map[string]string{"URL": "web/url"}

	c := &cluster{client: client.InProcess(newExpiringHandler(app))}
	restart := newRestartAction().(*kindAction[*api.App])
	ctx := t.Context()

	for name, got := range map[string]time.Duration{
		"app":     newConfiguredResource[*api.App](newApp, c).findDefaultTimeout(ctx, app),
		"config":  newConfiguredResource[*api.Config](newConfig, c).findDefaultTimeout(ctx, &api.Config{Meta: meta}),
		"secret":  newConfiguredResource[*api.Secret](newSecret, c).findDefaultTimeout(ctx, &api.Secret{Meta: meta}),
		"restart": restart.resource.findDefaultTimeout(ctx, app),
	} {
		if want := 2*time.Hour + rolloutTimeout; got != want {
			t.Errorf("%s: got the timeout %s, want %s", name, got, want)
		}
	}
}

func TestFailureNamesTheLogsCommandOnce(t *testing.T) {
	const command = "clusterd logs pod/mend-1-0-0 -n shop -c wait"

	job := &api.Job{Kind: api.Jobs.Name, Meta: api.Meta{Namespace: "shop", Name: "mend"}}
	cause := &api.Cause{Reason: api.ReasonDeadline, Pod: "mend-1-0-0", Container: "wait", Log: []string{"no database"}}

	for _, fix := range []string{"", "Fix: Read the log of the program: " + command} {
		f := explainRun(job, &api.Run{Phase: api.RunFailed, Cause: cause})
		f.detail += fix

		if got := f.formatDetail(); strings.Count(got, "clusterd logs") != 1 || !strings.Contains(got, command) {
			t.Errorf("got %q, want %q once", got, command)
		}
	}
}
