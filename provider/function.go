package provider

import (
	"context"

	"github.com/hashicorp/terraform-plugin-framework/attr"
	"github.com/hashicorp/terraform-plugin-framework/function"
	"github.com/hashicorp/terraform-plugin-framework/types"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Functions satisfies provider.ProviderWithFunctions.
func (*clusterdProvider) Functions(context.Context) []func() function.Function {
	return []func() function.Function{
		func() function.Function {
			return stringFunction{
				name:     "parse_image",
				argument: "image",
				result:   function.ObjectReturn{AttributeTypes: imageType},
				doc: "Parses an image reference into registry, repository, tag and digest. " +
					"Missing parts get the usual defaults: " +
					"`nginx` has the registry `docker.io`, the repository `library/nginx` and the tag `latest`.",
				eval: parseImage,
			}
		},
		func() function.Function {
			return stringFunction{
				name:     "bytes",
				argument: "memory",
				result:   function.Int64Return{},
				doc:      "Converts an amount of memory or storage, such as `64Mi` or `1Gi`, to bytes.",
				eval:     func(s string) (any, error) { return api.ParseMemory(s) },
			}
		},
		func() function.Function {
			return stringFunction{
				name:     "millicpu",
				argument: "cpu",
				result:   function.Int64Return{},
				doc:      "Converts an amount of CPU, such as `250m` or `0.5`, to thousandths of a core.",
				eval:     func(s string) (any, error) { return api.ParseCPU(s) },
			}
		},
	}
}

// stringFunction is a function with one string argument.
type stringFunction struct {
	name     string
	argument string
	doc      string
	result   function.Return
	eval     func(string) (any, error)
}

// Metadata satisfies function.Function.
func (f stringFunction) Metadata(_ context.Context, _ function.MetadataRequest, resp *function.MetadataResponse) {
	resp.Name = f.name
}

// Definition satisfies function.Function.
func (f stringFunction) Definition(_ context.Context, _ function.DefinitionRequest, resp *function.DefinitionResponse) {
	resp.Definition = function.Definition{
		Summary:             f.doc,
		MarkdownDescription: f.doc,
		Return:              f.result,
		Parameters: []function.Parameter{
			function.StringParameter{Name: f.argument, MarkdownDescription: "The string to parse."},
		},
	}
}

// Run satisfies function.Function.
func (f stringFunction) Run(ctx context.Context, req function.RunRequest, resp *function.RunResponse) {
	var in string

	resp.Error = req.Arguments.Get(ctx, &in)
	if resp.Error != nil {
		return
	}

	out, err := f.eval(in)
	if err != nil {
		resp.Error = function.NewArgumentFuncError(0, toSentence(err.Error()))
		return
	}

	resp.Error = resp.Result.Set(ctx, out)
}

// imageType is the type of the result of parse_image.
var imageType = map[string]attr.Type{
	"registry":   types.StringType,
	"repository": types.StringType,
	"tag":        types.StringType,
	"digest":     types.StringType,
}

func parseImage(s string) (any, error) {
	r, err := api.ParseImage(s)

	return types.ObjectValueMust(imageType, map[string]attr.Value{
		"registry":   types.StringValue(r.Registry),
		"repository": types.StringValue(r.Repository),
		"tag":        types.StringValue(r.Tag),
		"digest":     types.StringValue(r.Digest),
	}), err
}
