package stream

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"path"
	"slices"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
	"golang.org/x/term"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

// program is what `exec` runs in a container.
type program struct {
	pod       string
	container string
	image     string // of a debug container; empty: the program is in the container itself
	args      []string
	stdin     bool
	tty       bool
}

func (c commands) newExecCommand() *cobra.Command {
	var p program

	cmd := &cobra.Command{
		Use:   "exec <app or pod> [flags] [-- <command> [argument…]]",
		Short: "Open a shell or run a command in a container",
		Long: `Run a command in a container of a pod, or of the first ready pod of an app.

At a terminal, exec without a command opens a shell: bash if the image has it, or else sh.
A shell without arguments, as in -- sh, also gets your terminal. Other commands need -it.
With -i and input from a file or pipe, the command gets no terminal, even with -t.

The exit code is that of the command. When the command ends, its background
processes keep running. When you interrupt it or the connection breaks, all its
processes are killed, except those started with nohup or setsid.

For an image without a shell or tools, --image runs the command in a temporary container
from another image. It has the container's processes, network, user and privileges, and the
container's files in /target. It is removed with all its processes when the command ends.
Without a command, it starts an interactive sh.

On a terminal, only text and colours of the output are shown. With a shell or --tty, the
container controls your terminal, as with ssh: use these only for containers that you trust.`,
		Example: `  clusterd exec web
  clusterd exec pod/web-x7k2pa-1 -- nginx -v
  clusterd exec -it db -- psql
  clusterd exec web --image busybox
  clusterd exec web --image busybox -- netstat -ltn
  clusterd exec app/web -n shop -c log -- ls /var/log
  tar c . | clusterd exec -i pod/web-x7k2pa-1 -- tar x -C /tmp`,
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: c.CompleteObjects(api.Apps, api.Pods),
		RunE: func(cmd *cobra.Command, args []string) error {
			// Flags may follow the name. Parsing ends at -- or at the command.
			if err := cmd.ParseFlags(args[1:]); err != nil {
				return cli.Usage(err)
			}

			p.args = cmd.Flags().Args()
			if cmd.Flags().Changed("image") && p.image == "" { // an unset variable must not select the app's container
				return cli.Usagef("--image must name an image, such as busybox")
			}

			if len(p.args) == 0 && p.image != "" {
				p.args = []string{"sh"}
				p.stdin = true
				p.tty = p.tty || !cmd.Flags().Changed("tty")
			}

			if c.IsInteractive() {
				p.connectShell(cmd.Flags())
			}

			if len(p.args) == 0 {
				return cli.Usagef("no command to run, and no terminal for a shell: use clusterd exec %s -- <command>",
					args[0])
			}

			pod, err := c.findPod(cmd.Context(), args[0])
			if err != nil {
				return err
			}

			p.pod = pod

			return c.run(cmd.Context(), p)
		},
	}

	f := cmd.Flags()
	f.SetInterspersed(false)
	f.StringVarP(&p.container, "container", "c", "", "container to run it in (default: the main container)")
	f.StringVar(&p.image, "image", "", "run it in a temporary container from this image, such as busybox")
	f.BoolVarP(&p.stdin, "stdin", "i", false, "pass standard input to the command")
	f.BoolVarP(&p.tty, "tty", "t", false, "allocate a terminal for the command")

	return cmd
}

// shells are programs that end at once if they have neither arguments nor input.
var shells = []string{"sh", "bash", "ash", "dash", "zsh", "ksh", "fish"}

// connectShell gives the user's terminal to a program that is a shell, and makes a missing program one. A flag that the
// user has set keeps its value, and --stdin alone asks for no terminal.
func (p *program) connectShell(flags *pflag.FlagSet) {
	switch {
	case len(p.args) == 0:
		p.args = []string{"sh", "-c", "command -v bash >/dev/null && exec bash || exec sh"}
	case len(p.args) > 1 || !slices.Contains(shells, path.Base(p.args[0])):
		return
	}

	if !flags.Changed("stdin") {
		p.stdin = true
		p.tty = p.tty || !flags.Changed("tty")
	}
}

// Attach starts the command of a one-off pod with the streams of env, and returns when it has ended. It sends an exec
// without arguments, for which the node starts the pod's own command.
func Attach(ctx context.Context, env *cli.Env, pod string, stdin, tty bool) error {
	return commands{env}.run(ctx, program{pod: pod, stdin: stdin, tty: tty})
}

// run runs a program in a container and returns when it has ended.
func (c commands) run(ctx context.Context, p program) error {
	// A terminal would echo piped input, change its bytes, and hang up at its end before the program has read all of it.
	if _, isTerminal := c.findTerminal(); p.stdin && !isTerminal {
		p.tty = false
	}

	exit, err := c.converse(ctx, p)
	if err != nil {
		return err
	}

	// The terminal has left raw mode by now, so these lines start at its left edge.
	err = c.reportExit("exec in pod "+p.pod, exit)

	if exit.MissingProgram && p.image == "" && len(p.args) > 0 {
		fmt.Fprintf(c.Err, "For a shell with the tools of another image:\n  %s\n", c.formatDebugCommand(p))
	}

	return err
}

// formatDebugCommand returns the command line for a debug container beside the container of p.
func (c commands) formatDebugCommand(p program) string {
	line := "clusterd exec -n " + c.Cluster.Namespace() + " pod/" + p.pod
	if p.container != "" {
		line += " -c " + p.container
	}

	return line + " --image busybox"
}

// findTerminal returns standard input if that is a terminal.
func (c commands) findTerminal() (*os.File, bool) {
	in, ok := c.In.(*os.File)
	return in, ok && term.IsTerminal(int(in.Fd()))
}

// converse starts a program, and connects it to the streams of the command until it has ended.
func (c commands) converse(ctx context.Context, p program) (tunnel.Exit, error) {
	cl, err := c.Cluster.NewClient()
	if err != nil {
		return tunnel.Exit{}, err
	}
	defer cl.Close()

	q := url.Values{"command": p.args, "tty": {strconv.FormatBool(p.tty)}, "stdin": {strconv.FormatBool(p.stdin)}}
	if p.container != "" {
		q.Set("container", p.container)
	}

	subresource := subresourceExec
	if p.image != "" {
		subresource = subresourceDebug

		q.Set("image", p.image)
	}

	conn, err := c.openStream(ctx, cl, c.Cluster.Namespace(), p.pod, subresource, q)
	if err != nil {
		return tunnel.Exit{}, err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	frames := tunnel.NewFrames(conn)

	// This comes before raw mode, so that Ctrl-C interrupts a long pull.
	if p.image != "" {
		if exit, hasStarted, err := c.awaitDebugContainer(ctx, cl, frames, p); !hasStarted {
			return exit, err
		}
	}

	if in, ok := c.findTerminal(); ok && p.tty {
		// Raw mode turns Ctrl-C into input. Without --stdin nothing reads that, so the user could not interrupt.
		if p.stdin {
			state, err := term.MakeRaw(int(in.Fd()))
			if err != nil {
				return tunnel.Exit{}, fmt.Errorf("set the terminal to raw mode: %w", err)
			}

			defer func() { _ = term.Restore(int(in.Fd()), state) }() // fails only if the terminal has gone
		}

		go sendTerminalSize(ctx, in, frames)
	}

	go func() {
		// The program may end before its input does, and copyOutput reports a lost connection.
		if p.stdin {
			_, _ = io.Copy(frames.Writer(tunnel.FrameStdin), c.In)
		}

		_ = frames.Write(tunnel.FrameCloseStdin, nil)
	}()

	out := c.Out
	if p.tty { // shells and editors need all control sequences
		out = c.RawOut
	}

	return c.copyOutput(ctx, cl, frames, p.pod, subresource, out, c.Err)
}

// awaitDebugContainer shows what the node waits for, until the container has started, or the node has sent the exit
// with the reason why it cannot.
func (c commands) awaitDebugContainer(
	ctx context.Context, cl *client.Client, frames *tunnel.Frames, p program,
) (exit tunnel.Exit, hasStarted bool, err error) {
	defer c.SetWaiting("")

	for {
		kind, data, err := frames.Read()

		switch {
		case err != nil:
			return exit, false, c.explainLostStream(ctx, cl, p.pod, subresourceDebug, err)
		case kind == tunnel.FrameExit:
			exit, err = decodeExit(data)
			return exit, false, err
		case kind == tunnel.FrameWaiting && len(data) > 0:
			c.SetWaiting(string(data))
		case kind == tunnel.FrameWaiting:
			if p.tty {
				fmt.Fprintln(c.Err, "The container's files are in /target. This shell's own files go when you leave.")
			}

			return exit, true, nil
		}
	}
}

// terminalSizeInterval is how often the size of the terminal is polled. The signal for a
// changed size does not exist on all systems.
const terminalSizeInterval = 250 * time.Millisecond

// sendTerminalSize sends the size of the terminal, and each change of it, until ctx or the
// stream ends.
func sendTerminalSize(ctx context.Context, terminal *os.File, frames *tunnel.Frames) {
	var sent tunnel.Size
	for {
		width, height, err := term.GetSize(int(terminal.Fd()))

		size := tunnel.Size{Cols: uint16(width), Rows: uint16(height)}
		if err == nil && size != sent {
			if err := frames.WriteJSON(tunnel.FrameResize, size); err != nil {
				return
			}

			sent = size
		}

		if wait.Sleep(ctx, terminalSizeInterval) != nil {
			return
		}
	}
}
