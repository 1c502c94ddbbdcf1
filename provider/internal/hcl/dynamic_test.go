package hcl

import (
	"encoding/json"
	"reflect"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// drawType returns a random type. Its objects have attributes of a container.
func drawType(t *rapid.T, depth int) tftypes.Type {
	scalars := []tftypes.Type{tftypes.String, tftypes.Number, tftypes.Bool}
	if depth == 0 {
		return rapid.SampledFrom(scalars).Draw(t, "scalar")
	}

	a := drawType(t, rapid.IntRange(0, depth-1).Draw(t, "depth"))
	b := drawType(t, depth-1)

	return rapid.SampledFrom([]tftypes.Type{
		tftypes.Map{ElementType: a},
		tftypes.List{ElementType: a},
		tftypes.Set{ElementType: a},
		tftypes.Tuple{ElementTypes: []tftypes.Type{a, b}},
		tftypes.Object{AttributeTypes: map[string]tftypes.Type{"env": a, "args": b, "cpu": tftypes.DynamicPseudoType}},
	}).Draw(t, "type")
}

// TestAnyValueFitsAnyPriorType checks that the state has exactly what the cluster has, also if the prior type
// is far from it, and that a map stays a map.
func TestAnyValueFitsAnyPriorType(t *testing.T) {
	containers := rapid.Make[api.Container]()

	rapid.Check(t, func(t *rapid.T) {
		want := containers.Draw(t, "container")
		prior := tftypes.NewValue(tftypes.Map{ElementType: drawType(t, rapid.IntRange(0, 3).Draw(t, "depth"))}, nil)

		sent, err := tfprotov6.NewDynamicValue(tftypes.DynamicPseudoType, encodeDynamic(reflect.ValueOf(want), prior))
		if err != nil {
			t.Fatal(err)
		}

		state, err := sent.Unmarshal(tftypes.DynamicPseudoType)
		if err != nil || !state.Type().Is(tftypes.Map{}) {
			t.Fatalf("got %s (%v), want a map", state, err)
		}

		if !isEquivalent(state, reflect.ValueOf(want)) {
			t.Fatalf("got %s, want %s", state, mustMarshal(want))
		}
	})
}

// TestDriftWidensTypesOnlyIfNecessary checks the types that ignore_changes needs: Terraform puts values of the
// state into the maps of the configuration.
func TestDriftWidensTypesOnlyIfNecessary(t *testing.T) {
	for name, test := range map[string]struct{ prior, value, want string }{
		"number that fits":    {`["map","number"]`, `{"a":"81","b":"0.5"}`, `["map","number"]`},
		"text for a number":   {`["map","number"]`, `{"a":"81","b":"53/udp"}`, `["map","string"]`},
		"leading zero":        {`["map","number"]`, `{"mode":"0400"}`, `["map","string"]`},
		"bool in strings":     {`["map","string"]`, `{"a":true,"b":["x"]}`, `["map","string"]`},
		"removed attribute":   {`["object",{"a":"bool"}]`, `{}`, `["object",{"a":"bool"}]`},
		"longer tuple":        {`["tuple",["string"]]`, `["a","b"]`, `["list","string"]`},
		"sorted set":          {`["set","string"]`, `["a","b"]`, `["set","string"]`},
		"set in other order":  {`["set","string"]`, `["b","a"]`, `["list","string"]`},
		"import as a literal": {`"dynamic"`, `{"a":{"b":[1]}}`, `["object",{"a":["object",{"b":["tuple",["number"]]}]}]`},
		"object added to a tuple": {
			`["tuple",[["object",{"a":["map","string"]}]]]`,
			`[{"a":{"b":"1"}},{"c":true}]`,
			`["tuple",[["object",{"a":["map","string"]}],["object",{"c":"bool"}]]]`,
		},
		"attribute added to one element": {
			`["map",["object",{"a":"string"}]]`,
			`{"x":{"a":"1"},"y":{"b":true}}`,
			`["map",["object",{"a":"string","b":"bool"}]]`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			null, err := tftypes.ValueFromJSON( //nolint:staticcheck // no other function parses a type
				[]byte(`{"type":`+test.prior+`,"value":null}`), tftypes.DynamicPseudoType)
			if err != nil {
				t.Fatal(err)
			}

			got := encodeDynamic(reflect.ValueOf(json.RawMessage(test.value)), null).Type()
			if text := string(mustMarshal(got)); text != test.want {
				t.Errorf("got %s, want %s", text, test.want)
			}
		})
	}
}

// TestPlanTakesThePathsOfTheConfiguration checks an import into a configuration with a typed variable.
func TestPlanTakesThePathsOfTheConfiguration(t *testing.T) {
	env := map[string]tftypes.Value{"PASSWORD": NewString("x")}
	newInit := func(env tftypes.Value) tftypes.Value {
		container := newObject(Attributes{"name": NewString("migrate"), "env": env})
		return tftypes.NewValue(tftypes.List{ElementType: container.Type()}, []tftypes.Value{container})
	}

	want := newInit(tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, env))
	plan := Attributes{"init": want}
	KeepEquivalentQuantities(reflect.TypeFor[api.AppSpec](), plan, Attributes{"init": newInit(newObject(env))})

	if !plan["init"].Equal(want) {
		t.Errorf("got %s, want %s", plan["init"], want)
	}
}

// TestConfigurationHasTheStoredTypes checks values that a policy would read differently than the cluster.
func TestConfigurationHasTheStoredTypes(t *testing.T) {
	one := tftypes.NewValue(tftypes.Number, 1)
	withNull := tftypes.NewValue(tftypes.List{ElementType: tftypes.String}, []tftypes.Value{NullString()})

	for name, test := range map[string]struct {
		attribute, key string
		value          tftypes.Value
		want           string
	}{
		"quoted bool":      {"security", "privileged", NewString("true"), "remove the quotes"},
		"upper case":       {"security", "read_only_root", NewString("FALSE"), "must be true or false"},
		"number for bool":  {"security", "privileged", one, "must be true or false"},
		"null in a list":   {"stop", "pre_stop", withNull, "must not be null"},
		"leading zero":     {"placement", "priority", NewString("090"), "must be a whole number"},
		"number with sign": {"placement", "priority", NewString("+90"), "must be a whole number"},
		"JSON for a list":  {"security", "add", NewString(`["SYS_ADMIN"]`), "must be a list"},
	} {
		t.Run(name, func(t *testing.T) {
			var d Decoder
			d.DecodeFields(Attributes{test.attribute: newObject(Attributes{test.key: test.value})}, &api.AppSpec{}, nil)

			at := path.Root(test.attribute).AtName(test.key)
			if len(d.Errors) != 1 || !Overlaps(d.Errors[0].Path, at) ||
				!strings.Contains(d.Errors[0].Message, test.want) {
				t.Errorf("got %v, want one error at %s with %q", d.Errors, at, test.want)
			}
		})
	}
}

// TestNumbersAndStringsConvert checks values that Terraform converts for other attributes. A variable without
// a type is a string if its value is from the command line or the environment.
func TestNumbersAndStringsConvert(t *testing.T) {
	var (
		d    Decoder
		spec api.AppSpec
	)

	d.DecodeFields(Attributes{
		"update":   newObject(Attributes{"surge": NewString("2")}),
		"security": newObject(Attributes{"user": tftypes.NewValue(tftypes.Number, 1000)}),
	}, &spec, nil)

	if len(d.Errors) > 0 || spec.Update.Surge != "2" || spec.Security.User != "1000" {
		t.Errorf("got %+v, %+v and the errors %v, want surge 2 and user 1000", spec.Update, spec.Security, d.Errors)
	}
}
