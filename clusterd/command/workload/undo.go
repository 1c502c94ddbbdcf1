package workload

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// undoCommand is the state of clusterd rollout undo.
type undoCommand struct {
	*cli.Env
	client *client.Client

	generation  int64
	labels      []string
	isConfirmed bool
	isDryRun    bool
}

func (c commands) newRolloutUndoCommand() *cobra.Command {
	u := undoCommand{Env: c.Env}

	cmd := &cobra.Command{
		Use:   "undo <app or job>",
		Short: "Take an app, a scheduled job or a whole product back to its previous release",
		Long: `Restore an earlier generation of an app or a scheduled job, as a new generation.

Images, settings and configs go back. Secrets, access rules, deletion
protection and the number of pods stay as they are. By default, the command restores the
last healthy generation that differs in something else, and a second undo changes nothing.
With --to, it restores that generation with its number of pods, even if it has failed.

With --label, it undoes the newest change of an image among the apps and scheduled jobs
that have the labels. All that run this release go back, and the others stay, as do
stateful apps. A job without a schedule, such as a migration, never runs. The command
shows its plan and asks.

An undo that would leave protected data behind is refused.

Afterwards, terraform plan fails while the configuration has an undone image.`,
		Example: `  clusterd rollout undo web
  clusterd rollout undo web --to 4
  clusterd rollout undo job/report
  clusterd rollout undo -l product=crm --dry-run
  clusterd rollout undo -l product=crm --yes`,
		Args:              u.checkArgs,
		ValidArgsFunction: c.CompleteObjects(api.Apps, api.Jobs),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			u.client = cl
			return u.run(ctx, args)
		}),
	}

	flags := cmd.Flags()
	flags.Int64Var(&u.generation, "to", 0, "generation to restore; see clusterd rollout history")
	flags.StringSliceVarP(&u.labels, "label", "l", nil,
		"undo the last release of the apps and jobs with this label, as key=value; can be repeated")
	flags.BoolVar(&u.isConfirmed, "yes", false, "with --label: do not ask for confirmation")
	flags.BoolVar(&u.isDryRun, "dry-run", false, "only show what would go back")

	return c.WithNoWait(cmd)
}

func (u *undoCommand) checkArgs(cmd *cobra.Command, args []string) error {
	switch hasLabels := len(u.labels) > 0; {
	case hasLabels && len(args) > 0:
		return fmt.Errorf("%q cannot be combined with --label: use one of them", args[0])
	case hasLabels && u.generation != 0:
		return errors.New("--to cannot be combined with --label, because each app and job has its own generations")
	case !hasLabels && (len(args) == 0 || len(args) > 2):
		return errors.New("name an app or a scheduled job, or select a product with -l <key>=<value>")
	case cmd.Flags().Changed("to") && u.generation < 1:
		return fmt.Errorf("--to must be a generation, from 1, got %d", u.generation)
	}

	_, err := api.ParseLabelSelector(u.labels)

	return err
}

func (u *undoCommand) run(ctx context.Context, args []string) error {
	heading, steps, err := u.readPlan(ctx, args)
	if err != nil {
		return err
	}

	out := output.EscapeControls(u.Err)
	if u.isDryRun {
		out = output.EscapeControls(u.Out)
	}

	fmt.Fprint(out, heading)

	for _, step := range steps {
		fmt.Fprint(out, step)
	}

	writes := slices.DeleteFunc(slices.Clone(steps), func(s undoStep) bool { return s.restored == nil })
	if err := u.checkWrites(ctx, writes); err != nil || u.isDryRun {
		return err
	}

	if len(u.labels) > 0 && len(writes) > 0 && !u.isConfirmed {
		if err := u.Confirm(ctx, "undo"); err != nil {
			return err
		}
	}

	return u.apply(ctx, steps)
}

// readPlan returns the steps of the undo, and the line that introduces them.
func (u *undoCommand) readPlan(ctx context.Context, args []string) (heading string, steps []undoStep, err error) {
	if len(u.labels) > 0 {
		return u.readProductPlan(ctx)
	}

	kind, name, err := u.FindObject(ctx, args, api.Apps, api.Jobs)
	if err != nil {
		return "", nil, err
	}

	found, err := u.read(ctx, cli.Query{Kind: kind, Namespace: u.Cluster.Namespace(), Name: name})
	if err != nil {
		return "", nil, err
	}

	step, err := planUndo(found[0], u.generation)

	return "", []undoStep{step}, err
}

func (u *undoCommand) readProductPlan(ctx context.Context) (heading string, steps []undoStep, err error) {
	var product []undoable

	for _, kind := range []api.AnyKind{api.Apps, api.Jobs} {
		query := cli.Query{Kind: kind, Namespace: u.Cluster.Namespace(), Filter: client.Filter{"label": u.labels}}

		found, err := u.read(ctx, query)
		if err != nil {
			return "", nil, err
		}

		product = append(product, found...)
	}

	product = slices.DeleteFunc(product, func(o undoable) bool { return o.object.GetMeta().IsDeleting() })
	labels := strings.Join(u.labels, ",")

	if len(product) == 0 {
		return "", nil, fmt.Errorf("no app or job in namespace %s has the labels %s", u.Cluster.Namespace(), labels)
	}

	newest := findNewestRelease(product)
	if newest == nil {
		return "", nil, fmt.Errorf("no app or scheduled job with the labels %s has had another image, "+
			"apart from stateful apps. To undo one of these, or another change, name the app or job", labels)
	}

	for _, object := range product {
		steps = append(steps, planReleaseUndo(object, *newest))
	}

	image, age := api.ShortImage(newest.to), output.FormatAge(newest.at)

	if !slices.ContainsFunc(steps, func(s undoStep) bool { return s.restored != nil || s.isStuck }) {
		return fmt.Sprintf("The last release, %s of %s, is undone or rolled back already. "+
			"To go further back, name each app or job, with --to.\n", image, age), steps, nil
	}

	return fmt.Sprintf("Undoing the release of %s, which began %s.\n", image, age), steps, nil
}

// read returns the apps or jobs of a query.
func (u *undoCommand) read(ctx context.Context, query cli.Query) (found []undoable, err error) {
	items, _, err := query.List(ctx, u.client)
	if err != nil {
		return nil, err
	}

	for _, item := range items {
		var declared client.Declared

		object := query.Kind.New()
		if err := errors.Join(json.Unmarshal(item, object), json.Unmarshal(item, &declared)); err != nil {
			return nil, fmt.Errorf("decode %s: %w", query, err)
		}

		found = append(found, newUndoable(object, declared.Spec))
	}

	return found, nil
}

// checkWrites returns why the cluster would refuse some of the writes, so that a product does not go back by half.
func (u *undoCommand) checkWrites(ctx context.Context, writes []undoStep) error {
	if len(writes) < 2 && !u.isDryRun {
		return nil
	}

	me, err := u.client.ReadMe(ctx)
	if err != nil {
		return err
	}

	var refusals []error

	for _, step := range writes {
		ref := step.object.Ref()
		right := api.RightTo(api.VerbWrite, step.kind().Info(), ref.Namespace, ref.Name)

		// A dry run needs only the right to plan.
		if !u.isDryRun && !me.Admin && !me.Rules.Allows(right) {
			refusals = append(refusals, fmt.Errorf("%s: %s may not change it: that needs a role with the rule %s",
				ref, me.Identity, right.Rule().HCL()))
		} else if _, err := u.write(ctx, step, true); err != nil {
			refusals = append(refusals, fmt.Errorf("%s cannot go back: %w", ref, err))
		}
	}

	if len(refusals) == 0 {
		return nil
	}

	return fmt.Errorf("%w\nNothing has changed. To leave one out, undo the others by name", errors.Join(refusals...))
}

// kind returns the kind of the step's object.
func (s undoStep) kind() api.AnyKind {
	if _, isJob := s.object.(*api.Job); isJob {
		return api.Jobs
	}

	return api.Apps
}

// write restores the spec of a step. It fails if the object has changed since the plan that the user has seen.
func (u *undoCommand) write(ctx context.Context, step undoStep, isDryRun bool) (written api.Any, err error) {
	if _, isJob := step.object.(*api.Job); isJob {
		written, err = writeRestored(ctx, client.Edit(u.client, api.Jobs), step, isDryRun)
	} else {
		written, err = writeRestored(ctx, client.Edit(u.client, api.Apps), step, isDryRun)
	}

	if err != nil || isDryRun {
		return written, err
	}

	// The change is made, so a lost event is not an error.
	_ = u.client.RecordEvent(ctx, step.object.Ref(), api.Event{
		Reason:  "undone",
		By:      "clusterd rollout undo",
		Message: fmt.Sprintf("a user restored generation %d", step.restored.Generation),
	})

	return written, nil
}

func writeRestored[O api.Any](
	ctx context.Context, objects *client.Editor[O], step undoStep, isDryRun bool,
) (written O, err error) {
	planned := step.object.GetMeta()

	// The write replaces the labels, too, which change without a new generation.
	declared, err := objects.GetDeclared(ctx, planned.Namespace, planned.Name)
	if err != nil {
		return written, err
	}

	declared.Meta.UID = planned.UID
	declared.Spec = step.restored.Spec

	if isDryRun {
		return objects.DryRunRestore(ctx, declared, planned.Generation, step.restored.Number)
	}

	return objects.RestoreRollout(ctx, declared, planned.Generation, step.restored.Number)
}

// apply writes all steps, and only then waits for their rollouts, so that the parts of a product go back together. One
// that fails does not stop the others, and the error names each.
func (u *undoCommand) apply(ctx context.Context, steps []undoStep) error {
	var (
		errs    []error
		written []api.Any
	)

	for _, step := range steps {
		ref := step.object.Ref()

		switch {
		case step.isStuck:
			errs = append(errs, fmt.Errorf("%s did not go back: %s. Suspend or delete it if the release added it, "+
				"or run: clusterd set image %s/%s <image> -n %s",
				ref, step.note, strings.ToLower(ref.Kind), ref.Name, ref.Namespace))
		case step.isUndone:
			written = append(written, step.object)
		case step.restored != nil:
			object, err := u.write(ctx, step, false)
			if err != nil {
				errs = append(errs, fmt.Errorf("%s did not go back: %w", ref, err))
				continue
			}

			written = append(written, object)
		}
	}

	if slices.ContainsFunc(written, func(o api.Any) bool { return o.GetMeta().Claim != "" }) {
		fmt.Fprintln(u.Err, "Correct your Terraform configuration, too, or the next apply reverts this undo. "+
			"If you have undone an image, terraform plan fails until then.")
	}

	for _, object := range written {
		app, isApp := object.(*api.App)
		if !isApp {
			fmt.Fprintf(u.Out, "%s: the next run uses generation %d\n", object.Ref(), object.GetMeta().Generation)
			continue
		}

		if len(steps) > 1 && !u.NoWait { // the lines of progress do not name their app
			fmt.Fprintf(u.Err, "%s: waiting for its rollout\n", app.Ref())
		}

		follower := &appCommand{Env: u.Env, client: u.client, app: app, result: u.Out}
		errs = append(errs, follower.followGeneration(ctx, app))

		if ctx.Err() != nil {
			break
		}
	}

	err := errors.Join(errs...)
	if err == nil || len(steps) == 1 {
		return err
	}

	return fmt.Errorf("the undo is incomplete; repeat the command to do what is left:\n%w", err)
}
