package stream

import (
	"context"
	"fmt"
	"io"
	"net/url"
	"os"
	"strconv"
	"time"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
)

// program is what `exec` runs in a container.
type program struct {
	pod       string
	container string
	args      []string
	stdin     bool
	tty       bool
}

func (c commands) newExecCommand() *cobra.Command {
	var p program

	cmd := &cobra.Command{
		Use:   "exec <app or pod> [flags] -- <command> [argument…]",
		Short: "Run a command in a container",
		Long: `Run a command in a container of a pod, or of the first ready pod of an app.

The exit code is that of the command. When the command ends, its background
processes keep running. When you interrupt it or the connection breaks, all its
processes are killed, except those started with nohup or setsid.

On a terminal, only text and colours of the output are shown. With --tty, the container
controls your terminal, as with ssh: use it only for containers that you trust.`,
		Example: `  clusterd exec pod/web-x7k2pa-1 -- nginx -v
  clusterd exec -it web -- bash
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
			if len(p.args) == 0 {
				return cli.Usagef("no command to run: use clusterd exec %s -- <command>", args[0])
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
	f.BoolVarP(&p.stdin, "stdin", "i", false, "pass standard input to the command")
	f.BoolVarP(&p.tty, "tty", "t", false, "allocate a terminal for the command")

	return cmd
}

// Attach starts the command of a one-off pod with the streams of env, and returns when it has ended. It sends an exec
// without arguments, for which the node starts the pod's own command.
func Attach(ctx context.Context, env *cli.Env, pod string, stdin, tty bool) error {
	return commands{env}.run(ctx, program{pod: pod, stdin: stdin, tty: tty})
}

// run runs a program in a container and returns when it has ended.
func (c commands) run(ctx context.Context, p program) error {
	cl, err := c.Cluster.NewClient()
	if err != nil {
		return err
	}
	defer cl.Close()

	q := url.Values{"command": p.args, "tty": {strconv.FormatBool(p.tty)}, "stdin": {strconv.FormatBool(p.stdin)}}
	if p.container != "" {
		q.Set("container", p.container)
	}

	conn, err := c.openStream(ctx, cl, c.Cluster.Namespace(), p.pod, subresourceExec, q)
	if err != nil {
		return err
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()

	frames := tunnel.NewFrames(conn)
	if in, ok := c.In.(*os.File); ok && p.tty && term.IsTerminal(int(in.Fd())) {
		// Raw mode turns Ctrl-C into input. Without --stdin nothing reads that, so the user could not interrupt.
		if p.stdin {
			state, err := term.MakeRaw(int(in.Fd()))
			if err != nil {
				return fmt.Errorf("set the terminal to raw mode: %w", err)
			}

			defer func() { _ = term.Restore(int(in.Fd()), state) }() // fails only if the terminal has gone
		}

		go sendTerminalSize(ctx, in, frames)
	}

	go func() {
		// The program may end before its input does, and receive reports a lost connection.
		if p.stdin {
			_, _ = io.Copy(frames.Writer(tunnel.FrameStdin), c.In)
		}

		_ = frames.Write(tunnel.FrameCloseStdin, nil)
	}()

	out := c.Out
	if p.tty { // shells and editors need all control sequences
		out = c.RawOut
	}

	return c.receive(ctx, cl, frames, p.pod, subresourceExec, out, c.Err)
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
