// Package snapshot has the commands for the disaster recovery of the control plane.
package snapshot

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/server/snapshots"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/scratch"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// commands creates the commands of this package, which share the environment.
type commands struct{ *cli.Env }

// Commands returns the commands of this package.
func Commands(env *cli.Env) []*cobra.Command {
	c := commands{env}

	return cli.InGroup(cli.GroupOperate, c.newSnapshotCommand(), c.newActivateCommand(), c.newRecoverCommand())
}

func (c commands) newSnapshotCommand() *cobra.Command {
	cmd := &cobra.Command{Use: "snapshot", Short: "Save, list, inspect and restore snapshots of the cluster's state"}
	cmd.AddCommand(
		c.newSnapshotSaveCommand(),
		c.newSnapshotListCommand(),
		c.newSnapshotInspectCommand(),
		c.newSnapshotRestoreCommand(),
	)

	return cmd
}

// readPassphrase returns the content of a passphrase file; empty if no file is given.
func readPassphrase(file string) (string, error) {
	if file == "" {
		return "", nil
	}

	b, err := os.ReadFile(file)
	if err != nil {
		return "", cli.Usagef("--passphrase-file: %w", err)
	}

	if len(b) == 0 {
		return "", cli.Usagef("--passphrase-file: %s is empty", file)
	}

	return string(b), nil
}

// passphraseAdvice has the file of the snapshot as its argument. Its first command keeps an existing passphrase, which
// earlier snapshots may need.
const passphraseAdvice = `--passphrase-file is required, because a snapshot without keys cannot be restored.
Create a passphrase, and keep a copy of it outside the cluster:
  test -e passphrase || (umask 077 && head -c 24 /dev/urandom | base64 >passphrase)
  clusterd snapshot save %q --passphrase-file passphrase`

func (c commands) newSnapshotSaveCommand() *cobra.Command {
	var passphraseFile string

	cmd := &cobra.Command{
		Use:   "save <file>",
		Short: "Save a consistent snapshot of the cluster's state to a file",
		Long: `Save a consistent snapshot of the cluster's state to a file.

The file contains the keys of the cluster, encrypted with your passphrase. A restore needs
only the file and the passphrase. The command opens the file as a restore would before it
keeps it.

The passphrase is the first line of its file. If the file is not UTF-8 text, such as random
bytes, all of it counts.`,
		Example: `  clusterd snapshot save nightly.snap --passphrase-file /etc/clusterd/backup`,
		Args:    cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if passphraseFile == "" {
				return cli.Usagef(passphraseAdvice, args[0])
			}

			passphrase, err := readPassphrase(passphraseFile)
			if err != nil {
				return err
			}

			if keys.ParsePassphrase(passphrase) == "" {
				return cli.Usagef("--passphrase-file: the first line of %s is empty", passphraseFile)
			}

			snapshot, err := c.saveSnapshot(cmd.Context(), args[0], passphrase)
			if err != nil {
				return err
			}

			fmt.Fprintf(c.Out, "saved %s: %s\n", args[0], formatSnapshot(snapshot))

			return nil
		},
	}

	cmd.Flags().StringVar(&passphraseFile, "passphrase-file", "",
		"file with a passphrase that encrypts the cluster's keys in the snapshot (required)")

	return cmd
}

// saveSnapshot downloads a snapshot to a file. passphrase is the content of the passphrase file.
func (c commands) saveSnapshot(ctx context.Context, path, passphrase string) (server.Snapshot, error) {
	body, err := json.Marshal(api.SnapshotRequest{Passphrase: keys.ParsePassphrase(passphrase)})
	if err != nil {
		return server.Snapshot{}, err
	}

	cl, err := c.Cluster.NewClient()
	if err != nil {
		return server.Snapshot{}, err
	}
	defer cl.Close()

	resp, err := cl.Do(ctx, client.Request{Method: http.MethodPost, Path: "/v1/snapshot", Body: body})
	if err != nil {
		return server.Snapshot{}, err
	}
	defer resp.Body.Close()

	return writeSnapshot(path, resp.Body, server.SnapshotKey{Passphrase: passphrase})
}

var errNotRegular = errors.New("must be a regular file, not a link, a device or a directory")

// writeSnapshot replaces the file at path durably, but only by a snapshot that key opens. Its level does not matter:
// an older CLI must be able to back up a newer cluster.
func writeSnapshot(path string, download io.Reader, key server.SnapshotKey) (server.Snapshot, error) {
	// A missing directory may be a backup disk that is not mounted, so atomicfile must not create it.
	if _, err := os.Stat(filepath.Dir(path)); err != nil {
		return server.Snapshot{}, fmt.Errorf("save the snapshot: %w", err)
	}

	// The rename would replace the device or the link itself, such as /dev/null or /dev/stdout.
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return server.Snapshot{}, fmt.Errorf("save the snapshot: %s %w", path, errNotRegular)
	}

	file, err := atomicfile.Create(path)
	if err != nil {
		return server.Snapshot{}, err
	}
	defer file.Discard()

	if _, err := io.Copy(file, download); err != nil {
		return server.Snapshot{}, fmt.Errorf("download the snapshot: %w", err)
	}

	snapshot, _, err := openSnapshot(file.Name(), key)
	if err != nil {
		return server.Snapshot{}, fmt.Errorf("the downloaded snapshot cannot be restored, so it was not saved: %w", err)
	}

	return snapshot, file.Commit()
}

func formatSnapshot(s server.Snapshot) string {
	if s.Root == nil {
		return formatContent(s) + ", without keys"
	}

	return formatContent(s) + ", with keys, encrypted by a passphrase"
}

func formatContent(s server.Snapshot) string {
	version := "version and level not recorded"
	if s.Level > 0 {
		version = fmt.Sprintf("version %s, level %d", s.Version, s.Level)
	}

	return fmt.Sprintf("revision %d with %d entries, %s, saved by %s (%s) at %s",
		s.Revision, s.Keys, human.Size(s.Size), s.Server, version, s.CreatedAt.Format(time.RFC3339))
}

// openSnapshot opens a snapshot as a restore does. Without a key, it can only check the hash.
func openSnapshot(path string, key server.SnapshotKey) (snapshot server.Snapshot, isOpened bool, err error) {
	if key == (server.SnapshotKey{}) {
		snapshot, err = server.OpenSnapshot(path, "") // "": extract nothing
		return snapshot, false, err
	}

	snapshot, _, err = server.VerifySnapshot(path, key)

	return snapshot, err == nil, err
}

// inspectSnapshot is openSnapshot, but also fails if this version cannot restore the snapshot.
func inspectSnapshot(path string, key server.SnapshotKey) (snapshot server.Snapshot, isValid bool, err error) {
	snapshot, isOpened, err := openSnapshot(path, key)
	if err != nil {
		return snapshot, false, err
	}

	if err := server.CheckSnapshotLevel(snapshot, api.Level); err != nil {
		return snapshot, false, err
	}

	if _, err := server.ReadSnapshot(path); err != nil {
		return snapshot, false, err
	}

	return snapshot, isOpened, nil
}

// formatOpenHint says how to open a snapshot of which only the hash was checked.
func formatOpenHint(path string, s server.Snapshot) string {
	flag := "--keys-file " + server.KeysPath(provision.ServerDataDir)
	if s.Root != nil {
		flag = "--passphrase-file FILE"
	}

	return fmt.Sprintf("Only its checksum was verified. To open it as a restore would: clusterd snapshot inspect %s %s",
		path, flag)
}

func (c commands) newSnapshotInspectCommand() *cobra.Command {
	var passphraseFile, keysFile string

	cmd := &cobra.Command{
		Use:   "inspect <file>",
		Short: "Verify a snapshot and show its metadata",
		Long: `Verify a snapshot and show its metadata.

With --passphrase-file or --keys-file, the command opens the snapshot as a restore would.
Without them it verifies only the checksum, which does not show that you can restore it.`,
		Example: "  clusterd snapshot inspect nightly.snap --passphrase-file /etc/clusterd/backup",
		Args:    cobra.ExactArgs(1),
		RunE: func(_ *cobra.Command, args []string) error {
			path := args[0]

			passphrase, err := readPassphrase(passphraseFile)
			if err != nil {
				return err
			}

			key := server.SnapshotKey{Passphrase: passphrase, KeysFile: keysFile}

			snapshot, isValid, err := inspectSnapshot(path, key)
			if err != nil {
				return err
			}

			switch {
			case c.IsJSON():
				return c.PrintJSON(describeFile(path, snapshot, isValid))
			case isValid:
				fmt.Fprintf(c.Out, "%s is valid: %s\n", path, formatSnapshot(snapshot))
			default:
				fmt.Fprintf(c.Out, "%s was not opened: %s\n", path, formatSnapshot(snapshot))
				fmt.Fprintln(c.Out, formatOpenHint(path, snapshot))
			}

			return nil
		},
	}

	addKeyFlags(cmd, &passphraseFile, &keysFile)
	cmd.MarkFlagsMutuallyExclusive("passphrase-file", "keys-file")

	return c.WithOutput(cmd)
}

// addKeyFlags adds the flags of commands that open a snapshot.
func addKeyFlags(cmd *cobra.Command, passphraseFile, keysFile *string) {
	cmd.Flags().StringVar(passphraseFile, "passphrase-file", "", "file with the passphrase of the snapshot")
	cmd.Flags().StringVar(keysFile, "keys-file", "",
		"keys.json of a server of the cluster, if the snapshot has no passphrase")
}

func (c commands) newSnapshotRestoreCommand() *cobra.Command {
	var (
		cfg            server.RestoreConfig
		log            daemon.LogConfig
		repository     repositoryFlags
		passphraseFile string
		previousDir    string
		isDryRun       bool
	)

	cmd := &cobra.Command{
		Use:   "restore <file | id | latest>",
		Short: "Restore a snapshot to the empty data directory of a server",
		Long: `Restore a snapshot to the empty data directory of a server.

The snapshot is a file, or with --from one in a repository, which also has its keys.

The restored server starts as a single-member cluster. Join the other servers
afterwards. Nodes connect if the server has the address of a previous one.

The restored cluster is passive, so that a recovery drill leaves the original alone. If the
original is off for good, use --activate, or run clusterd activate later.

The command first shows what the restore stops and forgets. It compares the snapshot with
the running cluster, or else with the previous data directory. Newer pods of stateless apps
then keep running until a rolling update replaces them. Other pods that the snapshot does
not contain stop when the restored server starts.

The data directory gets a new admin.token. The previous admin.token is revoked. Tokens,
logins, roles and nodes do not get back the access that the comparison shows they have lost.`,
		Example: `  clusterd snapshot restore nightly.snap --dry-run
  clusterd snapshot restore nightly.snap --passphrase-file /etc/clusterd/backup --advertise 10.0.0.1
  clusterd snapshot restore latest --from s3:https://s3.example.com/backups/cluster --advertise 10.0.0.1
  clusterd server --advertise 10.0.0.1`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if cfg.Passphrase, err = readPassphrase(passphraseFile); err != nil {
				return err
			}

			if cfg.Log, err = log.New("clusterd", c.Err); err != nil {
				return err
			}

			cfg.Snapshot = args[0]

			if repository.from != "" {
				dir, err := scratch.Create(os.MkdirTemp, "clusterd-snapshot-")
				if err != nil {
					return err
				}
				defer os.RemoveAll(dir)

				// restic may change the mode of its target, so that is not the private directory itself.
				files := filepath.Join(dir, "files")
				if err := c.downloadSnapshot(cmd.Context(), repository, args[0], files); err != nil {
					return err
				}

				cfg.Snapshot = filepath.Join(files, snapshots.SnapshotName)
				cfg.KeysFile = filepath.Join(files, snapshots.KeysName)
			}

			// A dry run must not show the plan of a restore that would be refused.
			if isDryRun {
				key := server.SnapshotKey{Passphrase: cfg.Passphrase, KeysFile: cfg.KeysFile}
				if _, _, err := inspectSnapshot(cfg.Snapshot, key); err != nil {
					return err
				}
			}

			plan, err := c.printRestorePlan(cmd.Context(), cfg, previousDir)
			if errors.Is(err, errNoPlan) && !isDryRun {
				// The snapshot could not be read for the preview, perhaps because the temporary directory is full. That
				// must not prevent the restore, which checks the snapshot itself.
				fmt.Fprintln(output.EscapeControls(c.Err), "Warning:", err)
			} else if err != nil || isDryRun {
				return err
			}

			cfg.Plan = plan

			snapshot, err := server.Restore(cfg)
			if err != nil {
				return err
			}

			fmt.Fprintf(c.Out, "restored %s to %s: %s\n%s\n",
				args[0], cfg.DataDir, formatContent(snapshot), formatStartHint(cfg.Config))

			if !cfg.Activate {
				fmt.Fprintln(c.Out, api.PassiveWarning)
			}

			return nil
		},
	}

	addOfflineFlags(cmd, &cfg.Config, &log)
	addKeyFlags(cmd, &passphraseFile, &cfg.KeysFile)
	cmd.Flags().StringVar(&previousDir, "previous-data-dir", "",
		"data directory of a stopped server to compare with (default: the newest of <data-dir>.*)")
	cmd.Flags().BoolVar(&isDryRun, "dry-run", false, "only show what the restore would stop and forget")
	cmd.Flags().BoolVar(&cfg.Activate, "activate", false,
		"take the place of the original cluster, which must be off for good; never for a recovery drill")
	repository.add(cmd)
	cmd.MarkFlagsMutuallyExclusive("from", "keys-file")
	cmd.MarkFlagsMutuallyExclusive("from", "passphrase-file")

	return cmd
}

func (c commands) newActivateCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "activate",
		Short: "Let a restored cluster take the place of its original",
		Long: `Let a restored cluster take the place of its original, which must be off for good.

The cluster then uploads and prunes backups and snapshots, attaches CSI volumes, signs
identity tokens, starts scheduled jobs, orders ACME certificates and takes over external
addresses. This cannot be undone. Never activate a recovery drill.`,
		Example: "  clusterd activate",
		Args:    cobra.NoArgs,
		RunE: c.RunWithClient(func(ctx context.Context, cl *client.Client, _ []string) error {
			if err := cl.Call(ctx, http.MethodPost, api.ActivatePath, nil, nil, nil); err != nil {
				return err
			}

			fmt.Fprintf(c.Out, "the cluster at %s is active\n", cl.Address())

			return nil
		}),
	}
}

func (c commands) newRecoverCommand() *cobra.Command {
	var (
		cfg server.Config
		log daemon.LogConfig
	)

	cmd := &cobra.Command{
		Use:   "recover",
		Short: "Recover the cluster from one server after most servers are permanently lost",
		Long: `Recover the cluster from one server after most servers are permanently lost.

Stop the server first. It becomes the only member of its cluster and keeps its state.
Writes that it had not received from the other servers are lost, so choose the server
that ran last. Do not start the other servers again: delete their data directories and
let them join.`,
		Example: `  clusterd recover --data-dir /var/lib/clusterd/server
  clusterd server --data-dir /var/lib/clusterd/server`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) (err error) {
			if cfg.Log, err = log.New("clusterd", c.Err); err != nil {
				return err
			}

			if err := server.Recover(cmd.Context(), cfg); err != nil {
				return err
			}

			fmt.Fprintf(c.Out, "%s is now the state of a single-member cluster\n%s\n",
				cfg.DataDir, formatStartHint(cfg))

			return nil
		},
	}

	addOfflineFlags(cmd, &cfg, &log)

	return cmd
}

// addOfflineFlags adds the flags of commands that change the data directory of a stopped
// server.
func addOfflineFlags(cmd *cobra.Command, cfg *server.Config, log *daemon.LogConfig) {
	f := cmd.Flags()
	f.StringVar(&cfg.DataDir, "data-dir", provision.ServerDataDir, "data directory of the server")
	f.StringVar(&cfg.Name, "name", "", "name of the server (default: the host name)")
	f.StringVar(&cfg.Advertise, "advertise", "",
		"address at which others reach the server (default: the machine's first address)")
	f.StringVar(&cfg.Peer, "peer", "",
		"port or host:port for replication between servers (default "+server.DefaultPeerPort+")")
	log.Register(f)
}

// formatStartHint returns how to start a server with these settings.
func formatStartHint(cfg server.Config) string {
	command := "clusterd server --data-dir " + cfg.DataDir
	for _, f := range []struct{ name, value string }{
		{"name", cfg.Name}, {"advertise", cfg.Advertise}, {"peer", cfg.Peer},
	} {
		if f.value != "" {
			command += " --" + f.name + " " + f.value
		}
	}

	// The packaged service uses the default directory and runs as the user clusterd, so root must hand the files over.
	if os.Geteuid() != 0 || cfg.DataDir != provision.ServerDataDir {
		return "To start the server: " + command
	}

	return fmt.Sprintf(
		"To start the server: chown -R clusterd: %s && systemctl start clusterd\nWithout the clusterd package: %s",
		cfg.DataDir, command,
	)
}
