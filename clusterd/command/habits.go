package command

import (
	"context"
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/habit"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
)

// meetHabit handles a command line that has failed with err, and may be one of kubectl, Docker or Nomad. It runs our
// form of a line that only reads. For any other, it returns an error that shows our form.
func meetHabit(ctx context.Context, env *cli.Env, args []string, err error) error {
	isRefused := cli.IsUsage(err) && !errors.As(err, new(*credentials.Error))
	if !isRefused && !cli.IsMissing(err) {
		return err
	}

	answer, ok := habit.Translate(Tree(), args, env.Cluster.Namespace())

	switch {
	case !ok:
		return err
	// A script may rely on the exit code of a missing object, such as an app that is named like a kind.
	case !isRefused, len(answer.Run) == 0 && !answer.IsForeign:
		return cli.WithAdvice(err, answer.Text)
	case len(answer.Run) == 0:
		return cli.Usagef("clusterd does this in another way. Nothing has changed.\n%s", answer.Text)
	}

	for _, args := range answer.Run {
		fmt.Fprintln(output.EscapeControls(env.Err), "Running:", habit.Format(args))

		env.Format = output.Text // the refused line may have set it
		if err := run(ctx, env, args); err != nil {
			return err
		}
	}

	return nil
}
