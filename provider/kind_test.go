package provider

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// getSchema returns the schema of a resource.
func getSchema(t *testing.T, r resource.Resource) schema.Schema {
	t.Helper()

	var resp resource.SchemaResponse
	r.Schema(t.Context(), resource.SchemaRequest{}, &resp)

	if d := resp.Schema.ValidateImplementation(t.Context()); d.HasError() {
		t.Fatalf("the schema is invalid: %v", d)
	}

	return resp.Schema
}

// TestFieldsHaveAttributes checks that the options of a resource do not replace an attribute
// for a field of its spec.
func TestFieldsHaveAttributes(t *testing.T) {
	for _, test := range []struct {
		r    resource.Resource
		spec reflect.Type
	}{
		{newApp(), reflect.TypeFor[api.AppSpec]()},
		{newService(), reflect.TypeFor[api.ServiceSpec]()},
		{newNamespace(), reflect.TypeFor[api.NamespaceSpec]()},
		{newNode(), reflect.TypeFor[api.NodeSpec]()},
	} {
		t.Run(test.spec.Name(), func(t *testing.T) {
			s := getSchema(t, test.r)
			for name, want := range hcl.BuildAttributes(test.spec) {
				if got := s.Attributes[name]; got == nil || !got.Equal(want) || got.GetMarkdownDescription() == "" {
					t.Errorf("attribute %s of %s is %#v, want %#v with a description", name, test.spec, got, want)
				}
			}
		})
	}
}

// TestEveryKindHasAResource checks that every kind that users declare has a resource.
func TestEveryKindHasAResource(t *testing.T) {
	have := map[string]bool{}
	for _, newResource := range (&clusterdProvider{}).Resources(t.Context()) {
		var resp resource.MetadataResponse
		newResource().Metadata(context.Background(), resource.MetadataRequest{ProviderTypeName: "clusterd"}, &resp)
		have[resp.TypeName] = true
	}

	for _, k := range api.Kinds {
		if i := k.Info(); !i.Derived && !have[api.ResourceType(i.Name)] {
			t.Errorf("kind %s has no resource", i.Name)
		}
	}
}

// apps generates apps with random fields.
var apps = rapid.Custom(func(t *rapid.T) *api.App {
	maybe := func(name string) bool { return rapid.Bool().Draw(t, name) }
	pick := func(name string, from ...string) string { return rapid.SampledFrom(from).Draw(t, name) }
	number := func(name string) *int {
		if !maybe("no " + name) {
			return nil
		}

		n := rapid.IntRange(1, 5).Draw(t, name)

		return &n
	}

	words := rapid.SliceOfN(rapid.SampledFrom([]string{"a", "b c", ""}), 0, 3)
	env := rapid.MapOfN(rapid.SampledFrom([]string{"A", "B", "C"}), rapid.String(), 0, 3)
	container := func() api.Container {
		return api.Container{
			Image:  pick("image", "nginx", "nginx:1.27"),
			CPU:    api.CPU(pick("cpu", "", "100m", "0.5")),
			Memory: api.Memory(pick("memory", "", "64Mi")),
			Program: api.Program{
				Command: words.Draw(t, "command"),
				Args:    words.Draw(t, "args"),
				Env:     env.Draw(t, "env"),
			},
		}
	}

	a := &api.App{
		Kind: "App",
		Meta: api.Meta{Namespace: "shop", Name: "web"},
		Spec: api.AppSpec{PodTemplate: api.PodTemplate{Container: container()}, Replicas: number("replicas")},
	}
	if maybe("labels") {
		a.Meta.Labels = map[string]string{"team": "shop"}
	}

	a.Spec.Ports = map[string]api.Port{"http": "80"}
	if maybe("health") {
		a.Spec.Health = &api.Health{
			HTTP:      "/",
			Port:      pick("port", "", "http", "80"),
			Interval:  api.Duration(pick("interval", "", "5s")),
			Threshold: number("threshold"),
		}
	}

	if maybe("sidecars") {
		a.Spec.Sidecars = map[string]api.Container{"log": container()}
	}

	if maybe("init") {
		c := container()
		a.Spec.Init = []api.Init{
			{
				Name:   "first",
				Image:  pick("first", "", "setup"),
				CPU:    c.CPU,
				Memory: c.Memory,
				Program: api.Program{
					Command: c.Command,
					Args:    c.Args,
					Env:     c.Env,
				},
			},
		}
	}

	if maybe("placement") {
		a.Spec.Placement = &api.Placement{Spread: pick("spread", "", "zone"), Require: map[string]string{"disk": "ssd"}}
	}

	if maybe("update") {
		a.Spec.Update = &api.Update{
			MaxParallel: api.Count(pick("max_parallel", "", "1", "3", "25%")),
			Surge:       api.Count(pick("surge", "", "0", "2", "100%")),
			OnFailure:   pick("on_failure", "", "pause"),
		}
	}

	if maybe("stop") {
		a.Spec.Stop = &api.Stop{Signal: pick("signal", "", "SIGQUIT")}
	}

	return a
})

func newAppResource() *appResource { return newApp().(*appResource) }

// newNullAttributes returns all attributes of a resource as null.
func newNullAttributes(t tftypes.Type) hcl.Attributes {
	v := hcl.Attributes{}
	for name, at := range t.(tftypes.Object).AttributeTypes {
		v[name] = tftypes.NewValue(at, nil)
	}

	return v
}

// TestStateRoundTrip checks that storing an app in the state and reading it back does not
// change it, and that a refresh keeps the state. Otherwise every plan would show a change.
func TestStateRoundTrip(t *testing.T) {
	r := newAppResource()
	typ := getSchema(t, newApp()).Type().TerraformType(t.Context())
	rapid.Check(t, func(t *rapid.T) {
		a := apps.Draw(t, "app")
		state := r.buildState(a, newNullAttributes(typ), typ)

		decoded, dec := r.readObject(hcl.GetAttributes(state))
		if len(dec.Errors)+len(dec.Unknown) > 0 {
			t.Fatalf("the state cannot be decoded: %+v", dec)
		}

		want, _ := json.Marshal(a)
		if got, _ := json.Marshal(decoded); string(got) != string(want) {
			t.Fatalf("the decoded app differs:\ngot  %s\nwant %s", got, want)
		}

		if refreshed := r.buildState(a, hcl.GetAttributes(state), typ); !refreshed.Equal(state) {
			t.Fatalf("the refresh changed the state:\ngot  %s\nwant %s", refreshed, state)
		}

		if errs := r.validate(hcl.GetAttributes(state)); len(errs) > 0 && a.Spec.Validate() == nil {
			t.Fatalf("a valid app has errors: %v", errs)
		}
	})
}

// TestUnknownValuesAreValid checks that a valid app has no errors while some of its values are
// unknown.
func TestUnknownValuesAreValid(t *testing.T) {
	r := newAppResource()
	typ := getSchema(t, newApp()).Type().TerraformType(t.Context())
	rapid.Check(t, func(t *rapid.T) {
		a := apps.Filter(func(a *api.App) bool { return a.Spec.Validate() == nil }).Draw(t, "app")
		config := hcl.GetAttributes(r.buildState(a, newNullAttributes(typ), typ))
		config["id"] = tftypes.NewValue(tftypes.String, nil)
		seed := rapid.String().Draw(t, "seed")

		makeSomeUnknown := func(at *tftypes.AttributePath, v tftypes.Value) (tftypes.Value, error) {
			if hash := sha256.Sum256([]byte(at.String() + seed)); v.IsNull() || len(at.Steps()) == 0 || hash[0]%5 > 0 {
				return v, nil
			}

			return tftypes.NewValue(v.Type(), tftypes.UnknownValue), nil
		}

		partial, err := tftypes.Transform(tftypes.NewValue(typ, map[string]tftypes.Value(config)), makeSomeUnknown)
		if err != nil {
			t.Skip(err) // the type does not allow an unknown value there
		}

		if errs := r.validate(hcl.GetAttributes(partial)); len(errs) > 0 {
			t.Fatalf("a valid app has errors: %v\n%s", errs, partial)
		}
	})
}

// TestErrorsHaveAttributes checks that each validation error of the API has the path of an
// existing attribute.
func TestErrorsHaveAttributes(t *testing.T) {
	n := -1
	five := 5
	a := &api.App{
		Meta: api.Meta{Name: "X", Namespace: "Y", Labels: map[string]string{"b ad": "?"}},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: api.Container{
					Image:  "Not An Image",
					CPU:    "abc",
					Memory: "64Q",
					Ports:  map[string]api.Port{"http": "70000", "Bad": "80"},
					Health: &api.Health{
						HTTP:        "healthz",
						Port:        "nope",
						Interval:    "often",
						Timeout:     "x",
						GracePeriod: "x",
						Threshold:   &n,
					},
					Program: api.Program{
						Env:     map[string]string{"1X": ""},
						Command: []string{""},
					},
				},
				Sidecars: map[string]api.Container{
					"main": {Image: "x"},
					"log":  {CPU: "1x", Ports: map[string]api.Port{"a": "x"}},
				},
				Placement: &api.Placement{Require: map[string]string{"?": "?"}, Spread: "?"},
				Stop:      &api.Stop{Signal: "TERM", GracePeriod: "x"},
			},
			Replicas: &n,
			Update: &api.Update{
				MaxParallel:  "-1",
				Surge:        "-1",
				MinAvailable: &five,
				HealthyFor:   "x",
				Deadline:     "-1s",
				OnFailure:    "shrug",
			},
		},
	}

	s := getSchema(t, newApp())
	found, _ := errors.AsType[api.Errors](api.Apps.Check(a))
	dotted := strings.NewReplacer("[", ".[", "..[", ".[") // a.["b c"] instead of a["b c"]
	for _, f := range found {
		at := hcl.ToAttributePath(f.Path, reflect.TypeFor[api.AppSpec]())
		if !strings.HasSuffix(dotted.Replace("."+f.Path), dotted.Replace("."+formatPath(at))) {
			t.Errorf("the error at %s has the attribute %s", f.Path, at)
		}

		top, _ := at.Steps()[0].(path.PathStepAttributeName)
		if s.Attributes[string(top)] == nil {
			t.Errorf("the attribute %s of the error at %s does not exist", at, f.Path)
		}
	}

	if len(found) < 25 {
		t.Errorf("found only %d errors, want at least 25: %v", len(found), found)
	}
}
