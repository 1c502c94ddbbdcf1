package provider_test

import (
	"context"
	"fmt"
	"maps"
	"strings"
	"sync"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// pushedImages is a registry with the images that a test pushes.
type pushedImages struct{ digests sync.Map }

func (r *pushedImages) push(image string, n int) string {
	digest := fmt.Sprintf("sha256:%064x", n)
	r.digests.Store(image, digest)

	return digest
}

func (r *pushedImages) Digest(_ context.Context, image, _, _ string) (string, error) {
	if digest, ok := r.digests.Load(image); ok {
		return digest.(string), nil
	}

	return "", api.Errorf(api.NotFound, "the registry has no such image")
}

// releasedResource is one resource with its state, which a test plans and applies in separate steps.
type releasedResource struct {
	*plugin
	kind  string
	base  attrs // part of each configuration
	state attrs // nil before the first apply

	warnings string // of the last response
}

func newReleasedResource(t *testing.T, c *cluster, kind, name string) *releasedResource {
	p, _ := newPlugin(t, c.buildSettings())
	base := attrs{"name": newString(name), "wait": tftypes.NewValue(tftypes.Bool, false)}

	return &releasedResource{plugin: p, kind: kind, base: base}
}

func (r *releasedResource) encode(layers ...attrs) *tfprotov6.DynamicValue {
	typ := r.schema.ResourceSchemas[r.kind].ValueType()
	if layers[0] == nil {
		return r.newNull(typ)
	}

	all := attrs{}
	for _, layer := range layers {
		maps.Copy(all, layer)
	}

	return r.newValue(typ, all)
}

func (r *releasedResource) decode(v *tfprotov6.DynamicValue, diags []*tfprotov6.Diagnostic) attrs {
	r.t.Helper()

	for _, d := range diags {
		if d.Severity == tfprotov6.DiagnosticSeverityError {
			r.t.Fatal(formatDiagnostics(diags))
		}
	}

	r.warnings = formatDiagnostics(diags)

	value, err := v.Unmarshal(r.schema.ResourceSchemas[r.kind].ValueType())
	if err != nil {
		r.t.Fatal(err)
	}

	return attrs(hcl.GetAttributes(value))
}

// planChange returns the planned values for a configuration.
func (r *releasedResource) planChange(config attrs) attrs {
	r.t.Helper()

	proposed := maps.Clone(config)
	for _, a := range r.schema.ResourceSchemas[r.kind].Block.Attributes {
		if a.WriteOnly {
			delete(proposed, a.Name)
		} else if a.Computed && r.state != nil {
			proposed[a.Name] = r.state[a.Name]
		}
	}

	resp, err := r.server.PlanResourceChange(r.t.Context(), &tfprotov6.PlanResourceChangeRequest{
		TypeName:         r.kind,
		PriorState:       r.encode(r.state),
		ProposedNewState: r.encode(r.base, proposed),
		Config:           r.encode(r.base, config),
	})
	if err != nil {
		r.t.Fatal(err)
	}

	return r.decode(resp.PlannedState, resp.Diagnostics)
}

// tryApply applies a plan, and returns the response.
func (r *releasedResource) tryApply(planned, config attrs) *tfprotov6.ApplyResourceChangeResponse {
	resp, err := r.server.ApplyResourceChange(r.t.Context(), &tfprotov6.ApplyResourceChangeRequest{
		TypeName:     r.kind,
		PriorState:   r.encode(r.state),
		PlannedState: r.encode(planned),
		Config:       r.encode(r.base, config),
	})
	if err != nil {
		r.t.Fatal(err)
	}

	return resp
}

// applyPlan applies a plan, and checks like Terraform that the state has the planned values.
func (r *releasedResource) applyPlan(planned, config attrs) {
	r.t.Helper()

	resp := r.tryApply(planned, config)
	r.state = r.decode(resp.NewState, resp.Diagnostics)

	for name, want := range planned {
		if want.IsFullyKnown() && !want.Equal(r.state[name]) {
			r.t.Errorf("%s is %v after apply, but was planned as %v", name, r.state[name], want)
		}
	}
}

// converge applies a configuration, and checks that the next plan is empty.
func (r *releasedResource) converge(config attrs) {
	r.t.Helper()
	r.applyPlan(r.planChange(config), config)
	r.requireEmptyPlan(config)
}

func (r *releasedResource) refresh() {
	r.t.Helper()

	resp, err := r.server.ReadResource(r.t.Context(), &tfprotov6.ReadResourceRequest{
		TypeName:     r.kind,
		CurrentState: r.encode(r.state),
	})
	if err != nil {
		r.t.Fatal(err)
	}

	r.state = r.decode(resp.NewState, resp.Diagnostics)
}

// requireEmptyPlan refreshes the state, and checks that the plan has no changes.
func (r *releasedResource) requireEmptyPlan(config attrs) {
	r.t.Helper()
	r.refresh()

	for name, planned := range r.planChange(config) {
		if !planned.Equal(r.state[name]) {
			r.t.Errorf("the plan changes %s from %v to %v", name, r.state[name], planned)
		}
	}
}

func newSingleMap(key string, value tftypes.Value) tftypes.Value {
	return tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, map[string]tftypes.Value{key: value})
}

// TestReleases checks how digests and versions get from a plan into the cluster. No pod has to run for that.
func TestReleases(t *testing.T) {
	t.Parallel()

	registry := &pushedImages{}
	c := &cluster{Cluster: testcluster.Start(t, testcluster.Config{Registry: registry})}

	t.Run("planned digests", func(t *testing.T) { testPlannedDigests(t, c, registry) })
	t.Run("deploy after the plan", func(t *testing.T) { testDeployAfterPlan(t, c, registry) })
	t.Run("one changed key", func(t *testing.T) { testOneChangedKey(t, c) })
	t.Run("refs of a config", func(t *testing.T) { testConfigRefs(t, c) })
	t.Run("revision", func(t *testing.T) { testRevision(t, c, registry) })
	t.Run("reverts", func(t *testing.T) { testReverts(t, c) })
	t.Run("kept values", func(t *testing.T) { testKeptValues(t, c) })
}

func testPlannedDigests(t *testing.T, c *cluster, registry *pushedImages) {
	app := newReleasedResource(t, c, "clusterd_app", "shop")
	requireImage := func(want string) {
		t.Helper()

		if got := c.getApp(t, "default", "shop").Effective.Image; got != want {
			t.Errorf("the app runs %s, want %s", got, want)
		}
	}

	config := attrs{"image": newString("shop:1")}

	registry.push("shop:1", 1)
	app.planChange(config) // discarded

	second := registry.push("shop:1", 2)
	planned := app.planChange(config)

	registry.push("shop:1", 3)
	app.applyPlan(planned, config)
	requireImage("shop:1@" + second)

	config["env"] = newSingleMap("A", newString("b"))
	app.converge(config)
	requireImage("shop:1@" + second)

	// The same apply pushes the image.
	config["image"] = newString("shop:2")

	planned = app.planChange(config)
	if planned["image_digests"].IsFullyKnown() {
		t.Errorf("a missing image has the digests %v, want unknown", planned["image_digests"])
	}

	pushed := registry.push("shop:2", 4)
	app.applyPlan(planned, config)
	requireImage("shop:2@" + pushed)

	// Other unknown values do not hide the digest.
	config["image"] = newString("shop:3")
	config["env"] = newSingleMap("A", hcl.UnknownString())

	want := newSingleMap("main", newString(registry.push("shop:3", 5)))
	if got := app.planChange(config)["image_digests"]; !got.Equal(want) {
		t.Errorf("got the digests %v, want %v", got, want)
	}
}

func testDeployAfterPlan(t *testing.T, c *cluster, registry *pushedImages) {
	registry.push("api:1", 1)

	deployed := "api:2@" + registry.push("api:2", 2)
	deploy := func(image string) { c.writeApp(t, "default", "api", func(a *api.App) { a.Spec.Image = image }) }

	app := newReleasedResource(t, c, "clusterd_app", "api")
	config := attrs{"image": newString("api:1"), "ignore_image_changes": tftypes.NewValue(tftypes.Bool, true)}
	app.converge(config)

	config["replicas"] = newNumber(0)
	planned := app.planChange(config)

	deploy("api:2")
	app.applyPlan(planned, config)

	if got := c.getApp(t, "default", "api").Effective; got.Image != deployed || *got.Replicas != 0 {
		t.Errorf("got %d pods of %s, want 0 of %s", *got.Replicas, got.Image, deployed)
	}

	app.requireEmptyPlan(config)

	// A plan that changes the image itself has not seen the deployed one.
	delete(config, "ignore_image_changes")
	planned = app.planChange(config)

	deploy("api:3")

	if got := formatDiagnostics(app.tryApply(planned, config).Diagnostics); !strings.Contains(got, "plan again") {
		t.Errorf("got %q, want the advice to plan again", got)
	}
}

func testConfigRefs(t *testing.T, c *cluster) {
	flags := newReleasedResource(t, c, "clusterd_config", "flags")
	delete(flags.base, "wait") // it must not wait for the app

	planned := flags.planChange(attrs{"data": newSingleMap("beta", hcl.UnknownString())})
	if got := hcl.GetAttributes(planned["refs"]); len(got) != 1 || got["beta"].IsKnown() {
		t.Errorf("an unknown value has the refs %v, want an unknown one for its key", planned["refs"])
	}

	if planned["ref"].IsKnown() {
		t.Errorf("an unknown value has the ref %v, want an unknown one", planned["ref"])
	}

	app := newReleasedResource(t, c, "clusterd_app", "flagged")

	for _, value := range []string{"off", "on"} {
		config := attrs{"data": newSingleMap("beta", newString(value))}
		planned = flags.planChange(config)
		refs := hcl.GetAttributes(planned["refs"])
		ref := refs["beta"]

		hash := api.ConfigSpec{Data: map[string]string{"beta": value}}.Hash("config/flags")
		if got := planned["ref"]; !got.Equal(newString("flags@" + hash)) {
			t.Errorf("got the ref %v, want the name and the version %s", got, hash)
		}

		flags.converge(config)
		app.converge(attrs{"image": newString("flagged:1"), "configs": newSingleMap("BETA", ref)})
	}
}

// testOneChangedKey checks that a plan changes only the reference to the key that changes.
func testOneChangedKey(t *testing.T, c *cluster) {
	for kind, attribute := range map[string]string{"clusterd_config": "data", "clusterd_secret": "data_wo"} {
		resource := newReleasedResource(t, c, kind, "one-key")
		declare := func(others attrs) attrs {
			values := map[string]tftypes.Value{"kept": newString("same")}
			maps.Copy(values, others)

			return attrs{attribute: tftypes.NewValue(tftypes.Map{ElementType: tftypes.String}, values)}
		}

		resource.converge(declare(attrs{"level": newString("")}))

		for _, step := range []struct {
			changed string
			others  attrs
		}{
			{"level", attrs{"level": hcl.UnknownString()}},
			{"level", attrs{"level": newString("debug")}},
			{"added", attrs{"level": newString("debug"), "added": newString("same")}},
			{"level", attrs{"added": newString("same")}},
		} {
			config := declare(step.others)
			before := hcl.GetAttributes(resource.state["refs"])
			planned := resource.planChange(config)
			refs := hcl.GetAttributes(planned["refs"])

			for _, key := range []string{"kept", "level", "added"} {
				if isSame := refs[key].Equal(before[key]); isSame == (key == step.changed) {
					t.Errorf("%s: got the refs %v after %v, want only %s changed", kind, refs, before, step.changed)
				}
			}

			if config[attribute].IsFullyKnown() {
				resource.applyPlan(planned, config)
			}
		}
	}
}

// testKeptValues checks that a secret keeps its values when generate changes: with an unchanged data_wo_version,
// and without data_wo. Equal hashes mean equal values.
func testKeptValues(t *testing.T, c *cluster) {
	secret := newReleasedResource(t, c, "clusterd_secret", "keys")
	secret.converge(attrs{})

	withVersion := func(base64 string) attrs {
		return attrs{"binary_data_wo": newSingleMap("key", newString(base64)), "data_wo_version": newNumber(7)}
	}

	secret.converge(withVersion("AAAA"))
	want := secret.state["refs"]

	for _, config := range []attrs{withVersion("BBBB"), {}} {
		generating := maps.Clone(config)
		generating["generate"] = newPorts(attrs{"length": newNumber(8)}) // one key, http

		secret.converge(generating)

		if got := hcl.GetAttributes(secret.state["refs"]); len(got) != 2 {
			t.Errorf("got the refs %v, want the declared and the generated key", got)
		}

		secret.converge(config)

		if got := secret.state["refs"]; !got.Equal(want) {
			t.Errorf("got the refs %v, want those of the first values, %v", got, want)
		}
	}
}
