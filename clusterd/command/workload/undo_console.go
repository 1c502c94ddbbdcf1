package workload

import (
	"context"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// UndoApp is clusterd rollout undo for the web console. It returns the plan as text, and does not wait for the rollout.
// It refuses an app that has changed since the user has seen it, because the user has confirmed another plan.
func UndoApp(ctx context.Context, cl *client.Client, seen *api.Meta, isDryRun bool) (plan string, err error) {
	u := undoCommand{client: cl}

	found, err := u.read(ctx, cli.Query{Kind: api.Apps, Namespace: seen.Namespace, Name: seen.Name})
	if err != nil {
		return "", err
	}

	app := found[0].object
	if meta := app.GetMeta(); meta.UID != seen.UID || meta.Generation != seen.Generation {
		return "", fmt.Errorf("%s has changed meanwhile: look at it again", app.Ref())
	}

	step, err := planUndo(found[0], 0)
	if err != nil {
		return "", err
	}

	if step.restored == nil {
		return "", fmt.Errorf("%s: %s", app.Ref(), step.note)
	}

	if _, err := u.write(ctx, step, isDryRun); err != nil {
		return "", err
	}

	return step.String(), nil
}
