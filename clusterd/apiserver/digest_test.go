package apiserver

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// fakeRegistry is a Registry with digests by reference. It records the queries.
type fakeRegistry struct {
	mu    sync.Mutex
	has   map[string]string
	asked []string
}

func (s *fakeRegistry) Digest(_ context.Context, ref, username, password string) (string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.asked = append(s.asked, strings.TrimRight(ref+" "+username+" "+password, " "))
	if s.has[ref] == "" {
		return "", api.Errorf(api.NotFound, "the registry has no such image")
	}

	return s.has[ref], nil
}

func (s *fakeRegistry) set(ref, digest string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.has[ref] = digest
}

// takeQueries returns the queries since the last call.
func (s *fakeRegistry) takeQueries() string {
	s.mu.Lock()
	defer s.mu.Unlock()

	out := strings.Join(s.asked, ", ")
	s.asked = nil

	return out
}

// fakeDigest is the n-th digest.
func fakeDigest(n int) string { return fmt.Sprintf("sha256:%064x", n) }

// useFakeRegistry gives s a registry with these digests by reference.
func useFakeRegistry(s *Server, digests map[string]string) *fakeRegistry {
	registry := &fakeRegistry{has: digests}
	s.admission.Registry = registry

	return registry
}

// writeApp writes the app web as a user declares it.
func writeApp(t *testing.T, c *client.Client, spec string) *api.App {
	t.Helper()
	a := new(api.App)

	err := c.Call(t.Context(), http.MethodPut, client.Path(api.Apps.Info(), "default", "web"), nil,
		json.RawMessage(`{"spec":`+spec+`}`), a)
	if err != nil {
		t.Fatal(err)
	}

	return a
}

// TestPlanChangesNoLaterWrite checks that a plan stores nothing: later plans and writes get the current digest.
func TestPlanChangesNoLaterWrite(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(1), "log:1": fakeDigest(2)})
		before := must(s.cache.Latest(t.Context()))(t).Revision

		const spec = `{"image":"nginx:1","sidecars":{"log":{"image":"log:1"}}}`

		p := planApp(t, c, spec)
		want := map[string]string{"nginx:1": fakeDigest(1), "log:1": fakeDigest(2)}
		if len(p.Warnings) > 0 || !maps.Equal(p.Images, want) {
			t.Errorf("got the plan %+v, want both digests and no warning", p)
		}

		if after := must(s.cache.Latest(t.Context()))(t).Revision; after != before {
			t.Errorf("the plan changed the revision of the store from %d to %d", before, after)
		}

		r.set("log:1", fakeDigest(3))

		if got := writeApp(t, c, spec).Effective.Sidecars["log"].Image; got != "log:1@"+fakeDigest(3) {
			t.Errorf("got the image %s, want the current digest", got)
		}
	})
}

// TestWriteCarriesDigests checks that the digests of a write replace those of the registry and of the object,
// and that they get past no rule for registries.
func TestWriteCarriesDigests(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(9)})
		write := func(image, digest string) (*api.App, error) {
			app := newApp("web")
			app.Spec.Image = image

			return client.Edit(c, api.Apps).WithDigests(map[string]string{image: digest}).Put(t.Context(), app)
		}

		for i, digest := range []string{fakeDigest(1), fakeDigest(2)} {
			a := must(write("nginx:1", digest))(t)
			if a.Spec.Image != "nginx:1" || a.Effective.Image != "nginx:1@"+digest || a.Meta.Generation != int64(i+1) {
				t.Errorf("generation %d runs %s, want %d with %s", a.Meta.Generation, a.Effective.Image, i+1, digest)
			}
		}

		if a := must(write("nginx:1", fakeDigest(2)))(t); a.Meta.Generation != 2 {
			t.Errorf("the same digest created generation %d, want 2", a.Meta.Generation)
		}

		if asked := r.takeQueries(); asked != "" {
			t.Errorf("registries were queried: %s", asked)
		}

		_, err := write("nginx:1", "sha256:1")
		wantError(t, err, api.BadRequest, "digest must be an image")

		makeNamespace(t, c, "default", api.NamespaceSpec{Allow: &api.Allow{Registries: []string{"docker.io"}}})

		if _, err := write("other.example/web:1", fakeDigest(1)); err == nil {
			t.Error("a digest allowed an image from a registry that the namespace does not allow")
		}
	})
}

// TestLookUpDigests checks that a lookup does not depend on the stored object, and needs the namespace.
func TestLookUpDigests(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(1)})
		writeApp(t, c, `{"image":"nginx:1"}`)
		r.set("nginx:1", fakeDigest(2))

		app := newApp("web")
		app.Spec.Image = "nginx:1"
		app.Spec.Sidecars = map[string]api.Container{"log": {Image: "missing:1"}}

		got := must(client.Edit(c, api.Apps).LookUpDigests(t.Context(), app))(t)
		if want := map[string]string{"nginx:1": fakeDigest(2)}; !maps.Equal(got, want) {
			t.Errorf("got %v, want %v", got, want)
		}

		r.takeQueries()

		app.Meta.Namespace = "later"

		got = must(client.Edit(c, api.Apps).LookUpDigests(t.Context(), app))(t)
		if asked := r.takeQueries(); len(got) > 0 || asked != "" {
			t.Errorf("without the namespace: got %v and the queries %q, want none", got, asked)
		}
	})
}

// TestUnchangedReferenceKeepsDigest checks that an image keeps its digest when other fields change, even
// if its tag has moved, and that no registry is queried for it.
func TestUnchangedReferenceKeepsDigest(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(1), "nginx:2": fakeDigest(2)})

		before := writeApp(t, c, `{"image":"nginx:1"}`)
		r.set("nginx:1", fakeDigest(9))
		r.takeQueries()

		after := writeApp(t, c, `{"image":"nginx:1","replicas":3}`)
		if before.Effective.Revision(nil, time.Time{}) != after.Effective.Revision(nil, time.Time{}) ||
			after.Meta.Generation != 2 {
			t.Errorf("after scaling: got %+v, want the same revision at generation 2", after.Effective)
		}

		after = writeApp(t, c, `{"image":"nginx:1","env":{"A":"b"}}`)
		if after.Effective.Image != "nginx:1@"+fakeDigest(1) {
			t.Errorf("after a change of env: got the image %s, want its first digest", after.Effective.Image)
		}

		p := planApp(t, c, `{"image":"nginx:1","replicas":5}`)
		if len(p.Warnings) > 0 || p.Images["nginx:1"] != fakeDigest(1) {
			t.Errorf("got the plan %+v, want the first digest and no warning", p)
		}

		if asked := r.takeQueries(); asked != "" {
			t.Errorf("registries were queried: %s", asked)
		}

		after = writeApp(t, c, `{"image":"nginx:2"}`)
		if after.Effective.Image != "nginx:2@"+fakeDigest(2) {
			t.Errorf("after a change of the tag: got the image %s, want its digest", after.Effective.Image)
		}

		after = writeApp(t, c, `{"image":"nginx:1"}`)
		if after.Effective.Image != "nginx:1@"+fakeDigest(9) {
			t.Errorf("a reference that was removed and added again has the digest %s, want the current one",
				after.Effective.Image)
		}

		after = writeApp(t, c, `{"image":"nginx:1","pull":"always"}`)
		if after.Effective.Image != "nginx:1" {
			t.Errorf("image with pull = always: %s, want no digest", after.Effective.Image)
		}
	})
}

// TestUnknownImageHasNoDigest checks that an image that its registry does not have is stored without a
// digest, with a warning in the plan. It gets a digest with the next change that replaces the pods.
func TestUnknownImageHasNoDigest(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(1)})

		p := planApp(t, c, `{"image":"nginx:1","sidecars":{"log":{"image":"log:1"}}}`)
		if len(p.Errors) > 0 || len(p.Warnings) != 1 || p.Warnings[0].Path != "spec.sidecars.log.image" ||
			!strings.Contains(p.Warnings[0].Message, "has no such image") {
			t.Errorf("got the plan %+v, want one warning about the sidecar's image", p)
		}

		a := writeApp(t, c, `{"image":"nginx:1","sidecars":{"log":{"image":"log:1"}}}`)
		if a.Effective.Image != "nginx:1@"+fakeDigest(1) || a.Effective.Sidecars["log"].Image != "log:1" {
			t.Errorf("got %+v, want a digest only for nginx", a.Effective)
		}

		r.set("log:1", fakeDigest(2))

		a = writeApp(t, c, `{"image":"nginx:1","replicas":2,"sidecars":{"log":{"image":"log:1"}}}`)
		if a.Effective.Sidecars["log"].Image != "log:1" {
			t.Error("scaling the app resolved the image, which replaces all pods")
		}

		a = writeApp(t, c, `{"image":"nginx:1","replicas":2,"env":{"A":"b"},"sidecars":{"log":{"image":"log:1"}}}`)
		if a.Effective.Sidecars["log"].Image != "log:1@"+fakeDigest(2) {
			t.Errorf("after a change of env: got %+v, want a digest for the sidecar", a.Effective)
		}
	})
}

// TestLoadedImageHasPriority checks that the digest of an image that was loaded on nodes is used, and that
// no registry is queried for it.
func TestLoadedImageHasPriority(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"team/web:2": fakeDigest(8)})

		img := &api.Image{
			Meta: api.Meta{Name: "web", Namespace: api.DefaultNamespace},
			Spec: api.ImageSpec{Repository: "docker.io/team/web", Digest: fakeDigest(7), Tags: []string{"2"}},
		}
		must(client.Of(c, api.Images).Create(t.Context(), img))(t)

		a := writeApp(t, c, `{"image":"team/web:2"}`)
		if a.Effective.Image != "team/web:2@"+fakeDigest(7) || r.takeQueries() != "" {
			t.Errorf("got the image %s, want the loaded digest and no query", a.Effective.Image)
		}

		a = writeApp(t, c, `{"image":"team/web:3"}`)
		if a.Effective.Image != "team/web:3" || r.takeQueries() != "" {
			t.Errorf("another tag: got the image %s, want no digest and no query", a.Effective.Image)
		}

		a = writeApp(t, c, `{"image":"other","pull":"never"}`)
		if a.Effective.Image != "other" || r.takeQueries() != "" {
			t.Errorf("with pull = never: got the image %s, want no digest and no query", a.Effective.Image)
		}
	})
}

// TestRegistryGetsPullSecret checks that the credentials of pull_secret are sent to the registry, and do not
// appear in plans.
func TestRegistryGetsPullSecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"r.example/web:1": fakeDigest(1)})

		p := planApp(t, c, `{"image":"r.example/web:1","pull_secret":"hub"}`)
		if len(p.Warnings) != 2 ||
			!strings.Contains(p.Warnings[0].Message, "the secret in pull_secret does not exist") ||
			p.Warnings[1].Summary != "The secret in pull_secret does not exist yet" || r.takeQueries() != "" {
			t.Errorf("without its secret: got %+v, want two warnings and no query", p)
		}

		must(client.Of(c, api.Secrets).Create(t.Context(), &api.Secret{
			Meta: api.Meta{
				Name:      "hub",
				Namespace: "default",
			},
			Spec: api.SecretSpec{Data: map[string]string{"username": "ada", "password": "sesame"}},
		}))(t)

		a := writeApp(t, c, `{"image":"r.example/web:1","pull_secret":"hub"}`)
		asked := r.takeQueries()
		if asked != "r.example/web:1 ada sesame" || a.Effective.Image != "r.example/web:1@"+fakeDigest(1) {
			t.Errorf("got the query %q and the image %s, want credentials and a digest", asked, a.Effective.Image)
		}

		p = planApp(t, c, `{"image":"r.example/web:2","pull_secret":"hub"}`)
		if text := string(state.Marshal(p)); strings.Contains(text, "sesame") || len(p.Warnings) != 1 {
			t.Errorf("got the plan %s, want one warning and no password", text)
		}
	})
}

// TestPullSecretMustNameAnUncertainRegistry checks that no plan or write sends a password to a registry by a guess.
func TestPullSecretMustNameAnUncertainRegistry(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		const (
			web      = "/v1/namespaces/default/apps/web"
			secret   = "/v1/namespaces/default/secrets/hub"
			login    = `"username":"ada","password":"sesame"`
			moved    = `{"spec":{"image":"nginx:1","pull_secret":"hub"}}`
			sidecars = `{"spec":{"image":"r.example/web:2","pull_secret":"hub","sidecars":{"a":{"image":"redis:7"}}`
			advice   = `add registry = \"docker.io\" or registry = \"r.example\"`
		)

		r := useFakeRegistry(s, map[string]string{})
		put(t, s, secret, `{"spec":{"data":{`+login+`}}}`, 201)
		put(t, s, web, `{"spec":{"image":"r.example/web:1","pull_secret":"hub"}}`, 201)
		r.takeQueries()

		for _, body := range []string{moved, sidecars + `}}`} {
			wantResponse(t, s, system, "PUT", web, body, 422, advice)
			wantResponse(t, s, system, "POST", web+"/plan", body, 200, advice)
			call(s, system, "POST", web+"/plan?only_images=true", body)
		}

		if asked := r.takeQueries(); asked != "" {
			t.Errorf("got the queries %q, want none", asked)
		}

		put(t, s, secret, `{"spec":{"data":{"registry":"r.example",`+login+`}}}`, 200)
		put(t, s, web, sidecars+`}}`, 200)

		asked := r.takeQueries()
		if strings.Count(asked, "sesame") != 1 || !strings.Contains(asked, "r.example/web:2 ada sesame") {
			t.Errorf("got the queries %q, want the password only for r.example", asked)
		}

		// A stored app can still be changed.
		put(t, s, secret, `{"spec":{"data":{`+login+`}}}`, 200)
		put(t, s, web, sidecars+`,"replicas":2}}`, 200)
		wantResponse(t, s, system, "PUT", web, strings.Replace(sidecars, "redis", "rediss", 1)+`}}`, 422, advice)

		// An image that a plan does not know yet may be the private one.
		unknown := strings.Replace(sidecars, "r.example/web:2", api.UnknownImage, 1) + `}}`
		call(s, system, "POST", web+"2/plan", unknown)

		if asked := r.takeQueries(); !strings.Contains(asked, "redis:7") || strings.Contains(asked, "sesame") {
			t.Errorf("got the queries %q, want one for redis:7 without the password", asked)
		}
	})
}

// TestRegistryGetsDefaultPullSecret checks that the namespace's default pull_secret is used for apps
// without their own, and does not become part of them. Only the registry that the secret names gets
// the credentials.
func TestRegistryGetsDefaultPullSecret(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{
			"r.example/web:1": fakeDigest(1),
			"r.example/web:2": fakeDigest(2),
			"nginx:1":         fakeDigest(3),
			"nginx:2":         fakeDigest(4),
		})

		before := writeApp(t, c, `{"image":"r.example/web:1"}`)
		makeNamespace(t, c, "default", api.NamespaceSpec{Defaults: &api.Defaults{PullSecret: "hub"}})

		for name, user := range map[string]string{"hub": "ada", "own": "eve"} {
			must(client.Of(c, api.Secrets).Create(t.Context(), &api.Secret{
				Meta: api.Meta{
					Name:      name,
					Namespace: "default",
				},
				Spec: api.SecretSpec{
					Data: map[string]string{"registry": "r.example", "username": user, "password": "sesame"},
				},
			}))(t)
		}

		r.takeQueries()

		a := writeApp(t, c, `{"image":"r.example/web:1","replicas":2}`)
		if a.Effective.PullSecret != "" ||
			a.Effective.Revision(nil, time.Time{}) != before.Effective.Revision(nil, time.Time{}) {
			t.Errorf("the default changes the app: %+v", a.Effective)
		}

		writeApp(t, c, `{"image":"r.example/web:2"}`)

		if asked := r.takeQueries(); asked != "r.example/web:2 ada sesame" {
			t.Errorf("got the query %q, want the default credentials", asked)
		}

		writeApp(t, c, `{"image":"r.example/web:1","pull_secret":"own"}`)

		if asked := r.takeQueries(); asked != "r.example/web:1 eve sesame" {
			t.Errorf("got the query %q, want the app's own credentials", asked)
		}

		writeApp(t, c, `{"image":"nginx:1"}`)
		writeApp(t, c, `{"image":"nginx:2","pull_secret":"own"}`)

		if asked := r.takeQueries(); asked != "nginx:1, nginx:2" {
			t.Errorf("queried %q, want no credentials for another registry", asked)
		}

		must(client.Of(c, api.Secrets).Put(t.Context(), &api.Secret{
			Meta: api.Meta{Name: "hub", Namespace: "default"},
			Spec: api.SecretSpec{Data: map[string]string{"username": "ada", "password": "sesame"}},
		}))(t)

		p := planApp(t, c, `{"image":"r.example/web:2"}`)
		if len(p.Warnings) != 1 || !strings.Contains(p.Warnings[0].Message, "secret hub has no key registry") ||
			r.takeQueries() != "" {
			t.Errorf("default secret for any registry: got %+v, want one warning about the key and no query", p)
		}
	})
}

// TestRestoredRolloutKeepsDigests checks that restoring an earlier rollout uses its digests, even if the
// tags have moved since.
func TestRestoredRolloutKeepsDigests(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(1), "nginx:2": fakeDigest(2)})

		a := writeApp(t, c, `{"image":"nginx:1"}`)
		a.Status.Rollout = api.Rollout{
			Number:     4,
			Generation: 1,
			Images:     api.DigestsOf(a.Spec.PodTemplate, a.Effective.PodTemplate),
		}
		must(client.Of(c, api.Apps).PutStatus(t.Context(), a))(t)
		writeApp(t, c, `{"image":"nginx:2"}`)
		r.set("nginx:1", fakeDigest(9))

		restore := func(rollout int64) error {
			body := state.Marshal(client.Declared{
				Kind: "App",
				Meta: api.Meta{Name: "web", Namespace: "default"},
				Spec: json.RawMessage(`{"image":"nginx:1"}`),
			})

			return c.Call(t.Context(), http.MethodPost, "/v1/batch", nil,
				api.Batch{Writes: []api.BatchWrite{{Put: body, Rollout: rollout}}}, nil)
		}
		if err := restore(4); err != nil {
			t.Fatal(err)
		}

		a = must(client.Of(c, api.Apps).Get(t.Context(), "default", "web"))(t)
		if a.Effective.Image != "nginx:1@"+fakeDigest(1) || a.Meta.Generation != 3 {
			t.Errorf("got %s at generation %d, want the first digest at 3", a.Effective.Image, a.Meta.Generation)
		}

		if err := restore(4); err != nil {
			t.Fatal(err)
		}

		a = must(client.Of(c, api.Apps).Get(t.Context(), "default", "web"))(t)
		if a.Meta.Generation != 3 {
			t.Errorf("restoring the current rollout created generation %d, want 3", a.Meta.Generation)
		}

		wantCode(t, restore(5), api.Precondition)
	})
}

// TestRefreshImages checks that refreshing resolves all tags again. It changes nothing if the digests are
// the same, and fails if one cannot be resolved.
func TestRefreshImages(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		r := useFakeRegistry(s, map[string]string{"nginx:1": fakeDigest(1), "log:1": fakeDigest(2)})

		const spec = `{"image":"nginx:1","sidecars":{"log":{"image":"log:1"}}}`
		writeApp(t, c, spec)

		refresh := func() (*api.App, error) {
			before := must(client.Of(c, api.Apps).Get(t.Context(), "default", "web"))(t)
			d := &client.Declared{Meta: api.Meta{Namespace: "default", Name: "web"}, Spec: json.RawMessage(spec)}

			return client.Edit(c, api.Apps).RefreshImages(t.Context(), d, before.Meta.Generation)
		}
		if a := must(refresh())(t); a.Meta.Generation != 1 {
			t.Errorf("refreshing unchanged images created generation %d, want 1", a.Meta.Generation)
		}

		r.set("nginx:1", fakeDigest(9))

		a := must(refresh())(t)
		if a.Meta.Generation != 2 || a.Effective.Image != "nginx:1@"+fakeDigest(9) ||
			a.Effective.Sidecars["log"].Image != "log:1@"+fakeDigest(2) {
			t.Errorf("generation %d runs %+v, want generation 2 with a new digest of nginx",
				a.Meta.Generation, a.Effective)
		}

		r.set("log:1", "")
		_, err := refresh()
		wantError(t, err, api.Precondition, "cannot resolve the digest of image log:1: the registry has no such image")

		a = must(client.Of(c, api.Apps).Get(t.Context(), "default", "web"))(t)
		if a.Meta.Generation != 2 || a.Effective.Sidecars["log"].Image != "log:1@"+fakeDigest(2) {
			t.Errorf("generation %d runs %+v, want generation 2 unchanged", a.Meta.Generation, a.Effective)
		}

		r.set("log:1", fakeDigest(2))

		labeled := &client.Declared{Meta: a.Meta, Spec: json.RawMessage(spec)}
		labeled.Meta.Labels = map[string]string{"team": "a"}

		a = must(client.Edit(c, api.Apps).RefreshImages(t.Context(), labeled, 2))(t)
		if a.Meta.Labels["team"] != "a" || a.Meta.Generation != 2 {
			t.Errorf("a refresh without a new digest stored %+v, want team=a in generation 2", a.Meta)
		}
	})
}

// TestSilentRegistryDelaysWritesBriefly checks that writes wait at most DigestTimeout for registries, also
// in a batch with many images.
func TestSilentRegistryDelaysWritesBriefly(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		s.admission.Registry = silentRegistry{}

		var b api.Batch
		for i := range 40 {
			b.Writes = append(b.Writes, api.BatchWrite{Create: state.Marshal(client.Declared{
				Kind: "App",
				Meta: api.Meta{Name: fmt.Sprintf("web%d", i), Namespace: "default"},
				Spec: json.RawMessage(fmt.Sprintf(`{"image":"r%d.example/web:1"}`, i)),
			})})
		}

		began := time.Now()

		if err := c.Call(t.Context(), http.MethodPost, "/v1/batch", nil, b, nil); err != nil {
			t.Fatal(err)
		}

		if took := time.Since(began); took > admission.DigestTimeout+100*time.Millisecond {
			t.Errorf("the batch took %s, want at most %s", took, admission.DigestTimeout)
		}
	})
}

// silentRegistry is a Registry that never answers.
type silentRegistry struct{}

func (silentRegistry) Digest(ctx context.Context, _, _, _ string) (string, error) {
	<-ctx.Done()
	return "", ctx.Err()
}
