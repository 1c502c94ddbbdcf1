package inspect

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// status is the result of clusterd status, and its JSON.
type status struct {
	Problems []api.Finding `json:"problems"`
	// History has the problems of the time of --since, also those that have ended.
	History []api.RecordedProblem `json:"history,omitzero"`
	// NotChecked has what the token may not read, such as "nodes" or "apps outside of shop".
	NotChecked []string `json:"not_checked,omitempty"`
	// Notes are no problems: nothing is broken.
	Notes []api.Finding `json:"notes,omitempty"`
	// Bypasses are no problems: they may be wanted.
	Bypasses []api.Bypass `json:"bypasses,omitempty"`
}

func (c commands) newStatusCommand() *cobra.Command {
	var since cli.TimeFlag

	cmd := &cobra.Command{
		Use:   "status",
		Short: "List the problems of the cluster, and exit with 1 if there is one",
		Long: `List the problems of the cluster, and exit with 1 if there is one. If the cluster does
not answer, the exit code is 2. While the servers have no majority, that is the first
problem, and the others are the last that one server knew; -o json fails then.

The console and notifications show the same problems. The command checks all that
your token may read, and names the rest. With --namespace, it lists only the problems
of that namespace and of the machines.

With --since, it also lists earlier problems with their start and end, in local time.
They are kept for 30 days, and do not change the exit code.`,
		Example: `  clusterd status
  clusterd status --since 24h
  clusterd status -n shop -o json`,
		Args:   cobra.NoArgs,
		PreRun: func(*cobra.Command, []string) { c.AllowStaleReads() },
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			return c.printStatus(ctx, cl, since)
		}),
	}

	cmd.Flags().Var(&since, "since", "also list the problems since this time, such as 24h or 2026-01-02")

	return c.WithOutput(cmd)
}

// printStatus prints the problems of the cluster. It returns cli.ExitBadAnswer if there is one.
func (c commands) printStatus(ctx context.Context, cl *client.Client, since cli.TimeFlag) error {
	st, err := readStatus(ctx, cl, c.Cluster.NamespaceFlag())
	if err != nil {
		return err
	}

	if since.IsSet() {
		query := url.Values{"since": {since.String()}, "namespace": {c.Cluster.NamespaceFlag()}}

		var recorded api.RecordedProblems
		if err := cl.Call(ctx, http.MethodGet, "/v1/problems", query, nil, &recorded); err != nil {
			return err
		}

		st.History = recorded.Items
	}

	if c.IsJSON() {
		err = c.PrintJSON(st)
	} else {
		out := output.EscapeControls(c.Out)
		printProblems(out, st.Problems)
		_, err = io.WriteString(out, formatRemarks(st))
	}

	if err == nil && len(st.Problems) > 0 {
		return cli.ExitBadAnswer
	}

	return err
}

// readStatus returns the problems in a namespace, or in all if it is "", and those of the machines.
func readStatus(ctx context.Context, cl *client.Client, namespace string) (status, error) {
	me, err := cl.ReadMe(ctx)
	if err != nil {
		return status{}, err
	}

	if namespace != "" { // a misspelt one would have no problems
		_, err := client.Of(cl, api.Namespaces).Get(ctx, "", namespace)
		// A token may work in a namespace without the right to read the namespace itself.
		if err != nil && !slices.Contains(me.Namespaces, namespace) {
			return status{}, err
		}
	}

	found, err := cl.ReadStatus(ctx, url.Values{"namespace": {namespace}, "bypasses": {"true"}})

	return status{
		Problems:   found.Problems,
		NotChecked: found.NotChecked,
		Notes:      found.Notes,
		Bypasses:   found.Bypasses,
	}, err
}

func printProblems(w io.Writer, problems []api.Finding) {
	if len(problems) == 0 {
		output.PrintInColour(w, api.StateHealthy, "No problems.")
		fmt.Fprintln(w)
	}

	for _, p := range problems {
		output.PrintInColour(w, api.StateFailing, p.Object.String())
		fmt.Fprintln(w, " "+formatMessage(p))
		fmt.Fprint(w, formatEvidence(p))

		if command := suggestCommand(p.Object); command != "" {
			fmt.Fprintf(w, "  More: %s\n", command)
		}
	}
}

// formatMessage returns what a finding says about its object, and since when.
func formatMessage(f api.Finding) string {
	if f.Since.IsZero() {
		return f.Message
	}

	return f.Message + ", since " + output.FormatAge(f.Since)
}

// formatEvidence returns the indented lines below a problem or note, which end with its way out.
func formatEvidence(f api.Finding) (text string) {
	for _, line := range explain.EvidenceLines(f) {
		text += "  " + strings.ReplaceAll(line, "\n", "\n  ") + "\n"
	}

	return text
}

// formatRemarks returns what follows the current problems.
func formatRemarks(st status) string {
	var b strings.Builder

	if len(st.NotChecked) > 0 {
		fmt.Fprintf(&b, "Not checked, because your token may not read them: %s.\n", strings.Join(st.NotChecked, "; "))
	}

	for _, note := range st.Notes {
		fmt.Fprintf(&b, "\nNote: %s %s\n%s", note.Object, formatMessage(note), formatEvidence(note))
	}

	b.WriteString(formatBypasses(st.Bypasses))

	if st.History != nil {
		fmt.Fprintf(&b, "\n%s\n", formatPastProblems(st.History))
	}

	return b.String()
}

func formatPastProblems(history []api.RecordedProblem) string {
	if len(history) == 0 {
		return "No earlier problems in that time."
	}

	table := output.Table{Header: []string{"START", "END", "COUNT", "OBJECT", "PROBLEM"}}

	for _, r := range history {
		p := r.Problem

		end := "ongoing"
		if !r.EndedAt.IsZero() {
			end = r.EndedAt.Local().Format(time.DateTime)
		}

		table.AddRow(p.Since.Local().Format(time.DateTime), end, fmt.Sprint(r.Count), p.Object.String(), p.Message)
	}

	return strings.Join(table.Lines(), "\n")
}

// suggestCommand returns the command that shows more about an object, or "" for the cluster itself, and for its
// network, which need not exist as an object.
func suggestCommand(ref api.Ref) string {
	if _, err := api.Lookup(ref.Kind); err != nil || ref == api.NetworkRef {
		return ""
	}

	verb := "describe"
	if explain.IsSupported(ref.Kind) {
		verb = "why"
	}

	command := fmt.Sprintf("clusterd %s %s/%s", verb, strings.ToLower(ref.Kind), ref.Name)
	if ref.Namespace != "" {
		command += " -n " + ref.Namespace
	}

	return command
}
