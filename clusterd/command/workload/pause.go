package workload

import (
	"cmp"
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newPauseCommand() *cobra.Command {
	return c.WithNoWait(&cobra.Command{
		Use:   "pause <namespace>",
		Short: "Stop the apps and scheduled jobs of a namespace, and keep its data",
		Long: `Stop the apps and scheduled jobs of a namespace, and keep its data.

Runs, one-off commands and rollouts in progress end first. Then clients stop
before their databases. Visitors get a page that says that the site is paused.
Terraform plans stay empty.`,
		Example:           "  clusterd pause staging",
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: c.CompleteNamespace,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			return c.setPaused(ctx, cl, args, true)
		}),
	})
}

func (c commands) newResumeCommand() *cobra.Command {
	return c.WithNoWait(&cobra.Command{
		Use:   "resume <namespace>",
		Short: "Start the apps and scheduled jobs of a paused namespace again",
		Long: `Start the apps and scheduled jobs of a paused namespace again.

Databases start before their clients. Changes that were applied during the
pause roll out now. The command fails if an app does not come back.

To continue a rollout that has failed and is paused, see clusterd rollout.`,
		Example:           "  clusterd resume staging",
		Args:              cobra.RangeArgs(1, 2),
		ValidArgsFunction: c.CompleteNamespace,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			return c.setPaused(ctx, cl, args, false)
		}),
	})
}

// setPaused pauses or resumes the namespace that args name, and waits until it has got there.
func (c commands) setPaused(ctx context.Context, cl *client.Client, args []string, isPaused bool) error {
	_, name, err := c.FindObject(ctx, args, api.Namespaces)
	if err != nil {
		return err
	}

	namespaces := client.Of(cl, api.Namespaces)

	ns, err := namespaces.Get(ctx, "", name)
	if err != nil {
		return err
	}

	if isOnlyName := args[0] == name && len(args) == 1; isOnlyName {
		if err := c.refuseNameOfApp(ctx, cl, name, isPaused); err != nil {
			return err
		}
	}

	wasRunning := !ns.Status.SkipsSchedules()
	ns.Status.Intent.Paused = isPaused

	// The namespace was just there, so it is the path that the server does not know.
	if _, err = namespaces.PutPart(ctx, ns, "intent"); api.Is(err, api.NotFound) {
		return fmt.Errorf("the servers cannot pause or resume a namespace: upgrade them first: %w", err)
	}

	switch {
	case err != nil:
		return err
	case wasRunning && !isPaused:
		fmt.Fprintf(c.Out, "%s is not paused\n", ns.Ref())
		return nil
	case c.NoWait:
		fmt.Fprintf(c.Out, "%s: requested; to follow it, run the command again without --no-wait\n", ns.Ref())
		return nil
	}

	// A token for one namespace may read it, but not watch it.
	printed := ""

	err = c.Await(ctx, func(ctx context.Context) (string, error) {
		current, err := namespaces.Get(ctx, "", name)
		if err != nil {
			return "", err
		}

		ns = current
		waitingFor, err := judgePause(ns, isPaused)

		if message := ns.Status.Pause.Message; waitingFor != "" && message != "" && message != printed {
			fmt.Fprintf(output.EscapeControls(c.Err), "%s: %s\n", ns.Status.Pause.Phase, message)
			printed = message
		}

		return waitingFor, err
	})

	switch {
	case err != nil:
		return err
	case isPaused:
		fmt.Fprintf(c.Out, "%s is paused; %s\n", ns.Ref(),
			cmp.Or(ns.Status.Pause.Message, "to resume it: "+api.ResumeCommand(name)))
	default:
		fmt.Fprintf(c.Out, "%s is resumed\n", ns.Ref())
	}

	return nil
}

// refuseNameOfApp returns an error if the name of a namespace may mean an app, as it does in docker pause.
func (c commands) refuseNameOfApp(ctx context.Context, cl *client.Client, name string, isPaused bool) error {
	var candidates []string
	if selected := c.Cluster.Namespace(); selected != name {
		candidates = append(candidates, selected)
	}

	// An app often has the name of its namespace, and a script means the namespace then.
	if isPaused && c.IsInteractive() {
		candidates = append(candidates, name)
	}

	verb, command, replicas := "start", "resume", 1
	if isPaused {
		verb, command, replicas = "stop", "pause", 0
	}

	for _, namespace := range candidates {
		if _, err := client.Of(cl, api.Apps).Get(ctx, namespace, name); err == nil {
			return fmt.Errorf("%[1]q is a namespace and an app. Nothing has changed.\n"+
				"To %[2]s all apps of the namespace: clusterd %[3]s namespace/%[1]s\n"+
				"To %[2]s only the app: clusterd scale app/%[1]s %[4]d -n %[5]s",
				name, verb, command, replicas, namespace)
		}
	}

	return nil
}

// judgePause returns what a pause or resume waits for, or "" at its end.
func judgePause(ns *api.Namespace, isPaused bool) (waitingFor string, err error) {
	pause := ns.Status.Pause
	details := "To see more: clusterd status -n " + ns.Meta.Name

	switch {
	case ns.Status.Intent.Paused != isPaused:
		return "", fmt.Errorf("%s: somebody has requested the opposite: see clusterd changes namespace/%s",
			ns.Ref(), ns.Meta.Name)
	case isPaused && pause.Phase == api.Paused:
		return "", nil
	case isPaused && pause.Phase == api.Pausing:
		return ns.Ref().String() + " to pause", nil
	case isPaused || pause.Phase == api.Pausing || pause.Phase == api.Paused:
		return cli.LeadingServer + " to act on the request", nil
	case pause.Failure != "" && pause.Phase == api.Resuming:
		return "", fmt.Errorf("%s: %s\nThe resume continues in the cluster. %s", ns.Ref(), pause.Failure, details)
	case pause.Failure != "":
		return "", fmt.Errorf("%s is resumed, but %s\n%s", ns.Ref(), pause.Failure, details)
	case pause.Phase == api.Resuming:
		return ns.Ref().String() + " to resume", nil
	}

	return "", nil
}
