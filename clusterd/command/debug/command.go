// Package debug has the command that writes the state of a cluster to one archive.
//
// The command redacts fields by name (privateFields), and then removes their values from messages and logs. That search
// misses short values and those of deleted objects. So code that puts text of a workload into a message must call
// sensitive.Mark, and the archive leaves out marked text.
//
// Invariants:
//   - The archive has no value that users have declared for their programs, and no credential.
//   - The command ends at its timeout, and the archive stays below its size.
//   - A file that cannot be collected is listed in the archive, and is no error.
package debug

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"time"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
)

// options are the flags of the command.
type options struct {
	file       string
	nodes      []string // empty: all
	tail       int
	cpuProfile time.Duration // 0: none
	timeout    time.Duration
	maxSize    string
}

// Command returns the command debug.
func Command(env *cli.Env) *cobra.Command {
	var opts options

	cmd := &cobra.Command{
		Use:   "debug",
		Short: "Write versions, objects, events, logs and profiles of the cluster to an archive",
		Long: `Write versions, objects, events, logs, metrics and profiles of the cluster to an
archive, for a bug report or for a later analysis.

The archive has no values of secrets, configs, env, commands or headers, no tokens or
keys, and no output of containers or health checks. It has names, labels, addresses
and images.

What cannot be collected is listed in missing.txt. Servers come first, then nodes
with problems. The token needs the permissions read for all kinds, and logs for
nodes and servers.`,
		Example: `  clusterd debug
  clusterd debug --node w1 --cpu-profile 30s --file w1.tar.gz`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error { return run(cmd.Context(), env, opts) },
	}

	f := cmd.Flags()
	f.StringVar(&opts.file, "file", "", "file to create (default: clusterd-debug-<time>.tar.gz)")
	f.StringSliceVar(&opts.nodes, "node", nil, "node whose log and profiles to collect; can be repeated (default: all)")
	f.IntVar(&opts.tail, "tail", 10_000, "number of last lines of each log")
	f.DurationVar(&opts.cpuProfile, "cpu-profile", 5*time.Second, "how long to profile each CPU; 0 for no profile")
	f.DurationVar(&opts.timeout, "timeout", 2*time.Minute, "time after which the archive is finished with what it has")
	f.StringVar(&opts.maxSize, "max-size", "256Mi", "maximum size of the collected files, before compression")

	return cmd
}

func (o options) validate() error {
	switch {
	case o.tail < 1:
		return fmt.Errorf("--tail must be positive, got %d", o.tail)
	case o.timeout <= 0:
		return fmt.Errorf("--timeout must be positive, got %s", o.timeout)
	case o.cpuProfile < 0 || o.cpuProfile > diagnostics.MaxProfileDuration:
		return fmt.Errorf(
			"--cpu-profile must be between 0 and %s, got %s",
			diagnostics.MaxProfileDuration,
			o.cpuProfile,
		)
	case api.Memory(o.maxSize).Bytes() <= 0:
		return fmt.Errorf("--max-size must be a size such as 256Mi, got %q", o.maxSize)
	}

	return nil
}

// run writes the archive. It fails only if the file cannot be written, or if the cluster returns nothing.
func run(ctx context.Context, env *cli.Env, opts options) error {
	if err := opts.validate(); err != nil {
		return cli.Usage(err)
	}

	// The archive must also work for a cluster without quorum, whose servers have only their last known state.
	env.AllowStaleReads()

	cl, err := env.Cluster.NewClient()
	if err != nil {
		return err
	}
	defer cl.Close()

	path := cmp.Or(opts.file, "clusterd-debug-"+time.Now().UTC().Format("20060102-150405")+".tar.gz")

	file, err := os.OpenFile(path, os.O_CREATE|os.O_EXCL|os.O_WRONLY, 0o600)
	if err != nil {
		return fmt.Errorf("create the archive: %w; name another file with --file", err)
	}

	out := newArchive(file, api.Memory(opts.maxSize).Bytes())

	err = newCollector(env, cl, opts, out).collect(ctx)
	if err := errors.Join(err, out.close(), file.Close()); err != nil {
		return errors.Join(err, os.Remove(path))
	}

	printResult(env, path, out)

	return nil
}

// printResult prints the path of the archive, and the first files that it lacks.
func printResult(env *cli.Env, path string, out *archive) {
	const maxLines = 10

	for _, line := range out.missing[:min(len(out.missing), maxLines)] {
		fmt.Fprintln(output.EscapeControls(env.Err), "missing:", line)
	}

	fmt.Fprintf(env.Out, "wrote %s with %d files", path, out.files)

	if len(out.missing) > 0 {
		fmt.Fprintf(env.Out, "; %d are missing or incomplete, see %s in it", len(out.missing), missingFile)
	}

	fmt.Fprintln(env.Out)
}
