//go:build !race

package provider_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/zclconf/go-cty/cty"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/provider"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// TestEachValueOfEachExample makes each value of each example unknown in turn, and then sensitive.
func TestEachValueOfEachExample(t *testing.T) {
	testkit.SkipIfShort(t, "it computes a plan for each value")
	t.Parallel()

	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{})}
	first, _ := newPlugin(t, c.buildSettings())

	for _, d := range listDeclarations(t) {
		p := first.startNext(c.buildSettings())
		e := exampleTest{plugin: p, declaration: d, wire: p.getWireFormat(d)}

		e.checkUnknown()

		if d.mode == "resource" {
			e.checkTextIsNotQuoted()
		}

		if d.mode == "resource" && d.kind != "clusterd_join" { // its refresh reads nothing
			e.checkDrift()
		}
	}
}

// exampleTest sends variants of a declaration to the provider.
type exampleTest struct {
	*plugin
	declaration

	wire wireFormat
}

// validate returns the diagnostics of terraform validate.
func (e exampleTest) validate(arguments cty.Value) []*tfprotov6.Diagnostic {
	ctx := e.t.Context()
	config := e.wire.encode(arguments)

	switch e.mode {
	case "data":
		request := &tfprotov6.ValidateDataResourceConfigRequest{TypeName: e.kind, Config: config}
		return mustRespond(e.server.ValidateDataResourceConfig(ctx, request)).Diagnostics
	case "ephemeral":
		request := &tfprotov6.ValidateEphemeralResourceConfigRequest{TypeName: e.kind, Config: config}
		return mustRespond(e.server.ValidateEphemeralResourceConfig(ctx, request)).Diagnostics
	}

	return mustRespond(e.server.ValidateResourceConfig(ctx, &tfprotov6.ValidateResourceConfigRequest{
		TypeName:           e.kind,
		Config:             config,
		ClientCapabilities: &tfprotov6.ValidateResourceConfigClientCapabilities{WriteOnlyAttributesAllowed: true},
	})).Diagnostics
}

func mustRespond[R any](response *R, err error) *R {
	if err != nil {
		panic(err)
	}

	return response
}

// planCreation returns the diagnostics of terraform plan.
func (e exampleTest) planCreation(arguments cty.Value) []*tfprotov6.Diagnostic {
	if e.mode != "resource" { // Terraform reads the others when all values are known
		return nil
	}

	return e.plan(e.kind, getAttributes(e.wire.send(arguments))).Diagnostics
}

func isError(d *tfprotov6.Diagnostic) bool { return d.Severity == tfprotov6.DiagnosticSeverityError }

// checkUnknown checks that the declaration is accepted with each value unknown, and with all scalars unknown.
func (e exampleTest) checkUnknown() {
	variants := map[string]cty.Value{}

	paths, values := listValues(e.arguments)
	for i, at := range paths {
		variants[formatValuePath(at)] = replaceAt(e.arguments, at, cty.UnknownVal(values[i].Type()))
	}

	variants["each scalar"] = transform(e.arguments, func(_ cty.Path, v cty.Value) cty.Value {
		if v.Type().IsPrimitiveType() {
			return cty.UnknownVal(v.Type())
		}

		return v
	})

	for name, arguments := range variants {
		if diags := e.validate(arguments); len(diags) > 0 {
			e.t.Errorf("%s: validate with %s unknown: got %s, want nothing", e.source, name, formatDiagnostics(diags))
		}

		// The cluster may refuse the example itself, which then needs other objects or privileges.
		diags := e.planCreation(arguments)
		if slices.ContainsFunc(diags, isError) && !slices.ContainsFunc(e.planCreation(e.arguments), isError) {
			e.t.Errorf("%s: plan with %s unknown: got %s, want no error", e.source, name, formatDiagnostics(diags))
		}
	}
}

// checkTextIsNotQuoted puts a password into each string. Terraform does not tell the provider which values are
// sensitive. So no diagnostic may quote a write-only value, or one that can be any text, even if it is invalid.
func (e exampleTest) checkTextIsNotQuoted() {
	const password = "Hunter2 pa$$word!"

	paths, values := listValues(e.arguments)
	for i, at := range paths {
		if values[i].Type() != cty.String {
			continue
		}

		arguments := replaceAt(e.arguments, at, cty.StringVal(password))
		diags := e.validate(arguments)

		isWriteOnly := strings.HasSuffix(formatValuePath(at[:1]), "_wo")
		if len(diags) > 0 && !isWriteOnly {
			continue
		}

		invalid := replaceAt(e.arguments, at, cty.StringVal(password+"\n\x00"))

		text := formatDiagnostics(slices.Concat(diags, e.planCreation(arguments), e.validate(invalid)))
		if strings.Contains(text, "Hunter2") {
			e.t.Errorf("%s: got %s, want no quote of %s", e.source, text, formatValuePath(at))
		}
	}
}

// checkDrift removes, changes and extends each value in the cluster. Terraform finds sensitive values and
// ignore_changes by their paths, so the refreshed state must keep all of them.
func (e exampleTest) checkDrift() {
	literal := cty.UnknownAsNull(e.arguments)
	paths, values := listValues(literal)

	for _, state := range []cty.Value{e.wire.complete(literal), e.wire.complete(toCollections(literal))} {
		prior := e.wire.send(state)
		sensitive, _ := listValues(state)

		for i, at := range paths {
			for _, drift := range listDrifts(values[i]) {
				drifted := e.wire.send(replaceAt(literal, at, drift))
				refreshed := e.wire.receive(provider.Refresh(e.kind, prior, hcl.GetAttributes(drifted)))

				for _, path := range sensitive {
					if !keepsPath(refreshed, path) {
						e.t.Fatalf("%s: after %s became %#v, the state lacks the path %#v: %#v",
							e.source, formatValuePath(at), drift, path, refreshed)
					}
				}
			}
		}
	}
}

// listDrifts returns what v can become. An unknown value stands for another one, or an object with all attributes.
func listDrifts(v cty.Value) []cty.Value {
	drifts := []cty.Value{cty.NullVal(v.Type()), cty.UnknownVal(v.Type())}

	switch {
	case v.Type().IsPrimitiveType() || v.LengthInt() == 0:
	case v.Type().IsTupleType():
		elems := v.AsValueSlice()
		drifts = append(drifts, cty.TupleVal(elems[1:]), cty.TupleVal(append(elems, elems[0])))
	case v.Type().IsObjectType():
		elems := v.AsValueMap()
		elems["added"] = cty.DynamicVal
		drifts = append(drifts, cty.ObjectVal(elems))
	}

	return drifts
}

// keepsPath reports whether Terraform finds the value at a path, unless that value no longer exists.
func keepsPath(v cty.Value, at cty.Path) bool {
	for _, step := range at {
		if v.IsNull() {
			return true
		}

		if _, isAttribute := step.(cty.GetAttrStep); isAttribute != v.Type().IsObjectType() {
			return false
		}

		next, err := step.Apply(v)
		if err != nil {
			return v.Type().IsCollectionType() // it lacks the element
		}

		v = next
	}

	return true
}

func formatValuePath(at cty.Path) string {
	var text strings.Builder

	for _, step := range at {
		switch step := step.(type) {
		case cty.GetAttrStep:
			text.WriteString("." + step.Name)
		case cty.IndexStep:
			fmt.Fprintf(&text, "[%#v]", step.Key)
		}
	}

	return strings.TrimPrefix(text.String(), ".")
}

// TestMistakesBesideUnknownValues checks the errors that no unknown value can resolve.
func TestMistakesBesideUnknownValues(t *testing.T) {
	p, _ := newPlugin(t, attrs{"address": newString("https://127.0.0.1:1"), "token": newString("t")})

	for arguments, want := range map[string]string{
		`cpu = "abc"`: "Invalid cpu",
		`health = { http = unknown, interval = "soon" }`:           "Invalid health.interval",
		`health = { htpp = unknown }`:                              "Invalid health.htpp",
		`sidecars = { s = { env = unknown } }`:                     "Missing sidecars.s.image",
		`env = { A = unknown, "1B" = "b" }`:                        `Invalid env["1B"]`,
		`security = { user = unknown, privileged = "true" }`:       "Invalid security.privileged",
		`update = { surge = unknown, auto_promote = "1m" }`:        "Invalid update.auto_promote",
		`timeouts = { create = unknown, delete = 600 }`:            "Invalid timeouts.delete",
		`mounts = { "/a" = unknown, "/b" = { scratch = "much" } }`: `Invalid mounts["/b"].scratch`,
	} {
		text := "resource \"clusterd_app\" \"a\" {\nname = \"a\"\nimage = unknown\n" + arguments + "\n}"
		d := evaluateRoot(parseBlocks(t, arguments, 1, text))[0]

		got := formatDiagnostics(exampleTest{p, d, p.getWireFormat(d)}.validate(d.arguments))
		if !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want %q", arguments, got, want)
		}
	}
}

// sensitiveApps has sensitive values in literals, in typed variables and in an imported app.
const sensitiveApps = `
variable "secret" {
  default   = "hunter2"
  sensitive = true
}
locals {
  image   = sensitive("hunter2:1")
  literal = { s = { image = local.image, args = ["-p", var.secret], env = { A = var.secret, B = 1 } } }
  typed   = tomap({ s = { image = local.image, env = tomap({ A = var.secret }) } })
}
resource "clusterd_app" "literal" {
  name     = "literal"
  image    = "nginx:1"
  replicas = 0
  sidecars = local.literal
  init     = [{ name = "i", env = { A = var.secret } }]
  files    = { "/a" = { content = var.secret } }
  stop     = { pre_stop = [var.secret] }
}
resource "clusterd_app" "typed" {
  name     = "typed"
  image    = "nginx:1"
  replicas = 0
  sidecars = local.typed
  files    = tomap({ "/a" = tomap({ content = var.secret }) })
  stop     = tomap({ pre_stop = tolist([var.secret]) })
}
resource "clusterd_app" "ignored" {
  name     = "ignored"
  image    = "nginx:1"
  replicas = 0
  init     = tolist([{ name = "i", env = tomap({ A = "a" }) }])
  stop     = tomap({ signal = "SIGINT" })
  lifecycle { ignore_changes = [init[0].env["A"], stop] }
}
import {
  to = clusterd_app.imported
  id = "imported"
}
resource "clusterd_app" "imported" {
  name     = "imported"
  image    = "nginx:1"
  replicas = 0
  init     = [{ name = "i", env = tomap({ A = var.secret }) }]
}
`

// testValuesAfterDrift checks with the real Terraform that sensitive values stay hidden, and that ignore_changes
// works, after changes outside of Terraform that do not fit the types of the configuration.
func testValuesAfterDrift(t *testing.T, c *cluster) {
	ns := c.createNamespace(t)

	imported := &api.App{Meta: api.Meta{Namespace: ns, Name: "imported"}}
	imported.Spec.Image = "nginx:1"
	imported.Spec.Replicas = new(0)
	imported.Spec.Init = []api.Init{{Name: "i", Program: api.Program{Env: map[string]string{"A": "hunter2"}}}}

	if _, err := client.Of(c.Client(), api.Apps).Create(t.Context(), imported); err != nil {
		t.Fatal(err)
	}

	c.awaitRollouts(t, ns)

	w := newWorkspace(t, c.provider(), c.Env())
	w.env["CLUSTERD_NAMESPACE"] = ns
	w.write("main.tf", sensitiveApps)
	out := w.run(0, "apply", "-auto-approve")

	for _, name := range []string{"literal", "typed"} {
		c.writeApp(t, ns, name, func(a *api.App) {
			sidecar := a.Spec.Sidecars["s"]
			sidecar.Env["B"] = "text"
			sidecar.Args = append(sidecar.Args, "-v")
			a.Spec.Sidecars = map[string]api.Container{"s": sidecar, "t": {Image: "nginx:1", CPU: "10m"}}
			a.Spec.Init = append(a.Spec.Init, api.Init{Name: "added"})
			a.Spec.Files["/b"] = api.File{Content: "b", Mode: "0400"}
			a.Spec.Stop.Signal = "SIGINT"
		})
	}

	c.writeApp(t, ns, "ignored", func(a *api.App) {
		a.Spec.Init[0].Env["A"] = "b"
		a.Spec.Stop.PreStop = []string{"true"}
	})
	c.awaitRollouts(t, ns)

	out += w.run(0, "plan", "-destroy")

	w.write("main.tf", strings.NewReplacer("var.secret", `"public"`, `sensitive("hunter2:1")`, `"nginx:1"`).
		Replace(sensitiveApps))

	change := w.run(0, "apply", "-auto-approve")
	if strings.Contains(change, "clusterd_app.ignored will") || !strings.Contains(change, "3 changed") {
		t.Errorf("got %s, want changes of all apps but the one that ignores them", change)
	}

	if out += change; strings.Contains(out, "hunter2") {
		t.Errorf("got %s, want no sensitive value", out)
	}
}
