package fake

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Exec runs one of these commands: a toolbox script, true, pg_isready, false, echo, cat,
// sleep, or sh -c with one of them or "exit N". If the image lists its programs, only
// those exist.
func (r *Runtime) Exec(
	ctx context.Context,
	id string,
	command []string,
	tty bool,
	streams runtime.ExecIO,
) (int, error) {
	command = r.resolveHeld(id, command)

	env, code, err := r.prepareExec(id, command)
	if err != nil || code != 0 {
		return code, err
	}

	p := &process{
		out:    streams.Stdout,
		err:    streams.Stderr,
		in:     streams.Stdin,
		resize: streams.Resize,
		env:    env,
		onOOM:  func() { r.countOOMKill(id) },
		onFill: func(bytes int) { r.growLayer(id, bytes) },
	}
	if p.out == nil {
		p.out = io.Discard
	}

	if p.err == nil || tty {
		p.err = p.out
	}

	return p.run(ctx, command)
}

// resolveHeld returns the program of a held container for runtime.ResumeCommand, and other commands unchanged. A held
// container idles, and runs its program only in an Exec of that command.
func (r *Runtime) resolveHeld(id string, command []string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()

	switch c := r.containers[id]; {
	case c == nil || !c.spec.Held || !slices.Equal(command, runtime.ResumeCommand):
		return command
	case c.image.ArgsReplace && len(c.spec.Command) == 0:
		// Such an image has the toolbox as its entrypoint, and takes the args as its script.
		return slices.Concat([]string{"/toolbox"}, c.spec.Args)
	default:
		return slices.Concat(c.spec.Command, c.spec.Args)
	}
}

// prepareExec returns the environment of a command, and the exit code that SetCommands or the container's script forces
// on all commands. With 0, the command runs normally.
func (r *Runtime) prepareExec(id string, command []string) (env []string, code int, err error) {
	r.mu.Lock()
	defer r.mu.Unlock()

	c, err := r.get(id)
	if err != nil {
		return nil, 0, fmt.Errorf("exec in container %s: %w", id, err)
	}

	if state := c.status.State; state != runtime.Running {
		return nil, 0, fmt.Errorf("exec in container %s: it is %s: %w", id, state, runtime.ErrNotRunning)
	}

	if message, found := c.image.findProgram(command); !found {
		return nil, 0, &runtime.MissingProgramError{Err: fmt.Errorf("%w: %s", runtime.ErrCannotStart, message)}
	}

	return c.spec.Env, c.commands, nil
}

// countOOMKill counts a command that the kernel has killed for memory.
func (r *Runtime) countOOMKill(id string) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c, err := r.get(id); err == nil {
		c.status.OOMKills++
		r.notify(id)
	}
}

// growLayer counts what a command has written to the root file system.
func (r *Runtime) growLayer(id string, bytes int) {
	r.mu.Lock()
	defer r.mu.Unlock()

	if c, err := r.get(id); err == nil {
		c.disk.Bytes += int64(bytes)
	}
}

// process is a simulated command.
type process struct {
	in       io.Reader
	out, err io.Writer
	resize   <-chan runtime.Size
	env      []string
	onOOM    func()
	onFill   func(bytes int)
}

func (p *process) run(ctx context.Context, command []string) (int, error) {
	args := command[1:]
	switch command[0] {
	case "/toolbox":
		return p.steps(ctx, args)
	case "true", "pg_isready":
		return 0, nil
	case "false":
		return 1, nil
	case "echo":
		fmt.Fprintln(p.out, strings.Join(args, " "))
		return 0, nil
	case "cat":
		return p.steps(ctx, []string{"cat"})
	case "sleep":
		return 0, sleep(ctx, duration(args[0]+"s"))
	case "sh", "/bin/sh", "bash", "/bin/bash":
		if len(args) == 2 && args[0] == "-c" {
			if code, ok := strings.CutPrefix(args[1], "exit "); ok {
				return atoi(code), nil
			}

			return p.run(ctx, strings.Fields(args[1]))
		}

		// An interactive shell is simulated by echoing its input.
		return p.steps(ctx, []string{"cat"})
	}

	return 0, &runtime.MissingProgramError{
		Err: fmt.Errorf("%w: exec: %q: executable file not found in $PATH", runtime.ErrCannotStart, command[0]),
	}
}

// steps runs a toolbox script in the foreground. That is a list of steps such as "print=hello" and "exit=1".
func (p *process) steps(ctx context.Context, script []string) (int, error) {
	for _, step := range script {
		verb, value, _ := strings.Cut(step, "=")
		switch verb {
		case "print":
			fmt.Fprintln(p.out, value)
		case "warn":
			fmt.Fprintln(p.err, value)
		case "env":
			for _, kv := range p.env {
				if v, ok := strings.CutPrefix(kv, value+"="); ok {
					fmt.Fprintln(p.out, v)
				}
			}
		case "cat":
			if p.in != nil {
				if _, err := io.Copy(p.out, p.in); err != nil {
					return 0, err
				}
			}
		case "oom":
			p.onOOM()
			return exitKilled, nil
		case "fill":
			p.onFill(atoi(value))
		case "line":
			if p.in != nil {
				text, _ := bufio.NewReader(p.in).ReadString('\n')
				fmt.Fprint(p.out, text)
			}
		case "size":
			select {
			case s := <-p.resize:
				fmt.Fprintf(p.out, "%dx%d\n", s.Cols, s.Rows)
			case <-time.After(time.Minute):
				return 1, nil
			case <-ctx.Done():
				return 0, ctx.Err()
			}
		case "wait":
			if err := sleep(ctx, duration(value)); err != nil {
				return 0, err
			}
		case "exit":
			return atoi(value), nil
		case "forever":
			<-ctx.Done()
			return 0, ctx.Err()
		}
	}

	return 0, nil
}
