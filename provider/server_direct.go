package provider

import (
	"bytes"
	"cmp"
	"context"
	"sync"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"
	"github.com/hashicorp/terraform-plugin-go/tfprotov6"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// A plan sends four requests for each resource in the state: upgrade, read, validate and plan. The framework copies
// the schema once per attribute in each of its passes over them. So the functions in this file call the resource
// directly. They return nil, before any request to the cluster, in the cases that they leave to the framework.

// directResource is a resource that can be called without the framework.
type directResource interface {
	resource.ResourceWithConfigure
	resource.ResourceWithModifyPlan

	getResourceType() string
	getStateRef(state hcl.Attributes) api.Ref
	recordManaged(ctx context.Context, state []byte)
	upgradeState(raw []byte, t tftypes.Type) (tftypes.Value, error)
	readState(ctx context.Context, state tftypes.Value, diags *diag.Diagnostics) tftypes.Value
	validate(config hcl.Attributes) []hcl.AttributeError
}

// directType answers the requests for one resource type.
type directType struct {
	provider     *clusterdProvider
	newResource  func() resource.Resource
	attributes   map[string]schema.Attribute
	valueType    tftypes.Type
	hasWriteOnly bool // it has write-only attributes
}

// listDirectTypes returns the resource types of kinds by name. Each builds its schema when it is first needed.
func (p *clusterdProvider) listDirectTypes(ctx context.Context) map[string]func() *directType {
	all := map[string]func() *directType{}
	for _, newResource := range listKindResources() {
		name := newResource().(directResource).getResourceType()
		all[name] = sync.OnceValue(func() *directType { return p.newDirectType(ctx, newResource) })
	}

	return all
}

func (p *clusterdProvider) newDirectType(ctx context.Context, newResource func() resource.Resource) *directType {
	var resp resource.SchemaResponse
	newResource().Schema(ctx, resource.SchemaRequest{}, &resp)

	t := &directType{
		provider:    p,
		newResource: newResource,
		attributes:  resp.Schema.Attributes,
		valueType:   resp.Schema.Type().TerraformType(ctx),
	}
	for _, attribute := range t.attributes {
		t.hasWriteOnly = t.hasWriteOnly || attribute.IsWriteOnly()
	}

	return t
}

// configure returns a resource for one request.
func (t *directType) configure(ctx context.Context) directResource {
	r := t.newResource().(directResource)
	if c := t.provider.cluster; c != nil { // nil until Terraform has configured the provider
		r.Configure(ctx, resource.ConfigureRequest{ProviderData: c}, &resource.ConfigureResponse{})
	}

	return r
}

// decode returns a state, plan or configuration. ok is false if it is null or invalid.
func (t *directType) decode(encoded *tfprotov6.DynamicValue) (v tftypes.Value, ok bool) {
	if encoded == nil {
		return v, false
	}

	v, err := encoded.Unmarshal(t.valueType)

	return v, err == nil && hcl.IsSet(v)
}

// encode is the reverse of decode.
func encode(t tftypes.Type, v tftypes.Value, diags *diag.Diagnostics) *tfprotov6.DynamicValue {
	encoded, err := tfprotov6.NewDynamicValue(t, v)
	if err != nil {
		diags.AddError("Cannot encode the resource", toSentence(err.Error())+" This is a bug in the provider.")
		return nil
	}

	return &encoded
}

// upgrade converts a state from JSON, also one of an earlier build. Terraform asks for this first for every resource in
// the state, so this is also where the provider learns which objects the state manages (recordManaged).
func (t *directType) upgrade(
	ctx context.Context, req *tfprotov6.UpgradeResourceStateRequest,
) *tfprotov6.UpgradeResourceStateResponse {
	if req.RawState == nil {
		return nil
	}

	r := t.configure(ctx)
	r.recordManaged(ctx, req.RawState.JSON)

	if req.Version != 0 {
		return nil
	}

	state, err := r.upgradeState(req.RawState.JSON, t.valueType)
	if err != nil {
		return nil
	}

	var diags diag.Diagnostics
	upgraded := encode(t.valueType, state, &diags)

	return &tfprotov6.UpgradeResourceStateResponse{UpgradedState: upgraded, Diagnostics: convertDiagnostics(diags)}
}

// accept accepts a valid configuration without write-only values.
// It leaves all others to the framework, which words the errors.
func (t *directType) accept(
	_ context.Context, req *tfprotov6.ValidateResourceConfigRequest,
) *tfprotov6.ValidateResourceConfigResponse {
	value, ok := t.decode(req.Config)
	if !ok {
		return nil
	}

	config := hcl.GetAttributes(value)
	for name, attribute := range t.attributes {
		isSet := !config[name].IsNull()
		isMissing := attribute.IsRequired() && !isSet
		isReadOnly := attribute.IsComputed() && !attribute.IsOptional()
		isRestricted := isReadOnly || attribute.IsWriteOnly()

		if isMissing || (isSet && isRestricted) {
			return nil
		}
	}

	if errs := t.newResource().(directResource).validate(config); len(errs) > 0 {
		return nil
	}

	return &tfprotov6.ValidateResourceConfigResponse{}
}

// read refreshes a resource of this cluster whose private data and identity are up to date, unlike those of an import.
func (t *directType) read(ctx context.Context, req *tfprotov6.ReadResourceRequest) *tfprotov6.ReadResourceResponse {
	state, ok := t.decode(req.CurrentState)

	// The ID is empty if c is nil, or the cluster has not been identified.
	c := t.provider.cluster
	if !ok || c.getID() == "" || c.isElsewhere(hcl.GetAttributes(state)) {
		return nil
	}

	var diags diag.Diagnostics

	r := t.configure(ctx)
	ref := r.getStateRef(hcl.GetAttributes(state))
	identity := encodeIdentity(ref, &diags)

	// Terraform before 1.12 sends no identity, which counts as up to date.
	sent := api.Deref(req.CurrentIdentity).IdentityData
	isIdentityCurrent := sent == nil || bytes.Equal(sent.MsgPack, api.Deref(identity).MsgPack)

	if !isIdentityCurrent || !c.isPrivateDataCurrent(req.Private, ref) {
		return nil
	}

	refreshed := encode(t.valueType, r.readState(ctx, state, &diags), &diags)

	return &tfprotov6.ReadResourceResponse{
		NewState:    refreshed,
		NewIdentity: &tfprotov6.ResourceIdentityData{IdentityData: identity},
		Private:     req.Private,
		Diagnostics: convertDiagnostics(diags),
	}
}

// encodeIdentity returns the resource identity of an object.
func encodeIdentity(ref api.Ref, diags *diag.Diagnostics) *tfprotov6.DynamicValue {
	t := tftypes.Object{AttributeTypes: map[string]tftypes.Type{"name": tftypes.String}}
	values := map[string]tftypes.Value{"name": hcl.NewString(ref.Name)}

	if ref.Namespace != "" {
		t.AttributeTypes["namespace"] = tftypes.String
		values["namespace"] = hcl.NewString(ref.Namespace)
	}

	return encode(t, tftypes.NewValue(t, values), diags)
}

// plan plans a resource that keeps its name and has no write-only attributes. The framework would only mark its
// computed attributes as unknown, and ModifyPlan sets all of them.
func (t *directType) plan(
	ctx context.Context, req *tfprotov6.PlanResourceChangeRequest,
) *tfprotov6.PlanResourceChangeResponse {
	prior, exists := t.decode(req.PriorState)
	if !exists || t.hasWriteOnly || t.provider.cluster == nil {
		return nil
	}

	if t.provider.cluster.isElsewhere(hcl.GetAttributes(prior)) {
		return nil // it belongs to another cluster, and the error about that needs the private data
	}

	proposed, stays := t.decode(req.ProposedNewState)
	config, isConfigured := t.decode(req.Config)

	isKept := func(name string) bool { return hcl.GetAttributes(proposed)[name].Equal(hcl.GetAttributes(prior)[name]) }
	if !stays || !isConfigured || !isKept("name") || !isKept("id") {
		return nil
	}

	result := resource.ModifyPlanResponse{Plan: tfsdk.Plan{Raw: proposed}}
	t.configure(ctx).ModifyPlan(ctx, resource.ModifyPlanRequest{
		Config: tfsdk.Config{Raw: config},
		State:  tfsdk.State{Raw: prior},
		Plan:   result.Plan,
	}, &result)

	// A plan that is Equal to the prior state must be encoded, too. Equal ignores the type of a null, such as that of
	// an optional variable, but Terraform rejects a plan in which that type differs from the configuration.
	resp := &tfprotov6.PlanResourceChangeResponse{
		PlannedState:    encode(t.valueType, result.Plan.Raw, &result.Diagnostics),
		PlannedPrivate:  req.PriorPrivate,
		PlannedIdentity: cmp.Or(req.PriorIdentity, noIdentity),
	}
	resp.Diagnostics = convertDiagnostics(result.Diagnostics)

	for _, at := range result.RequiresReplace {
		resp.RequiresReplace = append(resp.RequiresReplace, convertPath(at))
	}

	return resp
}

// noIdentity is the identity of resources that Terraform before 1.12 created.
var noIdentity = &tfprotov6.ResourceIdentityData{IdentityData: &tfprotov6.DynamicValue{MsgPack: []byte{msgpackNull}}}

const msgpackNull = 0xc0

// convertDiagnostics converts diagnostics of the framework to those of the protocol.
func convertDiagnostics(diags diag.Diagnostics) (converted []*tfprotov6.Diagnostic) {
	for _, d := range diags {
		c := &tfprotov6.Diagnostic{
			Severity: tfprotov6.DiagnosticSeverityWarning,
			Summary:  d.Summary(),
			Detail:   d.Detail(),
		}
		if d.Severity() == diag.SeverityError {
			c.Severity = tfprotov6.DiagnosticSeverityError
		}

		if located, ok := d.(diag.DiagnosticWithPath); ok {
			c.Attribute = convertPath(located.Path())
		}

		converted = append(converted, c)
	}

	return converted
}
