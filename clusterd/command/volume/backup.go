package volume

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/url"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

func (c commands) newBackupCommand() *cobra.Command {
	return c.WithNoWait(&cobra.Command{
		Use:   "backup <volume>",
		Short: "Back up a volume now",
		Long: `Back up a volume now, as its attribute backup declares, and show the progress. Its pods
keep running. If you interrupt the command, the backup continues.`,
		Example:           "  clusterd volume backup data-0",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE:              c.RunWithClient(c.backUpVolume),
	})
}

func (c commands) getVolume(ctx context.Context, cl *client.Client, args []string) (*api.Volume, error) {
	_, name, err := c.FindObject(ctx, args, api.Volumes)
	if err != nil {
		return nil, err
	}

	return client.Of(cl, api.Volumes).Get(ctx, c.Cluster.Namespace(), name)
}

// requestOfVolume changes the intent of the volume that args name, and returns the volume. A new ID in the intent
// requests a backup or a restore test. The run that serves the request reports that ID as its Request.
func (c commands) requestOfVolume(
	ctx context.Context, cl *client.Client, args []string, change func(*api.Volume) error,
) (*api.Volume, error) {
	v, err := c.getVolume(ctx, cl, args)
	if err != nil {
		return nil, err
	}

	if err := checkCanBackUp(v); err != nil {
		return nil, err
	}

	if err := change(v); err != nil {
		return nil, err
	}

	return client.Of(cl, api.Volumes).PutPart(ctx, v, "intent")
}

func checkCanBackUp(v *api.Volume) error {
	switch {
	case !v.Effective.Backup.IsEnabled():
		return fmt.Errorf("%s has no backups: set backup on the volume or its namespace", v.Ref())
	case v.Status.Phase == api.VolumeLost || v.Status.IsHeld():
		return fmt.Errorf("%s is unavailable: %s", v.Ref(), v.Status.Message)
	case !v.Status.Data.HasExisted():
		return fmt.Errorf("%s has no data yet", v.Ref())
	}

	return nil
}

// followVolume calls check with each state of a volume, and prints the progress that it returns. An empty progress ends
// the wait, and the error of check is then the result.
func (c commands) followVolume(
	ctx context.Context, cl *client.Client, v *api.Volume, check func(*api.Volume) (progress string, err error),
) (last *api.Volume, result error) {
	printed := ""

	defer c.SetWaiting("")

	err := client.Follow(ctx, client.Of(cl, api.Volumes), v, c.NewBackoff(), func(current *api.Volume) bool {
		if current == nil || current.Meta.IsDeleting() || api.VolumeDataID(current) != api.VolumeDataID(v) {
			result = fmt.Errorf("%s was deleted, or has got other data", v.Ref())
			return true
		}

		var progress string

		last = current
		progress, result = check(current)

		if progress != "" && progress != printed {
			printed = progress
			fmt.Fprintln(output.EscapeControls(c.Err), progress)
			c.SetWaiting("") // restarts the delay after which "waiting for node" is printed

			if node := current.Status.Node; node != "" {
				c.SetWaiting("node " + node)
			}
		}

		return progress == ""
	})

	return last, cmp.Or(err, result)
}

func (c commands) backUpVolume(ctx context.Context, cl *client.Client, args []string) error {
	v, err := c.requestOfVolume(ctx, cl, args, func(v *api.Volume) error {
		v.Status.Intent.Backup = api.NewUID()
		return nil
	})
	if err != nil {
		return err
	}

	if c.NoWait {
		fmt.Fprintf(c.Out, "%s: a backup is requested\n", v.Ref())
		return nil
	}

	v, err = c.followVolume(ctx, cl, v, checkBackup)
	if err != nil {
		return err
	}

	run := v.Status.Backup.Run
	fmt.Fprintf(output.EscapeControls(c.Out), "%s has the backup %s: %s were new, and writes waited for %s\n",
		v.Ref(), run.Snapshot, human.Size(run.AddedBytes), time.Duration(run.FrozenMillis)*time.Millisecond)

	// checkBackup has ruled out a failed backup, so a reason can only be about the cleanup after it.
	if run.Reason != "" {
		fmt.Fprintln(output.EscapeControls(c.Err), "Old backups were not removed: "+run.Message)
	}

	return nil
}

// checkBackup returns the progress of the requested backup, or "" and its result.
func checkBackup(v *api.Volume) (progress string, err error) {
	if err := checkCanBackUp(v); err != nil {
		return "", err
	}

	switch run := v.Status.Backup.Run; {
	case run.Request != v.Status.Intent.Backup && run.IsRunning():
		return "an earlier backup comes first: " + run.Progress(), nil
	case run.Request != v.Status.Intent.Backup:
		return string(api.StepQueued), nil
	case run.IsRunning():
		return run.Progress(), nil
	case run.Reason == api.ReasonBackupFailed:
		return "", fmt.Errorf("%s was not backed up: %s", v.Ref(), run.Message)
	}

	return "", nil
}

func (c commands) newBackupsCommand() *cobra.Command {
	return c.WithOutput(&cobra.Command{
		Use:   "backups <volume>",
		Short: "List the backups of a volume",
		Long: `List the newest 64 backups of a volume, as of its last good one. That also works while
its node is dead. restic snapshots lists all.`,
		Example:           "  clusterd volume backups data-0",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE:              c.RunWithClient(c.listBackups),
	})
}

func (c commands) listBackups(ctx context.Context, cl *client.Client, args []string) error {
	v, err := c.getVolume(ctx, cl, args)
	if err != nil {
		return err
	}

	st := v.Status.Backup
	if !v.Effective.Backup.IsEnabled() && len(st.Kept) == 0 {
		// checkCanBackUp always fails here, with the advice on how to enable backups.
		return checkCanBackUp(v)
	}

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(st.Kept))
	}

	table := output.Table{Header: []string{"ID", "TIME", "AGE", "USED", "NOTE"}}
	for _, b := range st.Kept {
		used := human.Size(b.UsedBytes)
		table.AddRow(b.ID, b.Time.Format(time.RFC3339), api.Age(b.Time), used, describeBackup(b))
	}

	if len(st.Kept) == 0 {
		fmt.Fprintf(c.Err, "%s has no backup yet.\n", v.Ref())
	} else if err := table.Print(output.EscapeControls(c.Out)); err != nil {
		return err
	}

	running := ""
	if st.Run.IsRunning() {
		running = st.Run.Progress()
	}

	retention := ""
	if st.AppendOnly {
		retention = "none, because the store denies deletions"
	}

	for _, line := range output.FormatFields(
		"Repository", st.Repository,
		"Retention", retention,
		"In progress", running,
		"Restore test passed", output.FormatAge(v.Status.RestoreTest.PassedAt),
		"Problem", api.Deref(api.FindBackupProblem(v)).Message,
	) {
		fmt.Fprintln(output.EscapeControls(c.Err), line)
	}

	return nil
}

func describeBackup(b api.BackupInfo) string {
	switch {
	case b.Suspect:
		return "suspect"
	case b.Unrelated:
		return "of another volume"
	}

	return "-"
}

func (c commands) newTestRestoreCommand() *cobra.Command {
	return c.WithNoWait(&cobra.Command{
		Use:   "test-restore <volume>",
		Short: "Test the restore of a volume's last good backup now",
		Long: `Restore the last good backup into a temporary volume, and run backup.check on it, as
backup.restore_test does on a schedule. If you interrupt the command, the test continues.`,
		Example:           "  clusterd volume test-restore data-0",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE:              c.RunWithClient(c.testRestore),
	})
}

// requestRestoreTest refuses a test without a backup, whose failure would stay until the next test.
func requestRestoreTest(v *api.Volume) error {
	if v.Status.Backup.LastGood.ID == "" {
		return fmt.Errorf("%s has no good backup yet: make one with %s", v.Ref(), api.VolumeCommand("backup", v))
	}

	v.Status.Intent.RestoreTest = api.NewUID()

	return nil
}

func (c commands) testRestore(ctx context.Context, cl *client.Client, args []string) error {
	v, err := c.requestOfVolume(ctx, cl, args, requestRestoreTest)
	if err != nil {
		return err
	}

	if c.NoWait {
		fmt.Fprintf(c.Out, "%s: a restore test is requested\n", v.Ref())
		return nil
	}

	v, err = c.followVolume(ctx, cl, v, func(v *api.Volume) (string, error) {
		switch test := v.Status.RestoreTest; {
		case test.Request != v.Status.Intent.RestoreTest:
			return string(api.StepQueued), nil
		case test.Running != "":
			return "testing backup " + test.Snapshot + " in volume " + test.Running, nil
		case test.Failed:
			return "", fmt.Errorf("%s has failed its restore test: %s", v.Ref(), test.Message)
		}

		return "", nil
	})
	if err != nil {
		return err
	}

	fmt.Fprintf(output.EscapeControls(c.Out), "backup %s of %s has passed its restore test\n",
		v.Status.RestoreTest.Snapshot, v.Ref())

	return nil
}

func (c commands) newRestoreCommand() *cobra.Command {
	var request api.RestoreRequest
	var to string
	var allLost bool

	cmd := &cobra.Command{
		Use:   "restore <volume> | --lost",
		Short: "Restore a backup of a volume, in its place or into a new one",
		Long: `Replace the data of a volume by one of its backups, and show the progress. Its pods are
replaced, and wait for the restore. Without --at, it gets the newest backup, or the one
of a restore that has not succeeded yet. A volume without backups gets what its from
names. For the newest data of a copy's origin, use clusterd volume refresh.

A protected volume that works needs clusterd unprotect first. Its data is kept until the
next restore or refresh, and clusterd volume adopt goes back to it.

With --to, the volume stays as it is, and a new one gets the backup.

With --lost, each lost volume in any namespace gets its newest backup, unless a node may
still have its data. Use that after the restore of a snapshot on new machines.`,
		Example: `  clusterd volume restore data-0
  clusterd volume restore data-0 --at 2027-01-31T12:00:00Z --to yesterday
  clusterd volume restore --lost`,
		Args: func(cmd *cobra.Command, args []string) error {
			if allLost {
				return cobra.ExactArgs(0)(cmd, args)
			}

			return cobra.ExactArgs(1)(cmd, args)
		},
		ValidArgsFunction: c.CompleteObjects(api.Volumes),
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, args []string) error {
			if allLost {
				return c.restoreLostVolumes(ctx, cl)
			}

			source, err := c.getVolume(ctx, cl, args)
			if err != nil {
				return err
			}

			// An app that is down already is not awaited: it may need a further restore, or a release.
			apps, _, _ := client.Of(cl, api.Apps).List(ctx, source.Meta.Namespace, nil) // the token may not read apps
			apps = slices.DeleteFunc(apps, func(app *api.App) bool {
				return app.Status.Ready < max(api.Desired(app), 1)
			})

			v, err := c.startRestore(ctx, cl, source, request, to)
			if err != nil {
				return err
			}

			if err := c.followRestore(ctx, cl, v, "restore"); err != nil || c.NoWait {
				return err
			}

			return c.followApps(ctx, cl, v, apps)
		}),
	}

	cmd.Flags().
		StringVar(&request.At, "at", "", "ID of the backup, latest, or a time up to which the last one is taken")
	cmd.Flags().StringVar(&request.Node, "node", "", "node that gets the data (default: that of the volume)")
	cmd.Flags().StringVar(&to, "to", "", "name of a new volume that gets the data")
	cmd.Flags().BoolVar(&allLost, "lost", false, "restore all lost volumes of the cluster")

	c.WithNoWait(cmd)

	for _, other := range []string{"at", "node", "to", "no-wait"} {
		cmd.MarkFlagsMutuallyExclusive("lost", other)
	}

	return cmd
}

// startRestore returns the volume that is restored. to names a new volume, or is "" for a restore in place.
func (c commands) startRestore(
	ctx context.Context, cl *client.Client, source *api.Volume, request api.RestoreRequest, to string,
) (*api.Volume, error) {
	if to == "" {
		query := url.Values{"at": {request.At}, "node": {request.Node}}

		v, err := c.callVolume(ctx, cl, []string{source.Meta.Name}, "restore", query)
		if err != nil {
			return nil, err
		}

		if v.Effective.From != nil && v.Status.RestoreFrom.BackupOf == v.Meta.Name {
			fmt.Fprintf(c.Err, "It gets one of its own backups. For the newest data of its origin: %s\n",
				api.VolumeCommand("refresh", v))
		}

		c.printReplacement(v)

		return v, nil
	}

	// The default is the node of the source, but not for a lost volume, whose node may be dead or deleted.
	if source.Status.Phase == api.VolumeBound {
		request.Node = cmp.Or(request.Node, source.Status.Node)
	}

	v, err := client.Of(cl, api.Volumes).Create(ctx, &api.Volume{
		Meta: api.Meta{Namespace: source.Meta.Namespace, Name: to},
		Spec: api.VolumeSpec{
			Size: source.Spec.Size,
			Node: request.Node,
			From: &api.VolumeFrom{BackupOf: source.Meta.Name, At: request.At},
		},
	})
	if err == nil && !v.Effective.Backup.IsEnabled() {
		fmt.Fprintf(c.Err, "%s is not backed up: to keep using it, declare it with backup.\n", v.Ref())
	}

	return v, err
}

// checkRestore returns the progress of a volume's restore, or "" once it has its data.
func checkRestore(v *api.Volume, verb string) (progress string, err error) {
	restore := api.DescribeRestore(v)

	// A node does not try again to take anonymized files. The attempt fails instead, in a moment.
	isRetried := api.FindCopyAttempt(v).DataID == ""

	switch failedCopy := volumehold.FindFailedCopy(v, nil); {
	case restore == nil:
		return "", nil
	case failedCopy != nil:
		return "", fmt.Errorf("%s: %s", v.Ref(), failedCopy.Message)
	case v.Status.Phase == api.VolumeLost || v.Status.IsHeld():
		return "", errors.New("the restore waits: " + v.Status.Message)
	case restore.Reason == api.ReasonRestoreFailed && isRetried:
		return "", fmt.Errorf("%s %s\nIts node tries again. For another backup: %s --at ID, or --at latest",
			v.Ref(), restore.Message, api.VolumeCommand(verb, v))
	}

	return v.Ref().String() + " " + restore.Message, nil
}

// followRestore waits until a volume has its data. verb is the command that has requested that.
func (c commands) followRestore(ctx context.Context, cl *client.Client, v *api.Volume, verb string) error {
	if c.NoWait {
		fmt.Fprintf(c.Out, "%s: the %s is requested\n", v.Ref(), verb)
		return nil
	}

	v, err := c.followVolume(ctx, cl, v, func(v *api.Volume) (string, error) { return checkRestore(v, verb) })
	if err != nil {
		return err
	}

	backup := v.Status.Data.Restored
	fmt.Fprintf(c.Out, "%s is restored from backup %s of %s (%s ago)\n",
		v.Ref(), backup.ID, backup.Time.Format(time.RFC3339), api.Age(backup.Time))

	return nil
}
