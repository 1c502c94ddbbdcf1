//go:build !race

package provider_test

import (
	"bytes"
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"

	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// attributeTest is the state of a test of one kind.
type attributeTest struct {
	*testing.T
	*attributeCase
	c         *cluster
	namespace string
	first     *plugin
	state     tftypes.Value
	config    attrs
	covered   map[string]bool
	validated map[string]bool // parts that were validated as unknown values
}

// run tests each attribute of a kind with the calls of the plugin protocol:
//   - apply returns what the plan announced, and the plan follows Terraform's rules;
//   - after apply, refresh and plan are empty;
//   - values can be unknown during plan;
//   - changes and deletions by other clients are detected;
//   - a failed write, import by ID and identity, and destroy.
//
// An attribute that no change sets fails the test.
func (s *attributeCase) run(t *testing.T, c *cluster) {
	w := &attributeTest{
		T:             t,
		attributeCase: s,
		c:             c,
		namespace:     c.createNamespace(t),
		covered:       map[string]bool{},
		validated:     map[string]bool{},
	}
	if s.prepare != nil {
		s.prepare(t, c, w.namespace)
	}

	w.first, _ = newPlugin(t, c.buildSettings())
	w.state = tftypes.NewValue(w.getBlock().ValueType(), nil)
	w.applyChange(s.base, "create")
	base := w.getObject()
	w.checkImports()

	for name := range w.config {
		w.checkValidWhileUnknown(w.startPlugin(), w.config, name)
	}

	for _, change := range s.changes {
		w.checkUnknown(change)
		w.applyChange(change, "update")
		w.checkProtection()
		w.checkDrift(base, change)
		w.applyChange(s.base, "update")
	}

	for _, pair := range s.equivalent {
		w.applyChange(pair[0], "update")

		if _, action := w.plan(w.state, w.buildConfig(pair[1])); action != "none" {
			t.Errorf("%s after %s: the planned action is %s, but both mean the same", pair[1], pair[0], action)
		}

		w.applyChange(s.base, "update")
	}

	for _, change := range s.replacements {
		if _, action := w.plan(w.state, w.buildConfig(change)); action != "replace" {
			t.Errorf("%s: the planned action is %s, want replace", change, action)
		}
	}

	if len(s.changes) > 0 {
		w.checkConflict(base, s.changes[0])
	}

	for _, change := range s.irreversible {
		w.applyChange(change, "update")
	}

	w.checkRecreate()

	if s.restore != nil {
		s.restore()
	}

	w.applyChange(s.base, "create")
	w.destroy()

	for _, leaf := range w.listAttributes() {
		includesLeaf := func(attribute string) bool { return strings.HasPrefix(leaf+".", attribute+".") }
		if w.covered[leaf] == slices.ContainsFunc(s.unsupported, includesLeaf) {
			t.Errorf("attribute %s is set: %t, but its kind accepts it: %t", leaf, w.covered[leaf], !w.covered[leaf])
		}
	}
}

func (s *attributeCase) getResourceType() string { return api.ResourceType(s.kind.Name) }

// startPlugin returns a new provider, like a new run of Terraform.
func (w *attributeTest) startPlugin() *plugin {
	w.Helper()

	settings := w.c.buildSettings()
	settings["namespace"] = newString(w.namespace)

	return w.first.startNext(settings)
}

// getBlock returns the schema of the resource.
func (w *attributeTest) getBlock() *tfprotov6.Schema {
	return w.first.getSchema(w.getResourceType())
}

func (p *plugin) getSchema(kind string) *tfprotov6.Schema { return p.schema.ResourceSchemas[kind] }

// applyChange plans and applies a change, and checks the action. Afterwards the plan must be empty.
func (w *attributeTest) applyChange(change, action string) {
	w.Helper()

	config := w.buildConfig(change)
	expected, planned := w.plan(w.state, config)
	if planned != action {
		w.Fatalf("%s: the planned action is %s, want %s", change, planned, action)
	}

	state, diags := w.apply(w.state, config)
	if diags != "" {
		w.Fatalf("%s: apply failed: %s", change, diags)
	}

	w.checkPlanned("apply of "+change, expected, state)

	w.state = state
	w.config = config
	if fresh := w.refresh(); !fresh.Equal(state) {
		w.Fatalf("%s: the refresh after apply shows changes: %v", change, diffStates(state, fresh))
	}

	if next, again := w.plan(w.state, config); again != "none" {
		w.Fatalf("%s: the planned action after apply is %s: %v", change, again, diffStates(state, next))
	}
}

// plan returns the planned state and its action.
func (w *attributeTest) plan(state tftypes.Value, config attrs) (planned tftypes.Value, action string) {
	w.Helper()
	return w.planWith(w.startPlugin(), state, config)
}

func (w *attributeTest) planWith(p *plugin, state tftypes.Value, config attrs) (planned tftypes.Value, action string) {
	w.Helper()

	planned, action, diags := p.planChange(w.getResourceType(), state, config)
	if strings.Contains(diags, "error ") {
		w.Fatalf("plan failed: %s", diags)
	}

	return planned, action
}

// planChange plans a change and checks that the plan follows Terraform's rules.
func (p *plugin) planChange(
	kind string, state tftypes.Value, config attrs,
) (planned tftypes.Value, action, diags string) {
	p.t.Helper()

	resp, _ := p.requestPlan(kind, state, config)
	t := p.getSchema(kind).ValueType()

	planned, err := resp.PlannedState.Unmarshal(t)
	if err != nil {
		return planned, "fail", formatDiagnostics(resp.Diagnostics)
	}

	have := getAttributes(planned)
	was := getAttributes(state)
	for _, a := range p.getSchema(kind).Block.Attributes {
		want := config[a.Name]
		if !a.WriteOnly && !want.IsNull() && want.IsFullyKnown() && !have[a.Name].Equal(want) &&
			!have[a.Name].Equal(was[a.Name]) {
			p.t.Errorf("%s: the plan has %s, which is neither the configured nor the prior value", a.Name, have[a.Name])
		}

		if want.IsNull() && !a.Computed && !have[a.Name].IsNull() {
			p.t.Errorf("%s: the plan has %s, but the configuration has no value", a.Name, have[a.Name])
		}
	}

	switch {
	case state.IsNull():
		action = "create"
	case len(resp.RequiresReplace) > 0:
		action = "replace"
	case planned.Equal(state):
		action = "none"
	default:
		action = "update"
	}

	return planned, action, formatDiagnostics(resp.Diagnostics)
}

// requestPlan requests a plan. Like Terraform, it proposes the configuration with the prior values of
// computed attributes.
func (p *plugin) requestPlan(
	kind string, state tftypes.Value, config attrs,
) (*tfprotov6.PlanResourceChangeResponse, *tfprotov6.DynamicValue) {
	p.t.Helper()

	t := p.getSchema(kind).ValueType()
	was := getAttributes(state)
	proposed := maps.Clone(config)
	for _, a := range p.getSchema(kind).Block.Attributes {
		switch {
		case a.WriteOnly:
			proposed[a.Name] = tftypes.NewValue(a.Type, nil)
		case a.Computed && config[a.Name].IsNull() && was != nil:
			proposed[a.Name] = was[a.Name]
		case a.Computed && config[a.Name].IsNull():
			proposed[a.Name] = tftypes.NewValue(a.Type, tftypes.UnknownValue)
		}
	}

	resp, err := p.server.PlanResourceChange(p.t.Context(), &tfprotov6.PlanResourceChangeRequest{
		TypeName:         kind,
		PriorState:       p.encode(t, state),
		ProposedNewState: p.newValue(t, proposed),
		Config:           p.newValue(t, config),
	})
	if err != nil {
		p.t.Fatal(err)
	}

	return resp, p.newValue(t, config)
}

func (p *plugin) encode(t tftypes.Type, v tftypes.Value) *tfprotov6.DynamicValue {
	d, err := tfprotov6.NewDynamicValue(t, v)
	if err != nil {
		p.t.Fatal(err)
	}

	return &d
}

func getAttributes(v tftypes.Value) attrs {
	var m map[string]tftypes.Value
	if v.IsNull() || v.As(&m) != nil {
		return nil
	}

	return m
}

// apply plans and applies a change.
func (w *attributeTest) apply(state tftypes.Value, config attrs) (tftypes.Value, string) {
	w.Helper()

	p := w.startPlugin()
	planned, given := p.requestPlan(w.getResourceType(), state, config)

	return w.applyPlan(p, state, planned, given)
}

func (w *attributeTest) applyPlan(
	p *plugin, state tftypes.Value, planned *tfprotov6.PlanResourceChangeResponse, config *tfprotov6.DynamicValue,
) (tftypes.Value, string) {
	w.Helper()
	t := p.getSchema(w.getResourceType()).ValueType()

	resp, err := p.server.ApplyResourceChange(w.Context(), &tfprotov6.ApplyResourceChangeRequest{
		TypeName:       w.getResourceType(),
		PriorState:     p.encode(t, state),
		PlannedState:   planned.PlannedState,
		Config:         config,
		PlannedPrivate: planned.PlannedPrivate,
	})
	if err != nil {
		w.Fatal(err)
	}

	next, err := resp.NewState.Unmarshal(t)
	if err != nil {
		w.Fatal(err)
	}

	if !next.IsNull() && resp.NewIdentity == nil {
		w.Error("apply returned no identity")
	}

	return next, formatErrors(resp.Diagnostics)
}

// formatErrors returns the errors in diags without the warnings.
func formatErrors(diags []*tfprotov6.Diagnostic) string {
	return formatDiagnostics(slices.DeleteFunc(slices.Clone(diags), func(d *tfprotov6.Diagnostic) bool {
		return d.Severity != tfprotov6.DiagnosticSeverityError
	}))
}

// checkPlanned checks that the known values of a plan are the values after apply.
func (w *attributeTest) checkPlanned(what string, planned, got tftypes.Value) {
	w.Helper()

	applied := getAttributes(got)
	for name, v := range getAttributes(planned) {
		if v.IsFullyKnown() && !v.Equal(applied[name]) {
			w.Errorf("%s: %s was planned as %s, but is %s", what, name, v, applied[name])
		}
	}
}

// diffStates returns the attributes that differ between two states.
func diffStates(a, b tftypes.Value) (out []string) {
	x := getAttributes(a)
	y := getAttributes(b)
	for name := range x {
		if !x[name].Equal(y[name]) {
			out = append(out, fmt.Sprintf("%s: %s, not %s", name, y[name], x[name]))
		}
	}

	return out
}

// refresh returns the refreshed state.
func (w *attributeTest) refresh() tftypes.Value {
	w.Helper()
	return w.refreshWith(w.startPlugin(), w.state)
}

func (w *attributeTest) refreshWith(p *plugin, state tftypes.Value) tftypes.Value {
	w.Helper()

	t := p.getSchema(w.getResourceType()).ValueType()
	resp, err := p.server.ReadResource(w.Context(), &tfprotov6.ReadResourceRequest{
		TypeName:     w.getResourceType(),
		CurrentState: p.encode(t, state),
	})
	if err != nil || formatErrors(resp.Diagnostics) != "" {
		w.Fatalf("refresh failed: %s (%v)", formatDiagnostics(resp.Diagnostics), err)
	}

	fresh, err := resp.NewState.Unmarshal(t)
	if err != nil {
		w.Fatal(err)
	}

	return fresh
}

// checkUnknown plans a change with unknown attributes, and with unknown keys in them. The plan must
// succeed, and its known values must be correct.
func (w *attributeTest) checkUnknown(change string) {
	w.Helper()

	config := w.buildConfig(change)
	p := w.startPlugin()
	known, _ := w.planWith(p, w.state, config)
	for name, v := range config {
		if v.IsNull() || name == "name" || v.Equal(w.config[name]) {
			continue
		}

		w.checkValidWhileUnknown(p, config, name)
		partial := maps.Clone(config)
		partial[name] = tftypes.NewValue(v.Type(), tftypes.UnknownValue)
		planned, _ := w.planWith(p, w.state, partial)
		w.checkPlanned("unknown "+name, planned, known)

		var keys map[string]tftypes.Value
		if !v.Type().Is(tftypes.Object{}) || v.As(&keys) != nil {
			continue
		}

		for k, e := range keys {
			some := maps.Clone(keys)
			some[k] = tftypes.NewValue(e.Type(), tftypes.UnknownValue)
			partial[name] = tftypes.NewValue(v.Type(), some)
			planned, _ := w.planWith(p, w.state, partial)
			w.checkPlanned("unknown "+name+"."+k, planned, known)
		}
	}
}

// checkValidWhileUnknown checks that a configuration is valid while any part of an attribute is unknown. A new
// resource can also be planned with an unknown name.
func (w *attributeTest) checkValidWhileUnknown(p *plugin, config attrs, name string) {
	w.Helper()
	t := w.getBlock().ValueType()

	if config[name].IsNull() {
		return
	}

	for part, v := range listUnknownParts(name, config[name]) {
		if w.validated[part] {
			continue
		}

		w.validated[part] = true
		partial := maps.Clone(config)
		partial[name] = v

		resp, err := p.server.ValidateResourceConfig(w.Context(), &tfprotov6.ValidateResourceConfigRequest{
			TypeName:           w.getResourceType(),
			Config:             p.newValue(t, partial),
			ClientCapabilities: &tfprotov6.ValidateResourceConfigClientCapabilities{WriteOnlyAttributesAllowed: true},
		})
		if err != nil || formatErrors(resp.Diagnostics) != "" {
			w.Errorf("the configuration is invalid while %s is unknown: %s (%v)",
				part, formatDiagnostics(resp.Diagnostics), err)
		}
	}

	if name != "name" {
		return // checkUnknown plans the other attributes
	}

	partial := maps.Clone(config)
	partial[name] = tftypes.NewValue(config[name].Type(), tftypes.UnknownValue)

	_, _, diags := p.planChange(w.getResourceType(), tftypes.NewValue(t, nil), partial)
	if strings.Contains(diags, "error ") {
		w.Errorf("a new resource cannot be planned while %s is unknown: %s", name, diags)
	}
}

// listUnknownParts returns copies of v, each with another part that is unknown.
func listUnknownParts(at string, v tftypes.Value) map[string]tftypes.Value {
	out := map[string]tftypes.Value{}
	if v.IsNull() || !v.IsKnown() {
		return out
	}

	out[at] = tftypes.NewValue(v.Type(), tftypes.UnknownValue)
	var list []tftypes.Value
	var fields map[string]tftypes.Value
	switch {
	case (v.Type().Is(tftypes.List{}) || v.Type().Is(tftypes.Tuple{})) && v.As(&list) == nil:
		for i, e := range list {
			for part, unknown := range listUnknownParts(fmt.Sprintf("%s[%d]", at, i), e) {
				some := slices.Clone(list)
				some[i] = unknown
				out[part] = tftypes.NewValue(v.Type(), some)
			}
		}
	case (v.Type().Is(tftypes.Map{}) || v.Type().Is(tftypes.Object{})) && v.As(&fields) == nil:
		for k, e := range fields {
			for part, unknown := range listUnknownParts(at+"."+k, e) {
				some := maps.Clone(fields)
				some[k] = unknown
				out[part] = tftypes.NewValue(v.Type(), some)
			}
		}
	}

	return out
}

// getObject returns the object from the API.
func (w *attributeTest) getObject() map[string]json.RawMessage {
	w.Helper()

	name, namespace := w.getNames()
	var o map[string]json.RawMessage

	err := w.c.Client().Call(w.Context(), http.MethodGet, client.Path(w.kind, namespace, name), nil, nil, &o)
	if err != nil {
		w.Fatal(err)
	}

	return o
}

func (w *attributeTest) getNames() (name, namespace string) {
	_ = getAttributes(w.state)["name"].As(&name)
	if v, ok := getAttributes(w.state)["namespace"]; ok {
		_ = v.As(&namespace)
	}

	return name, namespace
}

// revertAsOtherClient restores an earlier spec and labels like another client would.
func (w *attributeTest) revertAsOtherClient(before map[string]json.RawMessage) (changed bool) {
	w.Helper()

	now := w.getObject()
	var was, is struct {
		Labels map[string]string `json:"labels"`
	}
	if json.Unmarshal(before["meta"], &was) != nil || json.Unmarshal(now["meta"], &is) != nil {
		w.Fatal("the object has no meta")
	}

	if bytes.Equal(before["spec"], now["spec"]) && maps.Equal(was.Labels, is.Labels) {
		return false
	}

	name, namespace := w.getNames()
	body := map[string]any{
		"kind": w.kind.Name,
		"meta": map[string]any{"name": name, "namespace": namespace, "labels": was.Labels},
		"spec": before["spec"],
	}

	err := w.c.Client().Call(w.Context(), http.MethodPut, client.Path(w.kind, namespace, name), nil, body, nil)
	if err != nil {
		w.Fatal(err)
	}

	return true
}

// checkDrift checks that a refresh shows the change of another client, and that the plan reverts it.
func (w *attributeTest) checkDrift(base map[string]json.RawMessage, change string) {
	w.Helper()

	if !w.revertAsOtherClient(base) {
		return
	}

	fresh := w.refresh()
	if fresh.Equal(w.state) {
		w.Fatalf("%s: the refresh does not show the change of another client", change)
	}

	w.state = fresh
	w.applyChange(change, "update")
}

// checkConflict checks that apply writes nothing if the object changed after the plan was made.
func (w *attributeTest) checkConflict(base map[string]json.RawMessage, change string) {
	w.Helper()
	w.applyChange(change, "update")

	p := w.startPlugin()
	planned, config := p.requestPlan(w.getResourceType(), w.state, w.buildConfig(`{"labels": {"mine": "yes"}}`))
	if !w.revertAsOtherClient(base) {
		w.Fatalf("%s does not change the object in the cluster", change)
	}

	state, diags := w.applyPlan(p, w.state, planned, config)
	if !strings.Contains(diags, "after the plan was made") || !state.Equal(w.state) {
		w.Errorf("apply after a change by another client returned %q, and changed the state: %v",
			diags, diffStates(w.state, state))
	}

	if got := w.getObject(); !bytes.Equal(got["spec"], base["spec"]) {
		w.Errorf("a failed apply changed the spec to %s", got["spec"])
	}

	w.state = w.refresh()
}

// checkImports checks that an import by ID and by identity plans only a new claim.
func (w *attributeTest) checkImports() {
	w.Helper()

	p := w.startPlugin()
	name, namespace := w.getNames()

	id := map[string]tftypes.Value{"name": newString(name)}
	given := name
	types := map[string]tftypes.Type{"name": tftypes.String}
	if _, namespaced := getAttributes(w.state)["namespace"]; namespaced {
		given = namespace + "/" + name
		id["namespace"] = newString(namespace)
		types["namespace"] = tftypes.String
	}

	it := tftypes.Object{AttributeTypes: types}
	for how, req := range map[string]*tfprotov6.ImportResourceStateRequest{
		"id":       {ID: given},
		"identity": {Identity: &tfprotov6.ResourceIdentityData{IdentityData: p.encode(it, tftypes.NewValue(it, id))}},
	} {
		req.TypeName = w.getResourceType()
		resp, err := p.server.ImportResourceState(w.Context(), req)
		if err != nil || len(resp.Diagnostics) > 0 || len(resp.ImportedResources) != 1 {
			w.Fatalf("import by %s failed: %s (%v)", how, formatDiagnostics(resp.Diagnostics), err)
		}

		state, err := resp.ImportedResources[0].State.Unmarshal(p.getSchema(w.getResourceType()).ValueType())
		if err != nil {
			w.Fatal(err)
		}

		state = w.refreshWith(w.startPlugin(), state)

		planned, _ := w.plan(state, w.config)
		was := getAttributes(state)
		after := getAttributes(planned)
		for _, a := range p.getSchema(w.getResourceType()).Block.Attributes {
			_, declared := findJSONField(w.kind.Spec, a.Name)
			isStored := (declared || a.Computed) && !slices.Contains(w.configOnly, a.Name)
			wantsSame := a.Name != "claim"

			if isStored && after[a.Name].Equal(was[a.Name]) != wantsSame {
				w.Errorf("after an import by %s, %s is %s and planned as %s", how, a.Name, was[a.Name], after[a.Name])
			}
		}
	}
}

// checkRecreate checks that an object that another client deleted is planned to be created again.
func (w *attributeTest) checkRecreate() {
	w.Helper()

	old := w.state
	w.destroy()
	p := w.startPlugin()

	protected := getAttributes(old)
	if v, ok := protected["deletion_protection"]; ok {
		protected["deletion_protection"] = tftypes.NewValue(v.Type(), true)
	}

	p.sendState(w.getResourceType(), tftypes.NewValue(old.Type(), map[string]tftypes.Value(protected)))

	w.state = w.refreshWith(p, old)
	if !w.state.IsNull() {
		w.Errorf("the refresh returns a deleted object: %s", w.state)
	}

	if _, action := w.planWith(p, w.state, w.config); action != "create" {
		w.Errorf("the planned action for a deleted object is %s, want create", action)
	}
}

// checkProtection checks that the plan to delete or replace a protected object fails, and how to proceed.
func (w *attributeTest) checkProtection() {
	w.Helper()

	var on bool
	if v, ok := w.config["deletion_protection"]; !ok || v.As(&on) != nil || !on {
		return
	}

	t := w.getBlock().ValueType()
	none := tftypes.NewValue(t, nil)
	plan := func(p *plugin, prior, next tftypes.Value) string {
		w.Helper()

		resp, err := p.server.PlanResourceChange(w.Context(), &tfprotov6.PlanResourceChangeRequest{
			TypeName:         w.getResourceType(),
			PriorState:       p.encode(t, prior),
			ProposedNewState: p.encode(t, next),
			Config:           p.encode(t, next),
		})
		if err != nil {
			w.Fatal(err)
		}

		return formatErrors(resp.Diagnostics)
	}

	name, namespace := w.getNames()
	unprotect := fmt.Sprintf("run clusterd unprotect %s/%s -n %s", strings.ToLower(w.kind.Name), name, namespace)

	renamed := maps.Clone(w.config)
	renamed["name"] = newString("another")
	check := func(isProtected bool) {
		w.Helper()
		tainted := w.startPlugin()
		tainted.sendState(w.getResourceType(), w.state)

		for what, diags := range map[string]string{
			"destroy":  plan(w.startPlugin(), w.state, none),
			"rename":   plan(w.startPlugin(), w.state, tftypes.NewValue(t, map[string]tftypes.Value(renamed))),
			"-replace": plan(tainted, none, tftypes.NewValue(t, map[string]tftypes.Value(w.config))),
		} {
			wanted := []string{"is protected from deletion", unprotect}
			if what != "-replace" { // that is planned as a new resource, whose setting cannot lift the protection
				wanted = append(wanted, "set deletion_protection = false")
			}

			for _, want := range wanted {
				if strings.Contains(diags, want) != isProtected {
					w.Errorf("the plan to %s an object has the errors %q, want %q: %t", what, diags, want, isProtected)
				}
			}
		}
	}

	check(true)

	protection := client.Path(w.kind, namespace, name) + "/protection"
	if err := w.c.Client().Call(w.Context(), http.MethodDelete, protection, nil, nil, nil); err != nil {
		w.Fatal(err)
	}

	check(false)
}

// sendState sends a resource of the state to the provider, as Terraform does before it plans.
func (p *plugin) sendState(kind string, state tftypes.Value) {
	p.t.Helper()

	attributes := map[string]any{}
	for _, name := range []string{"name", "namespace", "claim"} {
		var s string
		if v := getAttributes(state)[name]; v.Type() != nil && !v.IsNull() && v.As(&s) == nil {
			attributes[name] = s
		}
	}

	var on bool
	if v := getAttributes(state)["deletion_protection"]; v.Type() != nil && !v.IsNull() && v.As(&on) == nil {
		attributes["deletion_protection"] = on
	}

	raw, err := json.Marshal(attributes)
	if err == nil {
		_, err = p.server.UpgradeResourceState(p.t.Context(), &tfprotov6.UpgradeResourceStateRequest{
			TypeName: kind,
			RawState: &tfprotov6.RawState{JSON: raw},
		})
	}

	if err != nil {
		p.t.Fatal(err)
	}
}

// destroy destroys the object and checks that it no longer exists.
func (w *attributeTest) destroy() {
	w.Helper()

	p := w.startPlugin()
	t := p.getSchema(w.getResourceType()).ValueType()
	resp, err := p.server.PlanResourceChange(w.Context(), &tfprotov6.PlanResourceChangeRequest{
		TypeName:         w.getResourceType(),
		PriorState:       p.encode(t, w.state),
		ProposedNewState: p.newNull(t),
		Config:           p.newNull(t),
	})
	if err != nil || formatErrors(resp.Diagnostics) != "" {
		w.Fatalf("plan to destroy failed: %s (%v)", formatDiagnostics(resp.Diagnostics), err)
	}

	name, namespace := w.getNames()
	state, diags := w.applyPlan(p, w.state, resp, p.newNull(t))
	if diags != "" || !state.IsNull() {
		w.Fatalf("destroy returned %q and the state %s", diags, state)
	}

	w.state = state
	err = w.c.Client().Call(w.Context(), http.MethodGet, client.Path(w.kind, namespace, name), nil, nil, nil)
	if !api.Is(err, api.NotFound) {
		w.Errorf("%s %s still exists after destroy (%v)", w.kind.Name, name, err)
	}
}
