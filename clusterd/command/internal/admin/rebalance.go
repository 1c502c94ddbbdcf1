package admin

import (
	"context"
	"fmt"
	"net/http"
	"net/url"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) rebalance() *cobra.Command {
	var planOnly bool
	cmd := &cobra.Command{
		Use:   "rebalance",
		Short: "Move pods to spread apps and load evenly over the nodes",
		Long: `Move pods to spread apps and load evenly over the nodes. This helps after nodes have
joined or come back.

A pod stops when its replacement is ready. At most max_parallel pods of an app move at
the same time, and no app falls below its min_available. These pods do not move: those
with volumes or ordinals, those of apps with a rollout in progress, and those on nodes
that take no new pods. With --namespace, only pods of that namespace move.`,
		Example: `  clusterd rebalance --plan
  clusterd rebalance -n shop`,
		Args: cobra.NoArgs,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			params := url.Values{"namespace": {c.Cluster.NamespaceFlag()}}
			if planOnly {
				params.Set("dry_run", "true")
			}

			var p api.Rebalance
			if err := cl.Call(ctx, http.MethodPost, "/v1/rebalance", params, nil, &p); err != nil {
				return err
			}

			out := output.EscapeControls(c.Out)
			for _, m := range p.Moves {
				fmt.Fprintln(out, m)
			}

			if len(p.Moves) == 0 {
				fmt.Fprintf(out, "Nothing to move: the fullest node has %d %% reserved, and %s.\n", p.Before, p.Message)
				return nil
			}

			fmt.Fprintf(out, "%d to move: the fullest node goes from %d %% to %d %%; %s.\n",
				len(p.Moves), p.Before, p.After, p.Message)

			if planOnly {
				return nil
			}

			return c.followMoves(ctx, cl, p.Moves)
		}),
	}
	cmd.Flags().BoolVar(&planOnly, "plan", false, "print the planned moves and do not start them")

	return cmd
}

// followMoves prints each pod that has left its node, until all have. Moves expire after
// api.MoveTimeout.
func (c commands) followMoves(ctx context.Context, cl *client.Client, moves []api.PodMove) error {
	timeoutCtx, cancel := context.WithTimeout(ctx, api.MoveTimeout)
	defer cancel()
	defer c.SetWaiting("")

	pending := map[string]bool{} // by UID of the pod
	for _, m := range moves {
		pending[m.UID] = true
	}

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
				"%d of %d pods did not move: their replacements were not ready within %s; to see the reason: clusterd why pod/<name>",
				len(pending), len(moves), api.MoveTimeout,
			)
		case err != nil:
			if err := backoff.Wait(timeoutCtx, err); err != nil && timeoutCtx.Err() == nil {
				return err
			}

			continue
		}

		backoff.Reset()

		running := map[string]bool{}
		for _, pod := range all {
			running[pod.Meta.UID] = !pod.Meta.IsDeleting() && !pod.Status.Phase.HasEnded()
		}

		waitReason := ""
		for _, m := range moves {
			switch {
			case !pending[m.UID]:
			case !running[m.UID]:
				delete(pending, m.UID)
				fmt.Fprintf(output.EscapeControls(c.Err), "%s/%s has left %s (%d of %d)\n",
					m.Namespace, m.Pod, m.From, len(moves)-len(pending), len(moves))
			case waitReason == "":
				waitReason = fmt.Sprintf("%s/%s to leave %s", m.Namespace, m.Pod, m.From)
			}
		}

		c.SetWaiting(waitReason)

		if len(pending) == 0 {
			fmt.Fprintf(c.Out, "%d moved\n", len(moves))
			return nil
		}

		select {
		case <-timeoutCtx.Done():
		case <-time.After(time.Second):
		}
	}
}
