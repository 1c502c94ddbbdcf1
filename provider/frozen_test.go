package provider_test

import (
	"cmp"
	"context"
	"encoding/json"
	"maps"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/zclconf/go-cty/cty"
	"github.com/zclconf/go-cty/cty/convert"
	"github.com/zclconf/go-cty/cty/function"
	"github.com/zclconf/go-cty/cty/function/stdlib"
	ctyjson "github.com/zclconf/go-cty/cty/json"
	"github.com/zclconf/go-cty/cty/msgpack"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

// frozenResource is a resource in a state file.
type frozenResource struct {
	Mode, Type, Name string
	Instances        []struct {
		SchemaVersion int64 `json:"schema_version"`
		Attributes    map[string]json.RawMessage
		Private       []byte
	}
}

// refreshedResource is a resource after the first two calls of a plan.
type refreshedResource struct {
	*tfprotov6.ReadResourceResponse
	kind      string
	valueType cty.Type
	value     cty.Value
}

// TestFrozenStatePlansNothing makes the calls of terraform plan for a frozen state, its configuration and its cluster.
func TestFrozenStatePlansNothing(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		synctest.Test(t, func(t *testing.T) {
			a.SleepUntilSaved(t)

			p, admin := connectToFrozenCluster(t, a)
			resources := p.refreshFrozenState(a, nil)

			for address, config := range evaluateFrozenConfiguration(t, a, "terraform", resources) {
				r := resources[address]
				p.checkEmptyPlan(address, r, config, "")

				if r.kind == "clusterd_app" {
					checkFrozenRevision(t, admin, r.value)
				}
			}
		})
	})
}

// TestEarlierStatePlansNothing does the same for builds whose configurations need the upgrade steps of the changelog.
func TestEarlierStatePlansNothing(t *testing.T) {
	moved := map[string]string{"clusterd_nodepool": "clusterd_node_pool"}

	// The steps change these attributes on purpose.
	changed := map[string]string{
		"clusterd_node.w1":   "timeouts", // replaces wait
		"clusterd_route.api": "paths",    // had basic = "users/ann"
	}

	frozen.Each(t, "terraform", func(t *testing.T, a *frozen.Archive) {
		if a.IsComplete {
			return
		}

		synctest.Test(t, func(t *testing.T) {
			a.SleepUntilSaved(t)

			p, _ := connectToFrozenCluster(t, a)
			resources := p.refreshFrozenState(a, moved)

			for address, config := range evaluateFrozenConfiguration(t, a, "terraform-today", resources) {
				p.checkEmptyPlan(address, resources[address], config, changed[address])
			}
		})
	})
}

// connectToFrozenCluster returns a provider for an API server with the store of an archive.
func connectToFrozenCluster(t *testing.T, a *frozen.Archive) (p *plugin, admin *client.Client) {
	store := apiserver.NewMemoryStore()
	frozen.FillStore(t, a, store.Commit)

	shared, err := keys.Parse(a.Read(t, "server/keys.json"))
	if err != nil {
		t.Fatal(err)
	}

	s, err := apiserver.Open(t.Context(), apiserver.Config{Name: "s1", Store: store, Keys: shared, ClusterExists: true})
	if err != nil {
		t.Fatal(err)
	}

	var serving sync.WaitGroup

	serving.Go(func() { _ = s.Run(t.Context()) }) // it ends only with its context
	t.Cleanup(func() {
		serving.Wait()
		s.Close()
	})

	offline, cancel := context.WithCancel(t.Context())
	cancel() // so that it does not connect to the address

	// A host name would be looked up anyway, and the resolver panics if two bubbles use it.
	p, diags := configurePlugin(offline, t, attrs{"address": newString("https://127.0.0.1:0"), "token": newString("t")})
	if len(diags) > 0 {
		t.Fatalf("configure the provider: got %q, want no diagnostics", formatDiagnostics(diags))
	}

	admin = client.InProcess(s.InProcess(apiserver.Identity{Role: apiserver.RoleUser, Name: "admin"}))
	p.server.UseClient(admin)

	return p, admin
}

// checkFrozenRevision computes the attribute revision of an app. A refresh keeps the stored one, so it would not show
// that the hash has changed.
func checkFrozenRevision(t *testing.T, c *client.Client, resource cty.Value) {
	get := func(name string) string { return resource.GetAttr(name).AsString() }

	app, err := client.Of(c, api.Apps).Get(t.Context(), get("namespace"), get("name"))
	if err != nil {
		t.Fatal(err)
	}

	if got := app.Effective.TemplateRevision(); got != get("revision") {
		t.Errorf("%s has the revision %s, want %s as in the state", app.Ref(), got, get("revision"))
	}
}

// refreshFrozenState returns the resources of an archive's state by address. The test fails if a refresh changes one,
// for example its revision or its refs. moved has the new names of resource types.
func (p *plugin) refreshFrozenState(a *frozen.Archive, moved map[string]string) map[string]refreshedResource {
	t := p.t

	var state struct{ Resources []frozenResource }
	if err := json.Unmarshal(a.Read(t, "terraform/terraform.tfstate"), &state); err != nil {
		t.Fatal(err)
	}

	resources := map[string]refreshedResource{}

	for _, stored := range state.Resources {
		if stored.Mode == "data" {
			continue
		}

		stored.Type = cmp.Or(moved[stored.Type], stored.Type)
		address := stored.Type + "." + stored.Name
		instance := stored.Instances[0]
		valueType := p.convertType(stored.Type)

		// Terraform removes the attributes that the schema lacks.
		maps.DeleteFunc(instance.Attributes, func(name string, _ json.RawMessage) bool {
			return !valueType.HasAttribute(name)
		})

		attributes, _ := json.Marshal(instance.Attributes) // they were just decoded

		upgraded, err := p.server.UpgradeResourceState(t.Context(), &tfprotov6.UpgradeResourceStateRequest{
			TypeName: stored.Type,
			Version:  instance.SchemaVersion,
			RawState: &tfprotov6.RawState{JSON: attributes},
		})
		if err != nil || len(upgraded.Diagnostics) > 0 {
			t.Fatalf("upgrade %s: got %v, %q, want neither", address, err, formatDiagnostics(upgraded.Diagnostics))
		}

		read, err := p.server.ReadResource(t.Context(), &tfprotov6.ReadResourceRequest{
			TypeName:     stored.Type,
			CurrentState: upgraded.UpgradedState,
			Private:      instance.Private,
		})
		if err != nil || hasError(formatDiagnostics(read.Diagnostics)) {
			t.Fatalf("refresh %s: got %v, %q, want no error", address, err, formatDiagnostics(read.Diagnostics))
		}

		value := decodeValue(t, read.NewState, valueType)
		before := decodeValue(t, upgraded.UpgradedState, valueType).AsValueMap()

		// The refresh sets the attributes that an earlier build did not have, or had under another name.
		if !a.IsComplete {
			maps.DeleteFunc(before, func(_ string, v cty.Value) bool { return v.IsNull() })
		}

		checkSameAttributes(t, "the refresh of "+address, value, before)

		resources[address] = refreshedResource{read, stored.Type, valueType, value}
	}

	return resources
}

// checkEmptyPlan validates and plans the configuration of a resource. The test fails if the plan has a change,
// other than of the attribute except.
func (p *plugin) checkEmptyPlan(address string, r refreshedResource, config cty.Value, except string) {
	t := p.t

	validated, err := p.server.ValidateResourceConfig(t.Context(), &tfprotov6.ValidateResourceConfigRequest{
		TypeName:           r.kind,
		Config:             encodeValue(t, config, r.valueType),
		ClientCapabilities: &tfprotov6.ValidateResourceConfigClientCapabilities{WriteOnlyAttributesAllowed: true},
	})
	if err != nil || hasError(formatDiagnostics(validated.Diagnostics)) {
		t.Fatalf("validate %s: got %v, %q, want no error", address, err, formatDiagnostics(validated.Diagnostics))
	}

	proposed := config.AsValueMap()

	for _, attribute := range p.schema.ResourceSchemas[r.kind].Block.Attributes {
		isLeftToProvider := attribute.Computed && proposed[attribute.Name].IsNull()
		if isLeftToProvider || attribute.WriteOnly {
			proposed[attribute.Name] = r.value.GetAttr(attribute.Name)
		}
	}

	plan, err := p.server.Server.PlanResourceChange(t.Context(), &tfprotov6.PlanResourceChangeRequest{
		TypeName:         r.kind,
		PriorState:       r.NewState,
		PriorPrivate:     r.Private,
		PriorIdentity:    r.NewIdentity,
		Config:           encodeValue(t, config, r.valueType),
		ProposedNewState: encodeValue(t, cty.ObjectVal(proposed), r.valueType),
	})
	if err != nil || hasError(formatDiagnostics(plan.Diagnostics)) {
		t.Fatalf("plan %s: got %v, %q, want no error", address, err, formatDiagnostics(plan.Diagnostics))
	}

	kept := r.value.AsValueMap()
	delete(kept, except)
	checkSameAttributes(t, "the plan of "+address, decodeValue(t, plan.PlannedState, r.valueType), kept)
}

func checkSameAttributes(t *testing.T, what string, got cty.Value, want map[string]cty.Value) {
	t.Helper()

	if got.IsNull() {
		t.Fatalf("%s removes it", what)
	}

	for name, before := range want {
		if after := got.GetAttr(name); !after.RawEquals(before) {
			t.Errorf("%s changes %s to %#v, want %#v", what, name, after, before)
		}
	}
}

// evaluateFrozenConfiguration returns the configurations of the resources in a directory of an archive, by address.
func evaluateFrozenConfiguration(
	t *testing.T, a *frozen.Archive, dir string, resources map[string]refreshedResource,
) map[string]cty.Value {
	declared := map[string]*hclsyntax.Body{}
	groups := map[string]map[string]cty.Value{"path": {"module": cty.StringVal(dir)}, "var": {}}

	for _, name := range a.Glob(t, dir+"/*.tf") {
		file, diags := hclsyntax.ParseConfig(a.Read(t, name), name, hcl.InitialPos)
		if diags.HasErrors() {
			t.Fatal(diags)
		}

		for _, block := range file.Body.(*hclsyntax.Body).Blocks {
			switch block.Type {
			case "resource":
				declared[strings.Join(block.Labels, ".")] = block.Body
			case "variable":
				groups["var"][block.Labels[0]], _ = block.Body.Attributes["default"].Expr.Value(nil) // a literal
			}
		}
	}

	if len(declared) != len(resources) {
		t.Fatalf("the configuration has %d resources, and the state %d", len(declared), len(resources))
	}

	// If no resource changes, references have the values of the refreshed state.
	for address, r := range resources {
		if groups[r.kind] == nil {
			groups[r.kind] = map[string]cty.Value{}
		}

		groups[r.kind][strings.TrimPrefix(address, r.kind+".")] = r.value
	}

	readFile := function.New(&function.Spec{
		Params: []function.Parameter{{Type: cty.String}},
		Type:   function.StaticReturnType(cty.String),
		Impl: func(args []cty.Value, _ cty.Type) (cty.Value, error) {
			return cty.StringVal(string(a.Read(t, args[0].AsString()))), nil
		},
	})

	scope := &hcl.EvalContext{
		Variables: map[string]cty.Value{},
		Functions: map[string]function.Function{"file": readFile, "join": stdlib.JoinFunc, "range": stdlib.RangeFunc},
	}
	for name, values := range groups {
		scope.Variables[name] = cty.ObjectVal(values)
	}

	configs := map[string]cty.Value{}
	for address, r := range resources {
		configs[address] = evaluateResource(t, declared[address], r.valueType, scope)
	}

	return configs
}

// evaluateResource returns the configuration of a resource as Terraform sends it.
func evaluateResource(t *testing.T, block *hclsyntax.Body, of cty.Type, references *hcl.EvalContext) cty.Value {
	config := map[string]cty.Value{}
	for name, attributeType := range of.AttributeTypes() {
		config[name] = cty.NullVal(attributeType)
	}

	for name, attribute := range block.Attributes {
		if name == "depends_on" || name == "count" {
			continue
		}

		value, diags := attribute.Expr.Value(references)
		if diags.HasErrors() {
			t.Fatal(diags)
		}

		if !of.HasAttribute(name) {
			t.Fatalf("%s: the resource no longer has the attribute %s", attribute.SrcRange, name)
		}

		converted, err := convert.Convert(value, of.AttributeType(name))
		if err != nil {
			t.Fatalf("%s: %v", attribute.SrcRange, err)
		}

		config[name] = converted
	}

	return cty.ObjectVal(config)
}

// convertType returns the type of a resource's values.
func (p *plugin) convertType(kind string) cty.Type {
	schema := p.schema.ResourceSchemas[kind]
	if schema == nil {
		p.t.Fatalf("the provider no longer has the resource type %s", kind)
	}

	encoded, err := json.Marshal(schema.ValueType())
	if err != nil {
		p.t.Fatal(err)
	}

	converted, err := ctyjson.UnmarshalType(encoded)
	if err != nil {
		p.t.Fatal(err)
	}

	return converted
}

func encodeValue(t *testing.T, value cty.Value, of cty.Type) *tfprotov6.DynamicValue {
	t.Helper()

	encoded, err := msgpack.Marshal(value, of)
	if err != nil {
		t.Fatal(err)
	}

	return &tfprotov6.DynamicValue{MsgPack: encoded}
}

func decodeValue(t *testing.T, encoded *tfprotov6.DynamicValue, of cty.Type) cty.Value {
	t.Helper()

	value, err := msgpack.Unmarshal(encoded.MsgPack, of)
	if err != nil {
		t.Fatal(err)
	}

	return value
}
