package provider

import (
	"context"
	"maps"
	"reflect"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-go/tftypes"

	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// dataSource implements a data source. Its computed attributes are the fields of V.
type dataSource[V any] struct {
	name    string
	doc     string
	inputs  map[string]schema.Attribute
	read    func(context.Context, *cluster, hcl.Attributes, *diag.Diagnostics) *V
	cluster *cluster
}

// Metadata satisfies datasource.DataSource.
func (d *dataSource[V]) Metadata(_ context.Context, req datasource.MetadataRequest, resp *datasource.MetadataResponse) {
	resp.TypeName = req.ProviderTypeName + "_" + d.name
}

// Schema satisfies datasource.DataSource.
func (d *dataSource[V]) Schema(_ context.Context, _ datasource.SchemaRequest, resp *datasource.SchemaResponse) {
	attrs := hcl.BuildDataAttributes(reflect.TypeFor[V]())
	maps.Copy(attrs, d.inputs)
	resp.Schema = schema.Schema{MarkdownDescription: d.doc, Attributes: attrs}
}

// Configure satisfies datasource.DataSourceWithConfigure.
func (d *dataSource[V]) Configure(_ context.Context, req datasource.ConfigureRequest, _ *datasource.ConfigureResponse) {
	d.cluster, _ = req.ProviderData.(*cluster)
}

// Read satisfies datasource.DataSource.
func (d *dataSource[V]) Read(ctx context.Context, req datasource.ReadRequest, resp *datasource.ReadResponse) {
	if !d.cluster.hasClient() {
		resp.Diagnostics.AddError("The cluster is not known yet",
			"This data source is read during plan, while the provider's address, token or CA certificate is unknown. "+
				"Set its depends_on to the resources that create the cluster, so that it is read during apply.")

		return
	}

	in := hcl.GetAttributes(req.Config.Raw)

	v := d.read(ctx, d.cluster, in, &resp.Diagnostics)
	if resp.Diagnostics.HasError() {
		return
	}

	t := resp.State.Schema.Type().TerraformType(ctx)
	out := maps.Clone(in)
	maps.Copy(out, hcl.EncodeFields(v, t.(tftypes.Object).AttributeTypes, nil))
	resp.State.Raw = tftypes.NewValue(t, map[string]tftypes.Value(out))
}
