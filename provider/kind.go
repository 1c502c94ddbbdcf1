package provider

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"
	"github.com/hashicorp/terraform-plugin-framework/resource"
	"github.com/hashicorp/terraform-plugin-framework/resource/identityschema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/planmodifier"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringdefault"
	"github.com/hashicorp/terraform-plugin-framework/resource/schema/stringplanmodifier"
	"github.com/hashicorp/terraform-plugin-framework/tfsdk"
	"github.com/hashicorp/terraform-plugin-framework/types"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// kindResource implements the resources of all kinds. Its attributes are derived
// from the kind's spec. The fields hold what differs between kinds.
type kindResource[O api.Any] struct {
	kind *api.Kind[O]
	// hclNames maps spec fields to attributes with another name.
	// The name "-" means that the field has no attribute.
	hclNames map[string]string
	// writeOnly handles write-only attributes. It is nil for kinds without any.
	writeOnly writeOnlyHandler[O]
	// options are attributes that only control apply. The cluster does not store them.
	options map[string]schema.Attribute
	// computed are the attributes that the cluster sets.
	computed map[string]computedAttribute[O]
	// computedMap is the attribute with a map that the cluster sets, if the kind has one.
	computedMap *computedMap[O]
	// checkOptions returns the errors in the options.
	checkOptions func(hcl.Attributes) []hcl.AttributeError
	// follow waits until the cluster runs what a written object declares.
	follow func(context.Context, *kindResource[O], O) *failure
	// findDelay returns how long the cluster holds up a change on purpose, which extends the default timeout. It may
	// be nil.
	findDelay func(context.Context, *kindResource[O], O) time.Duration
	// hasNeverWorked reports whether the first rollout, run or setup of an object has failed or not ended, and none
	// has succeeded. It may be nil.
	hasNeverWorked func(O) bool
	// checkUpdate adds the diagnostics of this kind about a planned update. It may be nil.
	checkUpdate func(context.Context, *kindResource[O], change[O], *diag.Diagnostics)
	// checkWritten returns the problem of an object that apply has just written, or nil. Only the outcome Failed is an
	// error.
	checkWritten func(context.Context, *kindResource[O], O) *failure
	// usesContents reports whether a stored object refers to configs or secrets, which may be missing. It may be nil.
	usesContents func(O) bool
	// findProblem returns why an object does not run as declared although the cluster
	// has its declaration, such as a failed rollout. It returns nil if nothing is wrong.
	findProblem func(O) *failure
	// retry restarts a failed rollout or run, and returns the object once it has started.
	// It is nil for kinds where apply can only wait.
	retry func(context.Context, *kindResource[O], O) (O, error)
	// customTimeouts is the type of the attribute timeouts, if the default does not fit.
	customTimeouts reflect.Type
	// awaitObject waits until the object exists, and returns it. It is set only for nodes,
	// which the machines create.
	awaitObject func(ctx context.Context, r *kindResource[O], declared O, plan hcl.Attributes) (O, error)
	// prepareDeletion runs before an object is deleted.
	prepareDeletion func(context.Context, *kindResource[O], O) error
	// checkHandover returns an error if a resource must not be destroyed although another state manages its object.
	checkHandover func(context.Context, *kindResource[O], O) error
	// renameDoc is added to the documentation of name. It describes how to rename an object.
	renameDoc string
	// describeBlocker returns what the deletion of an object is waiting for.
	describeBlocker func(O) string

	cluster *cluster
	objects *client.Editor[O]
	// movedTags has the image references to which a write gives another digest. Only withDigests sets it.
	movedTags map[string]bool
	// sendProgress shows the progress of a wait to the user. It is nil except in actions:
	// Terraform shows no progress of resources.
	sendProgress func(message string)
}

// unfinished is the attribute that shows what failed or has not ended since the last
// apply. Without it, a second apply would have no changes and report success.
const unfinished = "unfinished"

// canResume reports whether an apply can retry or wait for what an earlier apply left
// unfinished.
func (r *kindResource[O]) canResume() bool { return r.findProblem != nil && r.follow != nil }

// computedAttribute is an attribute that the cluster sets. value returns "" while it is
// not known. For a planned object, value returns what follows from the plan. setBy is
// the attribute with which users can set it, if there is one. A change of an attribute in
// changesWith makes it unknown.
type computedAttribute[O api.Any] struct {
	doc         string
	value       func(O) string
	setBy       string
	changesWith []string
	derivedFrom []string // attributes that must be known before value can be planned

	// isAbsent, which may be nil, reports whether the cluster leaves the value empty for an object. It depends on
	// the attributes absentBy.
	isAbsent func(O) bool
	absentBy []string

	// plan, which may be nil, returns the planned value instead of these rules.
	plan func(change[O]) tftypes.Value
	// isStillValid, which may be nil, reports whether the value in prior stays, although o has another one.
	isStillValid func(r *kindResource[O], o O, prior hcl.Attributes) bool
}

// writeOnlyHandler plans and reads the write-only attributes of a kind.
type writeOnlyHandler[O api.Any] interface {
	// plan sets the computed attributes that show a change of write-only attributes.
	plan(ctx context.Context, r *kindResource[O], plan, prior, config hcl.Attributes, diags *diag.Diagnostics)
	// complete adds the write-only values to a planned object.
	complete(o O, plan, prior, config hcl.Attributes)
}

// getSpecType returns the type of the kind's spec.
func (r *kindResource[O]) getSpecType() reflect.Type { return r.kind.Info().Spec }

func (r *kindResource[O]) isNamespaced() bool { return r.kind.Scope == api.Namespaced }

func (r *kindResource[O]) isNode() bool { return r.kind.Name == api.Nodes.Name }

// formatObject returns the kind and the name of an object for messages: app shop/web.
func (r *kindResource[O]) formatObject(m *api.Meta) string {
	return strings.ToLower(r.kind.Name) + " " + m.FormatID()
}

// getResourceType returns the name of the resource type: clusterd_app.
func (r *kindResource[O]) getResourceType() string {
	return api.ResourceType(r.kind.Name)
}

// Metadata satisfies resource.Resource.
func (r *kindResource[O]) Metadata(_ context.Context, _ resource.MetadataRequest, resp *resource.MetadataResponse) {
	resp.TypeName = r.getResourceType()
}

// Schema satisfies resource.Resource.
func (r *kindResource[O]) Schema(_ context.Context, _ resource.SchemaRequest, resp *resource.SchemaResponse) {
	attrs := hcl.BuildAttributes(r.getSpecType())
	for field := range r.hclNames {
		delete(attrs, field) // the options define it under its other name
	}

	attrs["id"] = schema.StringAttribute{
		Computed:            true,
		PlanModifiers:       []planmodifier.String{stringplanmodifier.UseStateForUnknown()},
		MarkdownDescription: "ID for `terraform import`.",
	}
	attrs["name"] = r.buildNameAttribute()

	if r.isNamespaced() {
		attrs["namespace"] = schema.StringAttribute{
			Optional:            true,
			Computed:            true,
			MarkdownDescription: "Namespace of the object. Default: the provider's. Changing it replaces the object.",
		}
	}

	attrs["labels"] = schema.MapAttribute{
		Optional:            true,
		ElementType:         types.StringType,
		MarkdownDescription: "Key/value pairs by which objects can be selected.",
	}
	attrs["adopt"] = schema.BoolAttribute{
		Optional: true,
		MarkdownDescription: "Take over an existing object of this name that another Terraform configuration " +
			"manages, instead of failing. The other configuration can then no longer change or delete the object. " +
			"You do not need this when one resource replaces another resource in the same state. Default: `false`.",
	}
	attrs["claim"] = schema.StringAttribute{
		Computed: true,
		MarkdownDescription: "An ID that marks the object as managed by this resource, so that two configurations " +
			"cannot overwrite each other. The resource updates or deletes the object only while the object has this " +
			"claim. The first apply after an import sets a new claim.",
	}
	attrs[clusterID] = clusterIDAttribute
	attrs["timeouts"] = schema.DynamicAttribute{
		Optional: true,
		MarkdownDescription: "How long apply waits, as durations such as `45s` or `10m`. " +
			hcl.DescribeKeys(r.getTimeoutsType()),
	}
	maps.Copy(attrs, r.options)

	if r.canResume() {
		var exception string
		if r.options["wait"] != nil {
			exception = ", unless `wait = false`"
		}

		attrs[unfinished] = schema.StringAttribute{
			Computed: true,
			MarkdownDescription: "Work that failed or is still in progress, although the cluster has accepted your " +
				"configuration. Examples are a rollout, a job's run, and the move of a volume. The next apply " +
				"retries the work or waits for it" + exception + ". Null if there is none.",
		}
	}

	for name, f := range r.computed {
		attrs[name] = schema.StringAttribute{Computed: true, MarkdownDescription: f.doc}
	}

	if m := r.computedMap; m != nil {
		attrs[m.name] = schema.MapAttribute{Computed: true, ElementType: types.StringType, MarkdownDescription: m.doc}
	}

	resp.Schema = schema.Schema{MarkdownDescription: r.kind.Doc, Attributes: attrs}
}

func (r *kindResource[O]) buildNameAttribute() schema.Attribute {
	if only := r.kind.OnlyName; only != "" {
		return schema.StringAttribute{
			Optional:            true,
			Computed:            true,
			Default:             stringdefault.StaticString(only),
			MarkdownDescription: "Always `" + only + "`.",
		}
	}

	doc := "Name of the object, unique for this resource type in the cluster"
	if r.isNamespaced() {
		doc = "Name of the object, unique for this resource type in the namespace"
	}

	doc += ". Use lower-case letters, digits and dashes. Changing the name replaces the object. " + r.renameDoc

	return schema.StringAttribute{
		Required:            true,
		PlanModifiers:       []planmodifier.String{stringplanmodifier.RequiresReplace()},
		MarkdownDescription: strings.TrimSpace(doc),
	}
}

// followTimeouts are the timeouts of kinds with follow, and deleteTimeouts those of
// other kinds.
type (
	followTimeouts struct {
		Create api.Duration `json:"create,omitempty" doc:"How long apply waits after the creation, such as for the first rollout of an app." default:"30m"`
		Update api.Duration `json:"update,omitempty" doc:"How long apply waits after a change, such as for a rollout. An app's update.auto_promote is added to the default." default:"30m"`
		deleteTimeouts
	}
	deleteTimeouts struct {
		Delete api.Duration `json:"delete,omitempty" doc:"Timeout of the deletion." default:"10m"`
	}
)

func (r *kindResource[O]) getTimeoutsType() reflect.Type {
	if r.customTimeouts != nil {
		return r.customTimeouts
	}

	if r.follow != nil {
		return reflect.TypeFor[followTimeouts]()
	}

	return reflect.TypeFor[deleteTimeouts]()
}

// IdentitySchema satisfies resource.ResourceWithIdentity.
func (r *kindResource[O]) IdentitySchema(
	_ context.Context, _ resource.IdentitySchemaRequest, resp *resource.IdentitySchemaResponse,
) {
	attrs := map[string]identityschema.Attribute{"name": identityschema.StringAttribute{RequiredForImport: true}}
	if r.isNamespaced() {
		attrs["namespace"] = identityschema.StringAttribute{OptionalForImport: true}
	}

	resp.IdentitySchema = identityschema.Schema{Attributes: attrs}
}

// Configure satisfies resource.ResourceWithConfigure.
func (r *kindResource[O]) Configure(_ context.Context, req resource.ConfigureRequest, _ *resource.ConfigureResponse) {
	if c, ok := req.ProviderData.(*cluster); ok {
		r.cluster = c
		if c.client != nil { // nil while the provider's configuration is unknown
			r.objects = client.Edit(c.client, r.kind)
		}
	}
}

// readObject converts the attributes of a resource to an API object. The decoder lists
// the unknown values and the errors.
func (r *kindResource[O]) readObject(v hcl.Attributes) (O, *hcl.Decoder) {
	// A state or plan may hold values in other types than a configuration must use. Lenient accepts those.
	dec := &hcl.Decoder{Lenient: true}
	return r.decodeObject(v, dec), dec
}

// decodeObject converts the attributes of a resource to an API object with the given decoder.
func (r *kindResource[O]) decodeObject(v hcl.Attributes, dec *hcl.Decoder) O {
	o := r.kind.Make()
	m := o.GetMeta()

	dec.Decode(v["name"], &m.Name, path.Root("name"))
	dec.Decode(v["namespace"], &m.Namespace, path.Root("namespace"))
	dec.Decode(v["labels"], &m.Labels, path.Root("labels"))
	dec.DecodeFields(v, o.GetSpec(), r.hclNames)

	m.Name = cmp.Or(m.Name, r.kind.OnlyName)

	return o
}

// buildState converts an API object to the attributes of a resource. Attributes that the
// cluster does not store, such as timeouts, are copied from prior: the plan or the state.
func (r *kindResource[O]) buildState(o O, prior hcl.Attributes, t tftypes.Type) tftypes.Value {
	attrs := t.(tftypes.Object).AttributeTypes
	out := maps.Clone(prior)
	maps.Copy(out, hcl.EncodeFields(o.GetSpec(), attrs, prior))

	out["id"] = hcl.NewString(o.GetMeta().FormatID())
	out["name"] = hcl.NewString(o.GetMeta().Name)
	if r.isNamespaced() {
		out["namespace"] = hcl.NewString(o.GetMeta().Namespace)
	}

	out["labels"] = hcl.EncodeMap(o.GetMeta().Labels, attrs["labels"], prior["labels"])
	for name, f := range r.computed {
		out[name] = hcl.NewString(f.value(o))

		differs := hcl.IsSet(prior[name]) && !out[name].Equal(prior[name])
		if differs && f.isStillValid != nil && f.isStillValid(r, o, prior) {
			out[name] = prior[name]
		}
	}

	if m := r.computedMap; m != nil {
		out[m.name] = m.value(o, prior[m.name])
	}

	// The claim marks this resource as the manager of the object. An import cannot write one, so its claim is pending
	// until the next apply. A known claim stays as it is, so that a takeover by another state shows as a difference.
	switch isImported := prior["id"].IsNull(); {
	case isImported:
		out["claim"] = newPendingClaim(o.GetMeta())
	case !prior["claim"].IsKnown():
		out["claim"] = newClaimValue(o.GetMeta())
	}

	// The first ID stays, so that the provider notices when the state is used with another cluster.
	if !hcl.IsSet(prior[clusterID]) {
		out[clusterID] = hcl.NewString(r.cluster.getID())
	}

	return tftypes.NewValue(t, map[string]tftypes.Value(out))
}

// ImportState satisfies resource.ResourceWithImportState. The ID is namespace/name, or a
// name in the provider's namespace. An identity works, too.
func (r *kindResource[O]) ImportState(
	ctx context.Context, req resource.ImportStateRequest, resp *resource.ImportStateResponse,
) {
	namespace, name, qualified := strings.Cut(req.ID, "/")
	if !qualified || !r.isNamespaced() {
		namespace = ""
		name = req.ID
	}

	if req.ID == "" && req.Identity != nil {
		namespace, name = r.readIdentity(ctx, req.Identity, &resp.Diagnostics)
	}

	if r.isNamespaced() && namespace == "" && r.cluster != nil {
		namespace = r.cluster.namespace
	}

	isNamespaceValid := !r.isNamespaced() || api.CheckName(namespace) == nil
	if !isNamespaceValid || api.CheckName(name) != nil {
		want := "name"
		if r.isNamespaced() {
			want = "namespace/name, such as default/web"
		}

		resp.Diagnostics.AddError("Invalid import ID", fmt.Sprintf("The ID must be %s, got %q.", want, req.ID))

		return
	}

	resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("name"), name)...)

	if r.isNamespaced() {
		resp.Diagnostics.Append(resp.State.SetAttribute(ctx, path.Root("namespace"), namespace)...)
	}

	r.setIdentity(ctx, resp.Identity, &api.Meta{Namespace: namespace, Name: name}, &resp.Diagnostics)
}

// readIdentity returns the object that a resource identity names. The namespace may be empty.
func (r *kindResource[O]) readIdentity(
	ctx context.Context, identity *tfsdk.ResourceIdentity, diags *diag.Diagnostics,
) (namespace, name string) {
	var namespaceValue, nameValue types.String
	diags.Append(identity.GetAttribute(ctx, path.Root("name"), &nameValue)...)

	if r.isNamespaced() {
		diags.Append(identity.GetAttribute(ctx, path.Root("namespace"), &namespaceValue)...)
	}

	return namespaceValue.ValueString(), nameValue.ValueString()
}
