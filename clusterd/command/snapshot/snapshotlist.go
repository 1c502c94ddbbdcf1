package snapshot

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server/snapshots"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/restic"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// DefaultSecretFile has the password and the credentials of the repository of snapshots.
const DefaultSecretFile = "/etc/clusterd/snapshot.env"

// repositoryFlags select a repository of snapshots.
type repositoryFlags struct{ from, secretFile string }

func (r *repositoryFlags) add(cmd *cobra.Command) {
	cmd.Flags().StringVar(&r.from, "from", "", "restic repository with the snapshots, as in snapshot_to of the servers")
	cmd.Flags().StringVar(&r.secretFile, "secret-file", DefaultSecretFile,
		"file with RESTIC_PASSWORD and the credentials of the repository")
}

// listRepository returns a repository and its snapshots.
func (c commands) listRepository(
	ctx context.Context, flags repositoryFlags,
) (*snapshots.Repository, []snapshots.Uploaded, error) {
	if err := restic.CheckLocation(flags.from); err != nil {
		return nil, nil, cli.Usagef("--from: %w", err)
	}

	repository, err := snapshots.OpenRepository(flags.from, flags.secretFile)
	if err != nil {
		return nil, nil, cli.Usagef("--secret-file: %w", err)
	}

	repository.OnRetry = func(cause string) { c.SetWaiting(flags.from + ": " + cause) }

	c.SetWaiting(flags.from)
	defer c.SetWaiting("")

	all, err := snapshots.List(ctx, repository)
	if err != nil {
		return nil, nil, fmt.Errorf("list the snapshots in %s: %w", flags.from, err)
	}

	return repository, all, nil
}

// downloadSnapshot writes the files of a snapshot in a repository to dir.
func (c commands) downloadSnapshot(ctx context.Context, flags repositoryFlags, id, dir string) error {
	repository, all, err := c.listRepository(ctx, flags)
	if err != nil {
		return err
	}

	chosen, err := snapshots.Choose(all, id, api.Now())
	if err != nil {
		return fmt.Errorf("%s: %w", flags.from, err)
	}

	c.SetWaiting("the download of snapshot " + chosen.ShortID())
	defer c.SetWaiting("")

	if err := repository.Restore(ctx, chosen.ID, dir, nil); err != nil {
		return fmt.Errorf("download snapshot %s: %w", chosen.ShortID(), err)
	}

	fmt.Fprintf(c.Out, "downloaded snapshot %s, saved %s\n", chosen.ShortID(), output.FormatAge(chosen.Time))

	return nil
}

// snapshotInfo is the JSON of a snapshot in a file or a repository. Unlike server.Snapshot, it has no encrypted keys.
type snapshotInfo struct {
	File      string    `json:"file,omitempty"`
	ID        string    `json:"id,omitempty"` // in a repository
	ClusterID string    `json:"cluster_id,omitempty"`
	Server    string    `json:"server,omitempty"`
	CreatedAt time.Time `json:"created_at,omitzero"`
	Version   string    `json:"version,omitempty"`
	Level     int       `json:"level,omitempty"`
	Revision  int64     `json:"revision,omitempty"`
	SizeBytes int64     `json:"size_bytes,omitempty"`
	HasKeys   bool      `json:"has_keys"`
	IsValid   bool      `json:"valid,omitempty"` // the file was opened as a restore would
	Error     string    `json:"error,omitempty"` // why the file is not valid
}

func describeFile(path string, s server.Snapshot, isValid bool) snapshotInfo {
	return snapshotInfo{
		File:      path,
		Server:    s.Server,
		CreatedAt: s.CreatedAt,
		Version:   s.Version,
		Level:     s.Level,
		Revision:  s.Revision,
		SizeBytes: s.Size,
		HasKeys:   s.Root != nil,
		IsValid:   isValid,
	}
}

func (c commands) newSnapshotListCommand() *cobra.Command {
	var (
		repository repositoryFlags
		dataDir    string
	)

	cmd := &cobra.Command{
		Use:   "list",
		Short: "List the scheduled snapshots on this server, or in a repository",
		Long: `List the scheduled snapshots on this server, or in a repository, the oldest first.

The command needs no running cluster.`,
		Example: `  clusterd snapshot list
  clusterd snapshot list --from s3:https://s3.example.com/backups/cluster`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if repository.from == "" {
				return c.printSavedSnapshots(dataDir)
			}

			return c.printUploadedSnapshots(cmd.Context(), repository)
		},
	}

	repository.add(cmd)
	cmd.Flags().StringVar(&dataDir, "data-dir", provision.ServerDataDir, "data directory of the server")
	cmd.MarkFlagsMutuallyExclusive("from", "data-dir")

	return c.WithOutput(cmd)
}

// printUploadedSnapshots lists the snapshots in a repository.
func (c commands) printUploadedSnapshots(ctx context.Context, repository repositoryFlags) error {
	_, all, err := c.listRepository(ctx, repository)
	if err != nil {
		return err
	}

	var items []snapshotInfo

	table := output.Table{Header: []string{"ID", "TIME", "AGE", "CLUSTER", "SERVER"}}
	for _, s := range all {
		table.AddRow(s.ShortID(), s.Time.UTC().Format(time.RFC3339), api.Age(s.Time), s.Cluster, s.Server)
		items = append(items, snapshotInfo{
			ID:        s.ID,
			ClusterID: s.Cluster,
			Server:    s.Server,
			CreatedAt: s.Time,
			HasKeys:   true,
		})
	}

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(items))
	}

	return table.Print(output.EscapeControls(c.Out))
}

// printSavedSnapshots lists the scheduled snapshots in a data directory, and opens them with its keys.json.
func (c commands) printSavedSnapshots(dataDir string) error {
	dir := filepath.Join(dataDir, server.SnapshotsDir)

	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("list the snapshots of this server: %w", err)
	}

	var items []snapshotInfo

	table := output.Table{Header: []string{"FILE", "AGE", "SIZE", "STATE"}}

	c.SetWaiting("the verification of the snapshots")

	for _, entry := range entries {
		path := filepath.Join(dir, entry.Name())
		if filepath.Ext(path) != ".snap" {
			continue
		}

		snapshot, isValid, err := inspectSnapshot(path, server.SnapshotKey{KeysFile: server.KeysPath(dataDir)})
		item := describeFile(path, snapshot, isValid)

		if err != nil {
			item.Error = err.Error()
		}

		size := human.Size(snapshot.Size)
		table.AddRow(path, api.Age(snapshot.CreatedAt), size, cmp.Or(item.Error, "valid"))
		items = append(items, item)
	}

	c.SetWaiting("")

	if c.IsJSON() {
		return c.PrintJSON(output.NewList(items))
	}

	return table.Print(c.Out)
}
