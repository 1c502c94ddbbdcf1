package provider

import (
	"context"
	"fmt"
	"slices"

	"github.com/hashicorp/terraform-plugin-framework/diag"
	"github.com/hashicorp/terraform-plugin-framework/path"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// checkSecretRename refuses another name for a secret whose generated value an app uses beside protected data. Such
// values stay with the name, so a database would keep its password while its clients get a new one.
//
// clusterd unprotect is no consent: users also run it to restore the data, and it lasts for an hour.
func checkSecretRename(ctx context.Context, c *cluster, previous, next *api.Secret, diags *diag.Diagnostics) {
	namespace := previous.Meta.Namespace

	isUnchanged := func(use api.ContentUse) bool {
		for key, was := range previous.Spec.Generate {
			is, exists := next.Spec.Generate[key]
			isUsed := use.Key == key || use.Key == ""

			if exists && isUsed && api.Deref(is.Version) == api.Deref(was.Version) {
				return true
			}
		}

		return false
	}

	var apps []*api.App
	var volumes []*api.Volume

	// Without an answer the plan goes on, because the previous name brings the values back.
	err := c.callForPlan(ctx, func(ctx context.Context) (err error) {
		if apps, _, err = client.Of(c.client, api.Apps).List(ctx, namespace, nil); err != nil {
			return err
		}

		volumes, _, err = client.Of(c.client, api.Volumes).List(ctx, namespace, nil)

		return err
	})
	if err != nil {
		return
	}

	for _, app := range apps {
		if !slices.ContainsFunc(app.Effective.UsesOf("secret/"+previous.Meta.Name), isUnchanged) {
			continue
		}

		mounted := app.Effective.VolumeNames(max(api.DesiredAwake(app), 1)) // a stopped app keeps its data

		for _, v := range volumes {
			isKept := hasData(v) && api.HasDeletionProtection(v)
			if !isKept || !slices.Contains(mounted, v.Meta.Name) {
				continue
			}

			diags.AddAttributeError(path.Root("name"),
				"Secret "+formatID(&previous.Meta)+" has generated values that data may depend on",
				fmt.Sprintf("Another name gets new values, but app %s has its data in volume %s. Keep the name:\n\n"+
					"  name = %q\n\nIf the app accepts new values, or the data is no longer needed, "+
					"raise version in each entry of generate, such as from none to version = 1.",
					app.Meta.Name, v.Meta.Name, previous.Meta.Name))

			return
		}
	}
}
