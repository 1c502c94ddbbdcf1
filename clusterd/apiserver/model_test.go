package apiserver

import (
	"context"
	"net/http"
	"testing"

	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// modelApp is the expected state of an app.
type modelApp struct {
	generation int64
	image      string
	ready      int
	deleting   bool
}

// TestAgainstModel sends random requests and compares all responses with a simple model.
func TestAgainstModel(t *testing.T) {
	testkit.SkipIfRacing(t, "it sends one request at a time")

	rapid.Check(t, func(t *rapid.T) {
		s, err := Open(context.Background(), Config{})
		if err != nil {
			t.Fatal(err)
		}

		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error, 1)
		go func() { done <- s.Run(ctx) }()
		defer func() {
			cancel()

			if err := <-done; err != nil {
				t.Error(err)
			}

			s.Close()
		}()
		apps := client.Of(client.InProcess(s.InProcess(system)), api.Apps)
		model := map[string]*modelApp{}
		name := rapid.SampledFrom([]string{"a", "b", "c"})
		image := rapid.SampledFrom([]string{"n:1", "n:2", "n:3"})
		expectCode := func(err error, want api.Code) {
			if api.CodeOf(err) != want {
				t.Fatalf("got error %v, want code %d", err, want)
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"create": func(t *rapid.T) {
				a := newApp(name.Draw(t, "name"))
				a.Spec.Image = image.Draw(t, "image")
				_, err := apps.Create(ctx, a)
				if model[a.Meta.Name] != nil {
					expectCode(err, api.Conflict)
					return
				}

				expectCode(err, 0)
				model[a.Meta.Name] = &modelApp{generation: 1, image: a.Spec.Image}
			},
			"replace": func(t *rapid.T) {
				a := newApp(name.Draw(t, "name"))

				a.Spec.Image = image.Draw(t, "image")
				gen := rapid.Int64Range(1, 4).Draw(t, "generation")
				_, err := apps.Replace(ctx, a, gen)
				switch m := model[a.Meta.Name]; {
				case m == nil:
					expectCode(err, api.NotFound)
				case m.generation != gen:
					expectCode(err, api.Precondition)
				case m.deleting:
					expectCode(err, api.Conflict)
				default:
					expectCode(err, 0)

					if m.image != a.Spec.Image {
						m.generation = gen + 1
						m.image = a.Spec.Image
					}
				}
			},
			"status": func(t *rapid.T) {
				a := newApp(name.Draw(t, "name"))
				a.Status.Ready = rapid.IntRange(0, 5).Draw(t, "ready")

				_, err := apps.PutStatus(ctx, a)
				m := model[a.Meta.Name]
				if m == nil {
					expectCode(err, api.NotFound)
					return
				}

				expectCode(err, 0)
				m.ready = a.Status.Ready
			},
			"delete": func(t *rapid.T) {
				n := name.Draw(t, "name")
				err := apps.Delete(ctx, "default", n, "")
				if model[n] == nil {
					expectCode(err, api.NotFound)
					return
				}

				expectCode(err, 0)
				model[n].deleting = true
			},
			"finalize": func(t *rapid.T) {
				n := name.Draw(t, "name")
				err := apps.Finalize(ctx, "default", n, "")
				switch m := model[n]; {
				case m == nil:
					expectCode(err, api.NotFound)
				case !m.deleting:
					expectCode(err, api.Conflict)
				default:
					expectCode(err, 0)
					delete(model, n)
				}
			},
			"": func(t *rapid.T) { // after each step
				items, _, err := apps.List(ctx, "", nil)
				expectCode(err, 0)

				if len(items) != len(model) {
					t.Fatalf("%d apps, want %d", len(items), len(model))
				}

				for _, a := range items {
					m := model[a.Meta.Name]
					if m == nil ||
						*m != (modelApp{a.Meta.Generation, a.Spec.Image, a.Status.Ready, a.Meta.IsDeleting()}) {
						t.Fatalf("%s is %+v, want %+v", a.Meta.Name, a, m)
					}
				}
			},
		})
	})
}

// TestStaleReads checks that only reads with stale=true are served from a cache that lags behind
// the store.
func TestStaleReads(t *testing.T) {
	s, err := Open(t.Context(), Config{})
	if err != nil {
		t.Fatal(err)
	}
	defer s.Close()

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	call(s, system, http.MethodPut, "/v1/nodes/w1", `{}`)
	call(s, system, http.MethodGet, "/v1/nodes/w1", "")
	cancel()

	if err := <-done; err != nil {
		t.Error(err)
	}

	if _, err := s.store.Commit(t.Context(), s.leadership.NewFenceTxn()); err != nil { // the cache is no longer updated
		t.Fatal(err)
	}

	if code, _ := call(s, system, http.MethodGet, "/v1/nodes/w1?stale=true", ""); code != 200 {
		t.Errorf("read with stale=true: got %d, want 200", code)
	}

	late, stop := context.WithCancel(t.Context())
	stop()

	if _, err := s.cache.Latest(late); err == nil {
		t.Error("a consistent read did not wait for the cache")
	}
}
