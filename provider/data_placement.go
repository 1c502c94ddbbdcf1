package provider

import (
	"context"
	"net/url"
	"reflect"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/diag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// placementInput has the resources and the placement that pods request.
type placementInput struct {
	Replicas  *int           `json:"replicas"`
	CPU       api.CPU        `json:"cpu"`
	Memory    api.Memory     `json:"memory"`
	Placement *api.Placement `json:"placement"`
}

// placementView is where the scheduler would place the pods.
type placementView struct {
	Namespace string              `json:"namespace" doc:"Namespace of the pods. Default: the provider's."`
	Fits      int                 `json:"fits" doc:"Number of pods that the scheduler could place now."`
	Message   string              `json:"message" doc:"Human-readable reason why the others do not fit; empty if all fit."`
	Nodes     map[string]nodeFits `json:"nodes" doc:"All nodes by name."`
}

type nodeFits struct {
	Fits   bool   `json:"fits" doc:"Whether another one of the pods fits on the node now."`
	Reason string `json:"reason" doc:"Human-readable reason why it does not."`
}

// newPlacementData returns the data source clusterd_placement.
func newPlacementData() datasource.DataSource {
	return &dataSource[placementView]{
		name: "placement",
		doc: "Asks the scheduler where pods would run now, and why they do not fit on other nodes. " +
			"It reserves no resources.",
		inputs: map[string]schema.Attribute{
			"namespace": inputNamespace,
			"replicas":  schema.NumberAttribute{Optional: true, MarkdownDescription: "Number of pods. Default: `1`."},
			"cpu": schema.StringAttribute{
				Optional:            true,
				MarkdownDescription: "CPU request of each pod, such as `500m`. Default: the namespace's.",
			},
			"memory": schema.StringAttribute{
				Optional:            true,
				MarkdownDescription: "Memory request of each pod, such as `256Mi`. Default: the namespace's.",
			},
			"placement": schema.DynamicAttribute{
				Optional: true,
				MarkdownDescription: "Placement rules, as in `clusterd_app`. " +
					hcl.DescribeKeys(reflect.TypeFor[api.Placement]()),
			},
		},
		read: readPlacement,
	}
}

func readPlacement(ctx context.Context, c *cluster, in hcl.Attributes, diags *diag.Diagnostics) *placementView {
	var input placementInput
	var d hcl.Decoder
	d.DecodeFields(in, &input, nil) // nil: each attribute has the name of its field

	for _, e := range d.Errors {
		addAttributeError(e, diags)
	}

	if diags.HasError() {
		return nil
	}

	view := &placementView{Namespace: c.getNamespace(in), Nodes: map[string]nodeFits{}}

	// Ask for the plan of an app that is never created.
	app := &api.App{Kind: api.Apps.Name, Meta: api.Meta{Name: "placement-is-asked", Namespace: view.Namespace}}
	app.Spec.Image = "any"
	app.Spec.Replicas = input.Replicas
	app.Spec.CPU = input.CPU
	app.Spec.Memory = input.Memory
	app.Spec.Placement = input.Placement

	plan, err := client.Edit(c.client, api.Apps).Plan(ctx, app, url.Values{"nodes": {"true"}})
	switch {
	case err != nil:
		diags.AddError("Cannot plan the placement", toSentence(err.Error()))
		return nil
	case len(plan.Errors) > 0:
		for _, e := range plan.Errors {
			at := hcl.ToAttributePath(e.Path, reflect.TypeFor[api.AppSpec]())
			diags.AddAttributeError(toVisiblePath(at), "Invalid value", toSentence(e.Message))
		}

		return nil
	case plan.FindRejection() != nil:
		// The cluster would reject the app now. That is an answer, not an error: no pod fits.
		view.Message = plan.FindRejection().Message
		return view
	case plan.Placement == nil: // the server has made no forecast
		return view
	}

	view.Fits = plan.Placement.Fits
	view.Message = plan.Placement.Message
	for name, why := range plan.Placement.Nodes {
		view.Nodes[name] = nodeFits{Fits: why == "", Reason: why}
	}

	return view
}
