package workload

import (
	"context"
	"encoding/json"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/follow"
)

func (c commands) newScaleCommand() *cobra.Command {
	return c.WithNoWait(&cobra.Command{
		Use:   "scale <app> <replicas>",
		Short: "Change the number of pods of an app",
		Long: `Change the number of pods of an app.

Make the same change in your Terraform configuration: otherwise the next
terraform apply reverts it.

An autoscaled app accepts only 0, which removes its scale until that apply.`,
		Example:           "  clusterd scale web 5",
		Args:              cobra.ExactArgs(2),
		ValidArgsFunction: c.CompleteObjects(api.Apps),
		RunE: func(cmd *cobra.Command, args []string) error {
			replicas, err := strconv.Atoi(args[1])
			if err != nil || replicas < 0 {
				return cli.Usagef("the number of replicas must be a whole number, 0 or more, got %q", args[1])
			}

			return c.runForApp(cmd.Context(), args[:1], func(a *appCommand, ctx context.Context) error {
				return a.scale(ctx, replicas)
			})
		},
	})
}

func (a *appCommand) scale(ctx context.Context, replicas int) error {
	switch {
	case api.Deref(a.app.Spec.PerNode):
		return fmt.Errorf("%s: cannot scale an app that sets per_node: change its Terraform configuration", a.app.Ref())
	case a.app.Spec.Scale != nil && replicas > 0:
		return fmt.Errorf("%s is autoscaled: change scale in its Terraform configuration, or stop it with 0 replicas",
			a.app.Ref())
	}

	// The spec stays raw JSON, so that it keeps the fields that this version of the CLI does not know.
	return a.replaceSpec(ctx, func(spec json.RawMessage) (json.RawMessage, error) {
		fields := map[string]json.RawMessage{}
		if err := json.Unmarshal(spec, &fields); err != nil {
			return nil, fmt.Errorf("decode the declared spec: %w", err)
		}

		delete(fields, "scale")
		fields["replicas"] = json.RawMessage(strconv.Itoa(replicas))

		return json.Marshal(fields)
	})
}

func (c commands) newRestartCommand() *cobra.Command {
	var pull bool

	restart := func(a *appCommand, ctx context.Context) error {
		if pull {
			return a.resolveImages(ctx)
		}

		return a.restart(ctx)
	}

	cmd := c.newAppCommand("restart", "Replace the pods of an app by new ones with the same spec", restart)
	cmd.Long = `Replace the pods of an app by new ones with the same spec and the same images.

The restart is a rollout: it respects the app's update settings and rolls back if the
new pods fail. The declared spec does not change, so Terraform shows no difference.

With --pull, the tags of the app's images are resolved again. The pods are replaced
only if a tag points to a new image.`
	cmd.Example = `  clusterd restart web
  clusterd restart web --pull`
	cmd.Flags().BoolVar(&pull, "pull", false,
		"resolve image tags again, and replace the pods only if an image has changed")

	return c.WithNoWait(cmd)
}

// restart requests a restart, and follows its rollout.
func (a *appCommand) restart(ctx context.Context) error {
	written, err := a.setIntent(ctx, func(intent *api.Intent) { intent.Restart = api.Now() })
	if err != nil {
		return err
	}

	return a.followRollout(ctx, written, follow.OfRestart(written.Status.Intent))
}

// resolveImages resolves the tags of the app's images again, and follows the rollout if a
// digest has changed.
func (a *appCommand) resolveImages(ctx context.Context) error {
	apps := client.Edit(a.client, api.Apps)

	declared, err := apps.GetDeclared(ctx, a.app.Meta.Namespace, a.app.Meta.Name)
	if err != nil {
		return err
	}

	written, err := apps.RefreshImages(ctx, declared, declared.Meta.Generation)
	if err != nil {
		return err
	}

	if written.Meta.Generation == declared.Meta.Generation {
		fmt.Fprintf(a.Out, "%s: its images are up to date, no pod is replaced\n", a.app.Ref())
		return nil
	}

	before := api.DigestsOf(a.app.Spec.PodTemplate, a.app.Effective.PodTemplate)
	after := api.DigestsOf(written.Spec.PodTemplate, written.Effective.PodTemplate)
	printChanges(a.Err, diff.Maps(before, after, "digest"))

	return a.followGeneration(ctx, written)
}
