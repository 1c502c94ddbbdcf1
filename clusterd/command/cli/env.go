// Package cli has what all commands share: standard streams, the connection to
// the cluster, object arguments with shell completion, and error messages.
package cli

import (
	"fmt"
	"io"
	"os"
	"sync"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/client/credentials"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/terminal"
)

// Env is the environment of one command.
//
// Out gets the result of the command and nothing else, so scripts can parse it.
// Err gets progress, warnings and errors. If they are terminals, both pass on only text and
// colours, because containers and nodes control much of what commands print.
type Env struct {
	In      io.Reader
	Out     io.Writer
	RawOut  io.Writer // Out without that filter
	Err     *Stderr
	Cluster Cluster

	Format string // value of --output
	NoWait bool   // value of --no-wait

	progress progress
	filters  []*terminal.Filter
}

// New returns the environment of a command that uses these streams.
func New(in io.Reader, out, errOut io.Writer) *Env {
	e := &Env{In: in, RawOut: out, Format: output.Text}
	e.Out = e.filterTerminal(out)
	e.Err = &Stderr{to: e.filterTerminal(errOut)}
	e.progress.out = e.Err
	e.Cluster.onWait = e.reportServerWait

	return e
}

func isTerminal(stream any) bool {
	file, isFile := stream.(*os.File)
	return isFile && term.IsTerminal(int(file.Fd()))
}

// IsInteractive reports whether a person types the input and sees the output. A script that captures the output may
// still have a terminal as its input.
func (e *Env) IsInteractive() bool { return isTerminal(e.In) && isTerminal(e.RawOut) }

// filterTerminal returns a filter for w if it is a terminal, or else w.
func (e *Env) filterTerminal(w io.Writer) io.Writer {
	if !isTerminal(w) {
		return w
	}

	filter := terminal.NewFilter(w)
	e.filters = append(e.filters, filter)

	return filter
}

// Close ends progress messages, colours, and a login of this process. Later writes to Err are dropped.
func (e *Env) Close() {
	e.SetWaiting("")
	e.Err.close()
	e.Cluster.close()

	for _, filter := range e.filters {
		_ = filter.Flush() // fails only if the terminal has gone
	}
}

// SetWaiting sets what the command waits for, such as "pod/web-1 to start". If the
// wait lasts, "waiting for REASON" is printed to Err. An empty reason ends the wait.
func (e *Env) SetWaiting(reason string) { e.progress.setReason(reason) }

// AllowStaleReads lets the command show the last known state while the servers have no majority. It
// then prints a warning to Err. Only commands that change nothing may call it.
func (e *Env) AllowStaleReads() {
	// JSON is for scripts, which act on it and read no warning.
	if e.IsJSON() {
		return
	}

	var warn sync.Once

	e.Cluster.onStale = func(stale *api.Stale) {
		if stale != nil {
			warn.Do(func() { fmt.Fprintln(output.EscapeControls(e.Err), "Warning:", stale) })
		}
	}
}

// WarnIfLoginIsOverridden warns about environment variables that take precedence over the selected cluster.
func (e *Env) WarnIfLoginIsOverridden() {
	for _, name := range []string{credentials.EnvAddress, credentials.EnvToken, credentials.EnvCluster} {
		if os.Getenv(name) != "" {
			fmt.Fprintf(e.Err, "Warning: %s is set, and takes precedence except with --cluster\n", name)
		}
	}
}

// NewBackoff returns the retry policy of a command that waits while the cluster is
// unreachable: it reports the error and retries. An error that no retry can fix,
// such as an expired token, ends the command. So does a long outage, or a pipeline would never end.
func (e *Env) NewBackoff() *client.Backoff {
	return &client.Backoff{
		Report:      func(err error) { e.reportServerWait("the cluster", err) },
		GiveUpAfter: client.OutageLimit,
	}
}

func (e *Env) reportServerWait(server string, err error) {
	if err != nil {
		e.progress.printNow("waiting for the cluster: " + Message(err))
		return
	}

	e.progress.printNow("waiting for " + server + " to answer")
}

// Groups of commands in the help of clusterd.
const (
	GroupConnect = "connect"
	GroupInspect = "inspect"
	GroupChange  = "change"
	GroupOperate = "operate"
)

// InGroup puts commands into a group of the help.
func InGroup(group string, commands ...*cobra.Command) []*cobra.Command {
	for _, cmd := range commands {
		cmd.GroupID = group
	}

	return commands
}
