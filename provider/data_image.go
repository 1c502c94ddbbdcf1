package provider

import (
	"context"
	"fmt"

	"github.com/hashicorp/terraform-plugin-framework/datasource"
	"github.com/hashicorp/terraform-plugin-framework/datasource/schema"
	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/hcl"
)

// imageView is a loaded image.
type imageView struct {
	Namespace string `json:"namespace" doc:"Namespace that uses the image. Default: the provider's."`
	Reference string `json:"reference" doc:"Name and digest, such as web@sha256:…, for the attribute image of an app or job."`
	Digest    string `json:"digest" doc:"Current digest of the tag, such as sha256:…."`
}

// newImageData returns the data source clusterd_image.
func newImageData() datasource.DataSource {
	return &dataSource[imageView]{
		name: "image",
		doc: "Reads the current digest of an image that was loaded with `clusterd image load`, and fails if there is " +
			"none. Apps and jobs follow a loaded tag without it. Use it to pass the exact build on, or with " +
			"`depends_on` if the same apply loads the image.",
		inputs: map[string]schema.Attribute{
			"name": schema.StringAttribute{
				Required:            true,
				MarkdownDescription: "Name of the image, such as `web` or `web:1.5`. The default tag is `latest`.",
			},
			"namespace": inputNamespace,
		},
		read: readImage,
	}
}

func readImage(ctx context.Context, c *cluster, in hcl.Attributes, diags *diag.Diagnostics) *imageView {
	name, _ := in.GetString("name")
	namespace := c.getNamespace(in)

	if _, err := api.ParseImage(name); err != nil {
		diags.AddAttributeError(path.Root("name"), "Invalid image name", toSentence(err.Error()))
		return nil
	}

	images, err := c.client.ListUsableImages(ctx, namespace)
	if err != nil {
		diags.AddError("Cannot read the images of namespace "+namespace, toSentence(err.Error()))
		return nil
	}

	image, _ := api.FindLoadedImage(images, namespace, name)
	if image == nil {
		detail := fmt.Sprintf("Namespace %s has no such image. Build it, and load it:\n\n"+
			"  clusterd image load --from-docker %s -n %[1]s\n\n"+
			"If this configuration creates the namespace, first apply that with -target. "+
			"For terraform destroy, add -refresh=false.", namespace, name)
		if ofPodman, _ := api.FindLoadedImage(images, namespace, "localhost/"+name); ofPodman != nil {
			detail = fmt.Sprintf("Namespace %s has localhost/%s, as Podman calls it. Use that name.", namespace, name)
		}

		diags.AddAttributeError(path.Root("name"), "Image "+name+" is not loaded", detail)

		return nil
	}

	return &imageView{Namespace: namespace, Reference: image.Spec.Reference(), Digest: image.Spec.Digest}
}
