package provider

import (
	"maps"
	"reflect"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// upgradeResource returns the state that the provider makes of the JSON of a resource.
func upgradeResource(t *testing.T, s *Server, resourceType, attributes string) tftypes.Value {
	t.Helper()

	resp, err := s.UpgradeResourceState(t.Context(), &tfprotov6.UpgradeResourceStateRequest{
		TypeName: resourceType,
		RawState: &tfprotov6.RawState{JSON: []byte(attributes)},
	})
	if err != nil || len(resp.Diagnostics) > 0 {
		t.Fatalf("upgrade %s: got %v, %v, want no error and no diagnostics", attributes, err, resp)
	}

	state, ok := s.direct[resourceType]().decode(resp.UpgradedState)
	if !ok {
		t.Fatalf("upgrade %s: got no valid state", attributes)
	}

	return state
}

// TestUpgradedStateFitsRenamedConfiguration has the types that the variables of modules give to values. The frozen
// states have only literals.
func TestUpgradedStateFitsRenamedConfiguration(t *testing.T) {
	s := NewServer("test")

	for name, test := range map[string]struct{ state, config string }{
		"a map of init containers becomes a list, and their maps stay maps": {
			`{"init": {"value": {"b": {"env": {"A": "1"}}, "a": {"env": null}},
				"type": ["map", ["object", {"env": ["map", "string"]}]]}}`,
			`{"init": {"value": [{"name": "a", "env": null}, {"name": "b", "env": {"A": "1"}}],
				"type": ["list", ["object", {"name": "string", "env": ["map", "string"]}]]}}`,
		},
		"no init containers": {
			`{"init": {"value": {}, "type": ["map", ["object", {"image": "string"}]]}}`,
			`{"init": {"value": [], "type": ["list", ["object", {"name": "string", "image": "string"}]]}}`,
		},
		"an attribute is renamed in one element of a map": {
			`{"mounts": {"value": {"/a": {"memory": true}, "/b": {"memory": null}},
				"type": ["map", ["object", {"memory": "bool"}]]}}`,
			`{"mounts": {"value": {"/a": {"in_memory": true}, "/b": {"in_memory": null}},
				"type": ["map", ["object", {"in_memory": "bool"}]]}}`,
		},
		"an attribute changes its type in one element of a map": {
			`{"sidecars": {"value": {"a": {"health": null}, "b": {"health": {"grpc": ""}}},
				"type": ["map", ["object", {"health": ["object", {"grpc": "string"}]}]]}}`,
			`{"sidecars": {"value": {"a": {"health": null}, "b": {"health": {"grpc": true}}},
				"type": ["map", ["object", {"health": ["object", {"grpc": "bool"}]}]]}}`,
		},
		"the keys of users stay": {
			`{"mounts": {"value": {"memory": {"memory": true}}, "type": ["map", ["map", "bool"]]}}`,
			`{"mounts": {"value": {"memory": {"in_memory": true}}, "type": ["map", ["map", "bool"]]}}`,
		},
	} {
		state := hcl.GetAttributes(upgradeResource(t, s, "clusterd_app", test.state))

		config, err := tfprotov6.RawState{JSON: []byte(test.config)}.Unmarshal(s.direct["clusterd_app"]().valueType)
		if err != nil {
			t.Fatal(err)
		}

		plan := maps.Clone(hcl.GetAttributes(config))
		hcl.KeepEquivalentQuantities(reflect.TypeFor[api.AppSpec](), plan, state)

		for attribute, want := range plan {
			if got := state[attribute]; !got.Equal(want) {
				t.Errorf("%s: the plan changes %s:\ngot  %s\nwant %s", name, attribute, got, want)
			}
		}

		if again := upgradeResource(t, s, "clusterd_app", test.config); !again.Equal(config) {
			t.Errorf("%s: the upgrade changes a state of today:\ngot  %s\nwant %s", name, again, config)
		}
	}
}

func TestOnlyTheRenamedResourceTypeMoves(t *testing.T) {
	s := NewServer("test")

	for source, wantsMove := range map[string]bool{"clusterd_nodepool": true, "clusterd_node": false} {
		resp, err := s.MoveResourceState(t.Context(), &tfprotov6.MoveResourceStateRequest{
			SourceTypeName: source,
			SourceState:    &tfprotov6.RawState{JSON: []byte(`{"name": "batch"}`)},
			TargetTypeName: "clusterd_node_pool",
		})
		if err != nil {
			t.Fatal(err)
		}

		state, _ := s.direct["clusterd_node_pool"]().decode(resp.TargetState)
		name, _ := hcl.GetAttributes(state).GetString("name")

		if hasMoved := name == "batch" && len(resp.Diagnostics) == 0; hasMoved != wantsMove {
			t.Errorf("from %s: got a move: %v, want %v", source, hasMoved, wantsMove)
		}
	}
}

func TestRefsOfWholeVersionStayUntilValuesChange(t *testing.T) {
	config := &api.Config{
		Meta: api.Meta{Name: "web"},
		Spec: api.ConfigSpec{Data: map[string]string{"a": "1", "b": "2"}},
	}
	refs := newConfigRefs()

	prior := newStringMap(hcl.Attributes{
		"a": hcl.NewString("web/a@" + api.VersionOf(config)),
		"b": hcl.NewString("web/b@" + api.VersionOf(config)),
	})
	if got := refs.value(config, prior); !got.Equal(prior) {
		t.Errorf("with the same values: got %s, want %s", got, prior)
	}

	config.Spec.Data["a"] = "3"

	if got, want := refs.value(config, prior), refs.value(config, tftypes.Value{}); !got.Equal(want) {
		t.Errorf("with a new value: got %s, want %s", got, want)
	}
}

func TestRevisionOfStateStaysUntilTemplateChanges(t *testing.T) {
	const state = `{"name": "web", "image": "web:1", "image_digests": {"main": "sha256:1"}, "revision": "earlier"}`

	prior := upgradeResource(t, NewServer("test"), "clusterd_app", state)

	for name, test := range map[string]struct {
		change func(*api.AppSpec)
		digest string
		stays  bool
	}{
		"replicas": {func(s *api.AppSpec) { s.Replicas = new(3) }, "sha256:1", true},
		"command":  {func(s *api.AppSpec) { s.Command = []string{"serve"} }, "sha256:1", false},
		"digest":   {func(*api.AppSpec) {}, "sha256:2", false},
	} {
		app := &api.App{Meta: api.Meta{Name: "web"}}
		app.Spec.Image = "web:1"
		test.change(&app.Spec)
		app.Effective = app.Spec.Resolve(nil, map[string]string{"web:1": test.digest})

		want := app.Effective.TemplateRevision()
		if test.stays {
			want = "earlier"
		}

		refreshed := newAppResource().buildState(app, hcl.GetAttributes(prior), prior.Type())
		if got, _ := hcl.GetAttributes(refreshed).GetString(revisionAttribute); got != want {
			t.Errorf("after a change of %s: got the revision %s, want %s", name, got, want)
		}
	}
}
