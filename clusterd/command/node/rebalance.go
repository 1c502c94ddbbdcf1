package node

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

func (c commands) newRebalanceCommand() *cobra.Command {
	var isDryRun bool

	cmd := &cobra.Command{
		Use:   "rebalance",
		Short: "Move pods to spread apps and load evenly over the nodes",
		Long: `Move pods to spread apps and load evenly over the nodes. This helps after nodes have
joined or come back.

A pod stops when its replacement is ready. At most max_parallel pods of an app move at
the same time, and no app falls below its min_available. These pods do not move: those
with volumes or ordinals, those of apps with a rollout in progress, and those on nodes
that take no new pods. With --namespace, only pods of that namespace move.`,
		Example: `  clusterd rebalance --dry-run
  clusterd rebalance -n shop`,
		Args: cobra.NoArgs,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			if c.IsJSON() && !isDryRun {
				return cli.Usagef("-o json needs --dry-run")
			}

			// Only an explicit --namespace limits the moves. Without it, pods of all namespaces may move.
			params := url.Values{"namespace": {c.Cluster.NamespaceFlag()}}
			if isDryRun {
				params.Set("dry_run", "true")
			}

			var plan api.Rebalance
			if err := cl.Call(ctx, http.MethodPost, "/v1/rebalance", params, nil, &plan); err != nil {
				return err
			}

			if c.IsJSON() {
				return c.PrintJSON(plan)
			}

			printRebalance(output.EscapeControls(c.Out), plan)

			if isDryRun || c.NoWait || len(plan.Moves) == 0 {
				return nil
			}

			return c.followMoves(ctx, cl, plan.Moves)
		}),
	}

	cmd.Flags().BoolVar(&isDryRun, "dry-run", false, "only show the planned moves")

	return c.WithOutput(c.WithNoWait(cmd))
}

func printRebalance(out io.Writer, plan api.Rebalance) {
	if len(plan.Moves) == 0 {
		fmt.Fprintf(out, "Nothing to move: the fullest node has %d %% reserved, and %s.\n", plan.Before, plan.Message)
		return
	}

	for _, move := range plan.Moves {
		fmt.Fprintln(out, move)
	}

	fmt.Fprintf(out, "%d to move: the fullest node goes from %d %% to %d %%; %s.\n",
		len(plan.Moves), plan.Before, plan.After, plan.Message)
}

// followMoves prints each pod that has left its node, until all have. Moves expire after
// api.MoveTimeout.
func (c commands) followMoves(ctx context.Context, cl *client.Client, moves []api.PodMove) error {
	timeoutCtx, cancel := context.WithTimeout(ctx, api.MoveTimeout)
	defer cancel()
	defer c.SetWaiting("")

	pending := moves
	pods := client.Of(cl, api.Pods)
	backoff := c.NewBackoff()
	for {
		all, _, err := pods.List(timeoutCtx, "", nil)
		switch {
		case ctx.Err() != nil:
			fmt.Fprintln(c.Err, "The moves continue.")
			return ctx.Err()
		case timeoutCtx.Err() != nil:
			return fmt.Errorf(
				"%d of %d pods did not move: their replacements were not ready within %s; "+
					"to see the reason: clusterd why pod/<name>",
				len(pending),
				len(moves),
				api.MoveTimeout,
			)
		case err != nil:
			// If the context has ended, the next round reports why.
			if err := backoff.Wait(timeoutCtx, err); err != nil && timeoutCtx.Err() == nil {
				return err
			}

			continue
		}

		backoff.Reset()

		pending = c.reportFinishedMoves(pending, len(moves), all)
		if len(pending) == 0 {
			c.SetWaiting("")
			fmt.Fprintf(c.Out, "%d moved\n", len(moves))

			return nil
		}

		next := pending[0]
		c.SetWaiting(fmt.Sprintf("%s/%s to leave %s", next.Namespace, next.Pod, next.From))

		_ = wait.Sleep(timeoutCtx, time.Second) // the next round reports why the context has ended
	}
}

// reportFinishedMoves prints the pending moves whose pod no longer runs, and returns the others.
func (c commands) reportFinishedMoves(pending []api.PodMove, total int, pods []*api.Pod) (left []api.PodMove) {
	isRunning := map[string]bool{} // by UID
	for _, pod := range pods {
		isRunning[pod.Meta.UID] = !pod.Meta.IsDeleting() && !pod.Status.Phase.HasEnded()
	}

	finished := total - len(pending)

	for _, move := range pending {
		if isRunning[move.UID] {
			left = append(left, move)
			continue
		}

		finished++
		fmt.Fprintf(output.EscapeControls(c.Err), "%s/%s has left %s (%d of %d)\n",
			move.Namespace, move.Pod, move.From, finished, total)
	}

	return left
}
