package inspect

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

func (c commands) newWhyCommand() *cobra.Command {
	var connection connectionFlags

	explainObject := c.RunForObject(c.FindOneObject, func(ctx context.Context, cl *client.Client, q cli.Query) error {
		ref := q.Ref()
		if connection != (connectionFlags{}) {
			return c.printConnection(ctx, cl, ref, connection)
		}

		x, err := getExplanation(ctx, cl, ref, url.Values{"requests": {"true"}, "errors": {"true"}})
		if err != nil {
			return err
		}

		if c.IsJSON() {
			return c.PrintJSON(x)
		}

		printExplanation(output.EscapeControls(c.Out), x, readLastChange(ctx, cl, ref))

		return nil
	})

	listProblems := c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
		return c.printStatus(ctx, cl, cli.TimeFlag{})
	})

	return c.WithOutput(connection.addTo(&cobra.Command{
		Use:   "why [[kind] <name>]",
		Short: "Explain the state of an app, job, pod, service or route, and how to fix it",
		Long: `Explain the state of an app, job, pod, service or route, and how to fix it.

For a route, and an app behind one, it also prints the requests, errors and latency
of the last three minutes. It quotes a recent error from the log of one pod, and the
last change of the object in the past day.

Without a name, list the problems of the cluster, like clusterd status. With a name,
the exit code is 0 in any state of the object.`,
		Example: `  clusterd why web
  clusterd why app/web
  clusterd why job/report
  clusterd why route/shop
  clusterd why pod/web-x7k2pa-1
  clusterd why app/db --from app/web --port 5432
  clusterd why app/web --to api.example.com`,
		Args:              cobra.MaximumNArgs(2),
		ValidArgsFunction: c.CompleteObjects(),
		RunE: func(cmd *cobra.Command, args []string) error {
			switch {
			case len(args) > 0:
				c.AllowStaleReads()
				return explainObject(cmd, args)
			case connection != (connectionFlags{}):
				return cli.Usagef("--from, --to and --port need an object, such as clusterd why app/db --from app/web")
			}

			return listProblems(cmd, args)
		},
	}))
}

func getExplanation(
	ctx context.Context, c *client.Client, ref api.Ref, query url.Values,
) (x api.Explanation, err error) {
	k, err := api.Lookup(ref.Kind)
	if err != nil {
		return x, err
	}

	if !explain.IsSupported(ref.Kind) {
		kind := strings.ToLower(ref.Kind)

		return x, cli.Usagef(
			"clusterd why supports apps, jobs, pods, services and routes, not %s; use clusterd describe %s %s",
			k.Info().Plural, kind, ref.Name,
		)
	}

	return c.Explain(ctx, ref, query)
}

// printExplanation prints an explanation. lastChange may be empty.
func printExplanation(w io.Writer, x api.Explanation, lastChange string) {
	fmt.Fprintf(w, "%s %s ", x.Object, explain.ChooseVerb(x.State))
	output.PrintState(w, x.State)

	if x.Activity != "" {
		fmt.Fprintf(w, " (%s)", x.Activity)
	}

	fmt.Fprintf(w, ": %s\n", x.Summary)

	// clusterd describe has all events. Here they would push the causes off the screen.
	const maxEvents = 5

	events := slices.Clone(x.Events[max(0, len(x.Events)-maxEvents):])

	for i, same := range explain.GroupCauses(x.Causes) {
		printCause(w, same[0], same[1:], i == 0 && isHeadline(x, same[0]))

		// The message of a failure event ends with its cause. That was just printed, so it is not repeated.
		for i, event := range events {
			events[i].Message = strings.TrimSuffix(event.Message, ": "+same[0].Message)
		}
	}

	if e := x.LoggedError; e != nil {
		fmt.Fprintf(w, "\nError in the log of pod %s, %s:\n  %s\nThe lines around it: %s\n",
			e.Pod, output.FormatAge(e.At), strings.Join(explain.FoldRepeatedLines(e.Log), "\n  "), e.Command)
	}

	if x.Requests != nil {
		fmt.Fprintln(w, "\n"+strings.Join(x.Requests.Lines, "\n  "))
	}

	if lastChange != "" {
		fmt.Fprintln(w, "\n"+lastChange)
	}

	// Events are only context for the causes, so they are left out if there is none.
	if lines := formatEvents(events); len(lines) > 0 && len(x.Causes) > 0 {
		fmt.Fprintln(w, "\nEvents")

		for _, line := range lines {
			fmt.Fprintln(w, "  "+line)
		}
	}
}

// isHeadline reports whether the summary has the message of a cause.
func isHeadline(x api.Explanation, c api.Finding) bool {
	return strings.Contains(x.Summary, c.Message)
}

// printCause prints a cause and its fix, and names the pods of its repeats. followsMessage means that the line
// before has its message.
func printCause(w io.Writer, cause api.Finding, repeats []api.Finding, followsMessage bool) {
	lines := explain.CauseLines(&cause.Cause)
	if followsMessage {
		lines = lines[1:]
	} else {
		fmt.Fprintln(w)
	}

	for _, line := range lines {
		fmt.Fprintln(w, line)
	}

	var pods []string
	for _, repeat := range repeats {
		pods = append(pods, repeat.Pod)
	}

	if len(pods) > 0 {
		fmt.Fprintln(w, "Also affected: "+strings.Join(pods, ", ")+".")
	}

	if cause.Fix != "" {
		fmt.Fprintln(w, "Fix: "+cause.Fix)
	}
}
