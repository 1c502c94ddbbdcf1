package command

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/cli"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/internal/output"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/dev"
)

// defaultDevName is the name of the local cluster if --name is not set.
const defaultDevName = "demo"

// devCommands creates the commands of `clusterd dev`.
type devCommands struct {
	*cli.Env
	name, dir string
}

func newDevCommand(env *cli.Env) *cobra.Command {
	c := &devCommands{Env: env}
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a whole cluster on this machine",
		Long: `Run a whole cluster on this machine, for tests and development.

Each server and node is a network namespace with its own processes, containers
and state. This needs Linux and root; the commands call sudo if necessary.`,
		Example: `  clusterd dev up --nodes 3
  eval "$(clusterd dev env)"
  clusterd get nodes`,
	}
	f := cmd.PersistentFlags()
	f.StringVar(&c.name, "name", defaultDevName, "name of the local cluster; several can run at the same time")
	f.StringVar(&c.dir, "dir", "", "directory of the cluster's state, for up (default "+dev.Root+"/<name>)")
	cmd.AddCommand(c.up(), c.down(), c.status(), c.env(), c.node(), c.server(), c.link())

	return cmd
}

// newCommand returns a command that runs as root on the local cluster.
func (c *devCommands) newCommand(
	use, short string, args cobra.PositionalArgs, run func(*cobra.Command, *dev.Cluster, []string) error,
) *cobra.Command {
	return &cobra.Command{
		Use:   use,
		Short: short,
		Args:  args,
		RunE: func(cmd *cobra.Command, args []string) error {
			if os.Geteuid() != 0 {
				return runWithSudo()
			}

			exe, err := os.Executable()
			if err != nil {
				return err
			}

			d, err := dev.Open(dev.Config{
				Name:   c.name,
				Dir:    c.dir,
				Exe:    exe,
				Bin:    filepath.Dir(exe),
				Printf: func(format string, args ...any) { fmt.Fprintf(c.Err, format+"\n", args...) },
			})
			if err != nil {
				return err
			}

			return run(cmd, d, args)
		},
	}
}

// runWithSudo replaces this process by the same command, run by sudo.
func runWithSudo() error {
	exe, err := os.Executable()
	if err != nil {
		return err
	}

	sudo, err := exec.LookPath("sudo")
	if err != nil {
		return errors.New(
			"a local cluster needs root, and sudo is not installed: run as root: clusterd " +
				strings.Join(os.Args[1:], " "),
		)
	}

	return fmt.Errorf("run sudo: %w",
		syscall.Exec(sudo, append([]string{"sudo", "--", exe}, os.Args[1:]...), os.Environ()))
}

func (c *devCommands) up() *cobra.Command {
	var size dev.Size
	cmd := c.newCommand("up", "Start a local cluster, or any stopped parts of it", cobra.NoArgs, func(cmd *cobra.Command, d *dev.Cluster, _ []string) error {
		if err := d.Up(cmd.Context(), size); err != nil {
			return err
		}

		nameFlag := ""
		if c.name != defaultDevName {
			nameFlag = " --name " + c.name
		}

		fmt.Fprintf(c.Err, "To use it: eval \"$(clusterd dev env%s)\"\n", nameFlag)

		return nil
	})
	cmd.Flags().IntVar(&size.Nodes, "nodes", 3, "number of nodes")
	cmd.Flags().IntVar(&size.Servers, "servers", 1, "number of servers")
	cmd.Flags().IntVar(&size.Networks, "networks", 0,
		"number of networks for the nodes of a new cluster, with a router between them (default 1)")

	return cmd
}

func (c *devCommands) down() *cobra.Command {
	purge := false
	cmd := c.newCommand("down", "Remove a local cluster with its containers and data", cobra.NoArgs, func(_ *cobra.Command, d *dev.Cluster, _ []string) error {
		return d.Down(purge)
	})
	cmd.Flags().BoolVar(&purge, "purge", false, "also remove the Terraform provider that clusterd dev env selects")

	return cmd
}

func (c *devCommands) status() *cobra.Command {
	return c.newCommand("status", "Show the servers and nodes of a local cluster", cobra.NoArgs, func(cmd *cobra.Command, d *dev.Cluster, _ []string) error {
		states, err := d.Status(cmd.Context())
		if err != nil {
			return err
		}

		t := output.Table{Header: []string{"NAME", "ADDRESS", "PROCESS", "LINK", "HEALTH", "LOG"}}
		for _, s := range states {
			t.Rows = append(t.Rows, []string{s.Name, s.Addr.String(), s.Process, s.Link, s.Health, s.Log})
		}

		return t.Print(c.Out)
	})
}

func (c *devCommands) env() *cobra.Command {
	cmd := c.newCommand("env", "Print the environment variables for clusterd and terraform", cobra.NoArgs, func(_ *cobra.Command, d *dev.Cluster, _ []string) error {
		env, err := d.Env()
		if err == nil {
			_, err = fmt.Fprint(c.Out, env)
		}

		return err
	})
	cmd.Example = `  eval "$(clusterd dev env)"`

	return cmd
}

func (c *devCommands) node() *cobra.Command {
	cmd := &cobra.Command{Use: "node", Short: "Stop and start nodes, to simulate power failures"}
	cmd.AddCommand(
		c.newCommand("stop <n>", "Kill a node's processes and containers and remove its link, like a power failure", cobra.ExactArgs(1), func(_ *cobra.Command, d *dev.Cluster, args []string) error {
			return d.StopNode(args[0])
		}),
		c.newCommand("start <n>", "Start a node, and wait until it is ready", cobra.ExactArgs(1), func(cmd *cobra.Command, d *dev.Cluster, args []string) error {
			return d.StartNode(cmd.Context(), args[0])
		}))

	return cmd
}

func (c *devCommands) server() *cobra.Command {
	cmd := &cobra.Command{Use: "server", Short: "Kill and start servers"}
	cmd.AddCommand(
		c.newCommand("stop <n>", "Kill a server with SIGKILL", cobra.ExactArgs(1), func(_ *cobra.Command, d *dev.Cluster, args []string) error {
			return d.StopServer(args[0])
		}),
		c.newCommand("start <n>", "Start a server, and wait until it answers", cobra.ExactArgs(1), func(cmd *cobra.Command, d *dev.Cluster, args []string) error {
			return d.StartServer(cmd.Context(), args[0])
		}))

	return cmd
}

func (c *devCommands) link() *cobra.Command {
	cmd := c.newCommand("link <n>|s<n> down|up", "Disconnect a node or a server from the network, or connect it again", cobra.ExactArgs(2), func(_ *cobra.Command, d *dev.Cluster, args []string) error {
		if args[1] != "up" && args[1] != "down" {
			return fmt.Errorf("the state of a link must be up or down, got %q", args[1])
		}

		return d.Link(args[0], args[1] == "up")
	})
	cmd.Example = `  clusterd dev link 2 down     # node w2
  clusterd dev link s1 down    # server s1`

	return cmd
}
