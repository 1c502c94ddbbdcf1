package hcl

import (
	"encoding/json"
	"maps"
	"reflect"
	"testing"

	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-go/tftypes"
	"pgregory.net/rapid"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// newObject returns an object with the given attributes.
func newObject(a Attributes) tftypes.Value {
	types := map[string]tftypes.Type{}
	for name, v := range a {
		types[name] = v.Type()
	}

	return tftypes.NewValue(tftypes.Object{AttributeTypes: types}, map[string]tftypes.Value(a))
}

// TestRoundTrip checks that encoding and decoding a random spec of any kind does not change
// it, and that encoding it again keeps the attributes. Otherwise every plan would show a
// change.
func TestRoundTrip(t *testing.T) {
	t.Run("App", testRoundTrip[api.AppSpec])
	t.Run("Job", testRoundTrip[api.JobSpec])
	t.Run("Service", testRoundTrip[api.ServiceSpec])
	t.Run("Namespace", testRoundTrip[api.NamespaceSpec])
	t.Run("Node", testRoundTrip[api.NodeSpec])
	t.Run("Volume", testRoundTrip[api.VolumeSpec])
	t.Run("Role", testRoundTrip[api.RoleSpec])
}

func testRoundTrip[S any](t *testing.T) {
	attrs := schema.Schema{Attributes: BuildAttributes(reflect.TypeFor[S]())}
	types := attrs.Type().TerraformType(t.Context()).(tftypes.Object).AttributeTypes
	specs := rapid.Make[S]()
	rapid.Check(t, func(t *rapid.T) {
		spec := specs.Draw(t, "spec")
		encoded := EncodeFields(&spec, types, nil)
		var (
			d       Decoder
			decoded S
		)
		d.DecodeFields(encoded, &decoded, nil)

		if len(d.Errors)+len(d.Unknown) > 0 {
			t.Fatalf("the attributes cannot be decoded: %+v", d)
		}

		want, _ := json.Marshal(spec)
		if got, _ := json.Marshal(decoded); string(got) != string(want) {
			t.Fatalf("the decoded spec differs:\ngot  %s\nwant %s", got, want)
		}

		for name, v := range EncodeFields(&spec, types, encoded) {
			if !v.Equal(encoded[name]) {
				t.Errorf("%s is %s after the second encoding, want %s", name, v, encoded[name])
			}
		}
	})
}

// TestToAttributePath checks the attributes to which errors of the API belong.
func TestToAttributePath(t *testing.T) {
	spec := reflect.TypeFor[api.AppSpec]()
	for at, want := range map[string]path.Path{
		"spec.cpu":                    path.Root("cpu"),
		"spec.health.port":            path.Root("health").AtName("port"),
		"spec.ports.http":             path.Root("ports").AtMapKey("http"),
		"spec.sidecars.log.cpu":       path.Root("sidecars").AtMapKey("log").AtName("cpu"),
		`spec.sidecars["a b"].image`:  path.Root("sidecars").AtMapKey("a b").AtName("image"),
		`spec.env["1X"]`:              path.Root("env").AtMapKey("1X"),
		"spec.command[0]":             path.Root("command").AtListIndex(0),
		"spec.placement.require.zone": path.Root("placement").AtName("require").AtMapKey("zone"),
		"meta.name":                   path.Root("name"),
		"meta.namespace":              path.Root("namespace"),
		`meta.labels["a b"]`:          path.Root("labels").AtMapKey("a b"),
		"spec.health.new_field":       path.Root("health"),
		"status":                      path.Empty(),
	} {
		t.Run(at, func(t *testing.T) {
			if got := ToAttributePath(at, spec); !got.Equal(want) {
				t.Errorf("ToAttributePath(%q) = %s, want %s", at, got, want)
			}
		})
	}
}

// TestDecodeNestedObjects checks the errors of dynamic attributes, which Terraform does not
// check against a schema.
func TestDecodeNestedObjects(t *testing.T) {
	o := newObject
	str := NewString
	num := func(n int) tftypes.Value { return tftypes.NewValue(tftypes.Number, n) }
	for name, test := range map[string]struct {
		attribute string
		value     tftypes.Value
		want      string
	}{
		"number for a string": {"health", o(Attributes{"http": str("/"), "port": num(80)}), ""},
		"unsupported key": {
			"health",
			o(Attributes{"htpp": str("/")}),
			"health.htpp: unsupported attribute; supported are http, https, headers, tcp, exec, grpc, grpc_service, " +
				"from_image, port, interval, timeout, grace_period, threshold, start, ready, live, primary",
		},
		"unsupported null key": {
			"stop",
			o(Attributes{"sig": tftypes.NewValue(tftypes.String, nil)}),
			"stop.sig: unsupported attribute; supported are signal, pre_stop, grace_period",
		},
		"fraction for an int": {
			"health",
			o(Attributes{"threshold": tftypes.NewValue(tftypes.Number, 1.5)}),
			"health.threshold: must be a whole number, got \"1.5\"",
		},
		"string for a map": {"sidecars", str("x"), "sidecars: must be a map: { key = value }"},
		"list for an object": {
			"update",
			tftypes.NewValue(tftypes.Tuple{}, []tftypes.Value{}),
			"update: must be an object, such as { strategy = … }",
		},
		"error in a sidecar": {
			"sidecars",
			o(Attributes{"log": o(Attributes{"env": str("x")})}),
			"sidecars[\"log\"].env: must be a map: { key = value }",
		},
		"bool for a name": {
			"health",
			o(Attributes{"grpc_service": tftypes.NewValue(tftypes.Bool, false)}),
			"health.grpc_service: must be a string, got a bool",
		},
		"bool for free text": {
			"sidecars",
			o(Attributes{"log": o(Attributes{"env": o(Attributes{"DEBUG": tftypes.NewValue(tftypes.Bool, true)})})}),
			"",
		},
		"bool for grpc": {"health", o(Attributes{"grpc": tftypes.NewValue(tftypes.Bool, true)}), ""},
		"string for a bool": {
			"health",
			o(Attributes{"tcp": str("perhaps")}),
			"health.tcp: must be true or false",
		},
	} {
		t.Run(name, func(t *testing.T) {
			var d Decoder
			d.DecodeFields(Attributes{test.attribute: test.value}, &api.AppSpec{}, nil)

			got := ""
			for _, e := range d.Errors {
				got += e.Path.String() + ": " + e.Message
			}

			if got != test.want {
				t.Errorf("the error is %q, want %q", got, test.want)
			}
		})
	}
}

// TestKeepEquivalentQuantities checks that writing the same quantity in another way is not
// planned as a change.
func TestKeepEquivalentQuantities(t *testing.T) {
	sidecar := func(memory string) tftypes.Value {
		return newObject(Attributes{"log": newObject(Attributes{"image": NewString("x"), "memory": NewString(memory)})})
	}
	prior := Attributes{
		"cpu":      NewString("500m"),
		"memory":   NewString("1Gi"),
		"sidecars": sidecar("1Gi"),
		"stop":     newObject(Attributes{"grace_period": NewString("60s")}),
	}
	plan := Attributes{
		"cpu":      NewString("0.5"),
		"memory":   NewString("2Gi"),
		"sidecars": sidecar("1024Mi"),
		"stop":     newObject(Attributes{"grace_period": NewString("1m")}),
	}
	want := maps.Clone(prior)
	want["memory"] = NewString("2Gi")
	KeepEquivalentQuantities(reflect.TypeFor[api.AppSpec](), plan, prior)

	for name := range want {
		if !plan[name].Equal(want[name]) {
			t.Errorf("%s is planned as %s, want %s", name, plan[name], want[name])
		}
	}
}
