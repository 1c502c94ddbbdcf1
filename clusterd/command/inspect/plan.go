package inspect

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

func (c commands) newPlanCommand() *cobra.Command {
	var file string

	cmd := &cobra.Command{
		Use:   "plan -f <file>",
		Short: "Show what writing an object would change, without writing it",
		Long: `Show what writing an object would change, without writing it: the changed fields,
the rollout, the quota used, and whether the pods fit on the nodes.

The file contains one object in the format of clusterd get -o json. The exit code
is 1 if the cluster would reject the object.`,
		Example: `  clusterd get app web -o json > web.json
  clusterd plan -f web.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			ref, p, err := c.requestPlan(cmd.Context(), file)
			if err != nil {
				return err
			}

			if len(p.Errors) > 0 { // the rest of the plan is invalid then
				return &api.Error{
					Code:    api.Invalid,
					Message: "the cluster would reject this object",
					Ref:     &ref,
					Fields:  p.Errors,
				}
			}

			printPlan(output.EscapeControls(c.Out), ref, p)

			// The object is valid, but the cluster's current state may still forbid the write.
			if rejection := p.FindRejection(); rejection != nil {
				return fmt.Errorf("%s: the cluster would reject this object now: %s", ref, rejection.Message)
			}

			return nil
		},
	}

	addFileFlag(cmd, &file)

	return cmd
}

func (c commands) newDiffCommand() *cobra.Command {
	var file string

	cmd := &cobra.Command{
		Use:   "diff -f <file>",
		Short: "Show the differences between an object in a file and in the cluster",
		Example: `  clusterd get app web -o json > web.json
  clusterd diff -f web.json`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			_, p, err := c.requestPlan(cmd.Context(), file)
			if err != nil {
				return err
			}

			for _, change := range p.Changes {
				fmt.Fprintln(output.EscapeControls(c.Out), change)
			}

			return nil
		},
	}

	addFileFlag(cmd, &file)

	return cmd
}

func addFileFlag(cmd *cobra.Command, file *string) {
	cmd.Flags().StringVarP(file, "file", "f", "", "JSON file with the object, or - for standard input")
	_ = cmd.MarkFlagRequired("file") // fails only for a flag that does not exist
}

// readObject returns the object in a file, or for "-" in the standard input.
func (c commands) readObject(file string) (object client.Declared, err error) {
	var raw []byte
	if file == "-" {
		raw, err = io.ReadAll(c.In)
	} else {
		raw, err = os.ReadFile(file)
	}

	if err != nil {
		return object, err
	}

	var list struct{ Items []json.RawMessage }
	if err := json.Unmarshal(raw, &list); err == nil && len(list.Items) == 1 { // as printed by get -o json
		raw = list.Items[0]
	}

	if err := json.Unmarshal(raw, &object); err != nil || object.Kind == "" {
		return object, fmt.Errorf(
			"%s must contain one object in JSON, as printed by clusterd get <kind> <name> -o json", file)
	}

	return object, nil
}

// requestPlan returns the server's plan for writing the object in a file.
func (c commands) requestPlan(ctx context.Context, file string) (ref api.Ref, plan api.WritePlan, err error) {
	object, err := c.readObject(file)
	if err != nil {
		return ref, plan, err
	}

	kind, err := api.Lookup(object.Kind)
	if err != nil {
		return ref, plan, fmt.Errorf("%s: kind: %w", file, err)
	}

	ref = api.Ref{Kind: object.Kind, Namespace: object.Meta.Namespace, Name: object.Meta.Name}
	if ref.Namespace == "" && kind.Info().Scope == api.Namespaced {
		ref.Namespace = c.Cluster.Namespace()
	}

	// The output of get also has the metadata that the server sets, which is no part of the change.
	object.Meta = api.Meta{Name: ref.Name, Namespace: ref.Namespace, Labels: object.Meta.Labels}

	cl, err := c.Cluster.NewClient()
	if err != nil {
		return ref, plan, err
	}
	defer cl.Close()

	path := client.Path(kind.Info(), ref.Namespace, ref.Name) + "/plan"

	err = cl.Call(ctx, http.MethodPost, path, nil, object, &plan)
	if err != nil || len(plan.Errors) > 0 || plan.FindRejection() != nil || !api.CanBreakOthers(ref.Kind) {
		return ref, plan, err
	}

	// A valid change can still break other objects, which takes a request of its own (decision 112).
	change, err := api.ProposePut(ref, object.Meta.Labels, object.Spec)
	if err != nil {
		return ref, plan, err
	}

	effects, err := cl.ComputeEffects(ctx, api.Proposal{Changes: []api.ProposedChange{change}})
	if effects.Count() > 0 {
		plan.Warnings = append(plan.Warnings, api.PlanWarning{
			Summary: "The change breaks other objects",
			Message: strings.Join(effects.Lines(len(effects.Items)), "\n"),
		})
	}

	return ref, plan, err
}

func printPlan(w io.Writer, ref api.Ref, p api.WritePlan) {
	fmt.Fprintln(w, ref)

	if len(p.Changes) == 0 {
		fmt.Fprintln(w, "  no changes")
	}

	for _, change := range p.Changes {
		fmt.Fprintf(w, "  %s\n", change)
	}

	if p.Rolls != nil {
		fmt.Fprintf(w, "\n%s.\n", p.Rolls)
	}

	if p.Runs {
		fmt.Fprintln(w, "\nThe job runs.")
	}

	for i, ref := range slices.Sorted(maps.Keys(p.Images)) {
		if i == 0 {
			fmt.Fprintln(w, "\nImages")
		}

		fmt.Fprintf(w, "  %s is %s\n", ref, p.Images[ref])
	}

	for i, q := range p.Quota {
		if i == 0 {
			fmt.Fprintf(w, "\nQuota of namespace %s\n", ref.Namespace)
		}

		fmt.Fprintf(w, "  %s\n", q)
	}

	if at := p.Placement; at != nil && at.Pool != "" {
		fmt.Fprintf(w, "\n%d of %d pods fit now. Node pool %s can add nodes.\n", at.Fits, at.Wanted, at.Pool)
	}

	// Only success is printed here. Pods that do not fit, and a rollout that would stall for lack of room, are reported
	// among the server's warnings.
	if at := p.Placement; at != nil && at.Fits == at.Wanted && at.Stalled == "" {
		fmt.Fprintf(w, "\nAll %d pods fit.\n", at.Wanted)
	}

	for _, warning := range p.Warnings {
		fmt.Fprintf(w, "\nWarning: %s", warning.Summary)

		if warning.Path != "" {
			fmt.Fprintf(w, " (%s)", warning.Path)
		}

		fmt.Fprintf(w, "\n  %s\n", strings.ReplaceAll(warning.Message, "\n", "\n  "))

		if warning.Blocker != nil {
			fmt.Fprintf(w, "  The change is rejected unless %s first.\n", warning.Blocker)
		}
	}
}
