package command

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/dev"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

// defaultDevName is the name of the local cluster if neither --name nor the environment has one.
const defaultDevName = "demo"

// selectDevName returns the local cluster of this shell, which `clusterd dev env` has selected, or the default.
func selectDevName() string { return cmp.Or(os.Getenv(client.EnvDevCluster), defaultDevName) }

// devCommands creates the commands of `clusterd dev`.
type devCommands struct {
	*cli.Env

	name string
	dir  string
}

func newDevCommand(env *cli.Env) *cobra.Command {
	c := &devCommands{Env: env}
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster on this machine",
		Long: `Run a whole cluster on this machine, for tests and development.

Each server and node is a network namespace with its own processes, containers
and state. This needs Linux and root; the commands call sudo if necessary.

Each node allocates 1Gi of disk for the files that its containers write. For
another size, set CLUSTERD_DEV_LAYERS_SIZE in the environment of root.

With up --simulated, the cluster is one process with a real server and simulated
nodes. No container runs. It needs neither Linux nor root, and is made for
terraform test.`,
		Example: `  clusterd dev up --nodes 3
  eval "$(clusterd dev env)"
  clusterd get nodes`,
	}

	f := cmd.PersistentFlags()
	f.StringVar(&c.name, "name", selectDevName(),
		"name of the local cluster; several can run at the same time (env "+client.EnvDevCluster+")")
	f.StringVar(&c.dir, "dir", "", "directory of the cluster's state, for up (default "+dev.Root+"/<name>)")
	cmd.AddCommand(c.up(), c.down(), c.status(), c.env(), c.simulate(), c.node(), c.server(), c.link())

	return cmd
}

// localCluster is a cluster with real or simulated nodes.
type localCluster interface {
	Up(ctx context.Context, size dev.Size) error
	Down(ctx context.Context, purge bool) error
	Status(ctx context.Context) ([]dev.State, error)
	Env() (string, error)
}

// machineCluster is a cluster with real nodes, whose machines can fail.
type machineCluster interface {
	localCluster
	StopNode(name string) error
	StartNode(ctx context.Context, name string) error
	StopServer(name string) error
	StartServer(ctx context.Context, name string) error
	Link(name string, up bool) error
}

// devAction is what a command does with the local cluster.
type devAction[C localCluster] func(ctx context.Context, cluster C, args []string) error

func (c *devCommands) newConfig() (dev.Config, error) {
	exe, err := os.Executable()
	if err != nil {
		return dev.Config{}, fmt.Errorf("find this program: %w", err)
	}

	return dev.Config{
		Name:   c.name,
		Dir:    c.dir,
		Exe:    exe,
		Bin:    filepath.Dir(exe),
		Printf: func(format string, args ...any) { fmt.Fprintf(c.Err, format+"\n", args...) },
	}, nil
}

func (c *devCommands) openSimulated() (*dev.Simulated, error) {
	cfg, err := c.newConfig()
	if err != nil {
		return nil, err
	}

	return dev.OpenSimulated(cfg)
}

// findSimulated returns the simulated cluster with the name, or nil if this user has none.
func (c *devCommands) findSimulated() *dev.Simulated {
	if simulated, err := c.openSimulated(); err == nil && simulated.Exists() {
		return simulated
	}

	return nil
}

// openAny returns the cluster with the name, whether its nodes are simulated or real.
//
// If neither kind exists, down may still have to clean up: a removed cluster leaves its Terraform provider behind
// until --purge, and each kind removes only its own. The first match then decides:
//  1. The provider of a simulated cluster is left: simulated.
//  2. The provider of a real cluster is left, or the user is root already: real.
//  3. Otherwise simulated, which reports that the cluster does not exist. openMachines would call sudo for that.
func (c *devCommands) openAny() (localCluster, error) {
	simulated, err := c.openSimulated()
	if err != nil {
		// Real nodes may still work: only a simulated cluster refuses --dir and needs the user's cache directory.
		return c.openMachines()
	}

	wouldSudoInVain := os.Geteuid() != 0 && !dev.HasProvider(c.name)
	defaultsToSimulated := !dev.Exists(c.name) && (simulated.HasProvider() || wouldSudoInVain)

	if simulated.Exists() || defaultsToSimulated {
		return simulated, nil
	}

	return c.openMachines()
}

// runWithCluster returns the RunE function of a command that works with real and simulated nodes.
func (c *devCommands) runWithCluster(run devAction[localCluster]) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		cluster, err := c.openAny()
		if err != nil {
			return err
		}

		return run(cmd.Context(), cluster, args)
	}
}

// runAsRoot returns the RunE function of a command that needs a cluster with real nodes.
func (c *devCommands) runAsRoot(run devAction[machineCluster]) func(*cobra.Command, []string) error {
	return func(cmd *cobra.Command, args []string) error {
		if c.findSimulated() != nil {
			return fmt.Errorf(
				"cluster %s is simulated, so it has no machines or links that can fail: "+
					"%s needs a cluster that was created without --simulated",
				c.name, cmd.CommandPath(),
			)
		}

		cluster, err := c.openMachines()
		if err != nil {
			return err
		}

		return run(cmd.Context(), cluster, args)
	}
}

// openForUp returns the cluster to start. One name cannot have both real and simulated nodes.
func (c *devCommands) openForUp(isSimulated bool) (localCluster, error) {
	const wayOut = "choose another --name, or remove it with clusterd dev down --name "

	switch {
	case isSimulated && dev.Exists(c.name):
		return nil, errors.New("cluster " + c.name + " has real nodes: " + wayOut + c.name)
	case isSimulated:
		return c.openSimulated()
	case c.findSimulated() != nil:
		return nil, errors.New("cluster " + c.name + " is simulated: add --simulated, " + wayOut + c.name)
	}

	return c.openMachines()
}

func (c *devCommands) up() *cobra.Command {
	var (
		size        dev.Size
		runtimes    []string
		isSimulated bool
	)

	cmd := &cobra.Command{
		Use:   "up",
		Short: "Start a local cluster, or any stopped parts of it",
		Example: `  clusterd dev up --nodes 3
  clusterd dev up --runtime builtin,docker,cri
  clusterd dev up --simulated    # without root and containers, for terraform test`,
		Args: cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			if size.GPUs < 0 || size.GPUs > dev.MaxGPUs {
				return cli.Usagef("--gpus must be between 0 and %d, got %d", dev.MaxGPUs, size.GPUs)
			}

			cluster, err := c.openForUp(isSimulated)
			if err != nil {
				return err
			}

			for _, kind := range runtimes {
				size.Runtimes = append(size.Runtimes, choice.Kind(kind))
			}

			if err := cluster.Up(cmd.Context(), size); err != nil {
				return err
			}

			nameFlag := ""
			// The hint must work both in this shell, which may have selected another cluster, and in a new one.
			if c.name != defaultDevName || c.name != selectDevName() {
				nameFlag = " --name " + c.name
			}

			fmt.Fprintf(c.Err, "To use it: eval \"$(clusterd dev env%s)\"\n", nameFlag)

			return nil
		},
	}

	f := cmd.Flags()
	f.IntVar(&size.Nodes, "nodes", 3, "number of nodes")
	f.IntVar(&size.Servers, "servers", 1, "number of servers")
	f.IntVar(&size.GPUs, "gpus", 0, "number of imitated devices of the kind nvidia.com/gpu on each node")
	f.IntVar(&size.Networks, "networks", 0,
		"number of networks for the nodes of a new cluster, with a router between them (default 1)")
	f.StringSliceVar(&runtimes, "runtime", nil,
		"container runtime of all nodes, or of each: builtin, containerd, docker or cri (default builtin)")
	f.BoolVar(&isSimulated, "simulated", false, "simulate the nodes: no container runs, and no root is needed")

	return cmd
}

// simulate returns the command that `up --simulated` starts in the background.
func (c *devCommands) simulate() *cobra.Command {
	return &cobra.Command{
		Use:    "simulate",
		Short:  "Run the server and the nodes of a simulated cluster",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			simulated, err := c.openSimulated()
			if err != nil {
				return err
			}

			return simulated.Run(cmd.Context(), c.Err)
		},
	}
}

func (c *devCommands) down() *cobra.Command {
	var purge bool

	cmd := &cobra.Command{
		Use:     "down",
		Short:   "Remove a local cluster with its containers and data",
		Example: "  clusterd dev down",
		Args:    cobra.NoArgs,
		RunE: c.runWithCluster(func(ctx context.Context, cluster localCluster, _ []string) error {
			return cluster.Down(ctx, purge)
		}),
	}

	cmd.Flags().BoolVar(&purge, "purge", false, "also remove the Terraform provider that clusterd dev env selects")

	return cmd
}

func (c *devCommands) status() *cobra.Command {
	return c.WithOutput(&cobra.Command{
		Use:     "status",
		Short:   "Show the servers and nodes of a local cluster",
		Example: "  clusterd dev status",
		Args:    cobra.NoArgs,
		RunE: c.runWithCluster(func(ctx context.Context, cluster localCluster, _ []string) error {
			states, err := cluster.Status(ctx)
			if err != nil {
				return err
			}

			if c.IsJSON() {
				return c.PrintJSON(output.NewList(states))
			}

			table := output.Table{Header: []string{"NAME", "ADDRESS", "PROCESS", "LINK", "HEALTH", "LOG"}}
			for _, s := range states {
				table.AddRow(s.Name, s.Addr.String(), s.Process, s.Link, s.Health, s.Log)
			}

			return table.Print(c.Out)
		}),
	})
}

func (c *devCommands) env() *cobra.Command {
	return &cobra.Command{
		Use:     "env",
		Short:   "Print the environment variables for clusterd, terraform and tofu",
		Example: `  eval "$(clusterd dev env)"`,
		Args:    cobra.NoArgs,
		RunE: c.runWithCluster(func(_ context.Context, cluster localCluster, _ []string) error {
			env, err := cluster.Env()
			if err != nil {
				return err
			}

			_, err = fmt.Fprint(c.Out, env)

			return err
		}),
	}
}

func (c *devCommands) node() *cobra.Command {
	stop := &cobra.Command{
		Use:     "stop <n>",
		Short:   "Kill a node's processes and containers and remove its link, like a power failure",
		Example: "  clusterd dev node stop 2",
		Args:    cobra.ExactArgs(1),
		RunE: c.runAsRoot(func(_ context.Context, cluster machineCluster, args []string) error {
			return cluster.StopNode(args[0])
		}),
	}

	start := &cobra.Command{
		Use:     "start <n>",
		Short:   "Start a node, and wait until it is ready",
		Example: "  clusterd dev node start 2",
		Args:    cobra.ExactArgs(1),
		RunE: c.runAsRoot(func(ctx context.Context, cluster machineCluster, args []string) error {
			return cluster.StartNode(ctx, args[0])
		}),
	}

	cmd := &cobra.Command{Use: "node", Short: "Stop and start nodes, to simulate power failures"}
	cmd.AddCommand(stop, start)

	return cmd
}

func (c *devCommands) server() *cobra.Command {
	stop := &cobra.Command{
		Use:     "stop <n>",
		Short:   "Kill a server with SIGKILL",
		Example: "  clusterd dev server stop 1",
		Args:    cobra.ExactArgs(1),
		RunE: c.runAsRoot(func(_ context.Context, cluster machineCluster, args []string) error {
			return cluster.StopServer(args[0])
		}),
	}

	start := &cobra.Command{
		Use:     "start <n>",
		Short:   "Start a server, and wait until it answers",
		Example: "  clusterd dev server start 1",
		Args:    cobra.ExactArgs(1),
		RunE: c.runAsRoot(func(ctx context.Context, cluster machineCluster, args []string) error {
			return cluster.StartServer(ctx, args[0])
		}),
	}

	cmd := &cobra.Command{Use: "server", Short: "Kill and start servers"}
	cmd.AddCommand(stop, start)

	return cmd
}

func (c *devCommands) link() *cobra.Command {
	return &cobra.Command{
		Use:   "link <n>|s<n> down|up",
		Short: "Disconnect a node or a server from the network, or connect it again",
		Example: `  clusterd dev link 2 down     # node w2
  clusterd dev link s1 down    # server s1`,
		Args: cobra.ExactArgs(2),
		RunE: c.runAsRoot(func(_ context.Context, cluster machineCluster, args []string) error {
			if args[1] != "up" && args[1] != "down" {
				return cli.Usagef("the state of a link must be up or down, got %q", args[1])
			}

			return cluster.Link(args[0], args[1] == "up")
		}),
	}
}
