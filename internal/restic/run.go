package restic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"time"
	"unicode"
)

const (
	defaultPatience = time.Minute
	// stopTimeout is how long restic may take to remove its lock when it shall end.
	stopTimeout = 5 * time.Second
	// maxMessageLength limits one message of restic in an error.
	maxMessageLength = 300
)

// command is one run of restic.
type command struct {
	args []string
	dir  string
	// stdout gets the output, unless report reads it.
	stdout io.Writer
	report *report
	// timeout is how long the command may run without progress. 0 means no limit.
	timeout time.Duration
}

// run runs restic, and returns when it has ended.
func (r *Repository) run(parent context.Context, c command) error {
	if err := CheckLocation(r.Location); err != nil {
		return err
	}

	if r.Secret[PasswordKey] == "" {
		return fmt.Errorf("%w: %s is not set", ErrWrongPassword, PasswordKey)
	}

	ctx, stop := context.WithCancelCause(parent)
	defer stop(nil)

	onProgress := func() {}

	if c.timeout > 0 {
		timer := time.AfterFunc(c.timeout, func() {
			stop(fmt.Errorf("%w: restic %s made no progress for %s", ErrUnreachable, c.args[0], c.timeout))
		})
		defer timer.Stop()

		onProgress = func() { timer.Reset(c.timeout) }
	}

	messages := &messages{repository: r, stop: stop}
	stderr := &lineWriter{onLine: messages.add}

	cmd := r.newCommand(ctx, c)
	cmd.Stderr = stderr
	cmd.Stdout = c.stdout

	if c.report != nil {
		c.report.onChange = onProgress
		cmd.Stdout = &lineWriter{onLine: c.report.add}
	}

	err := r.startAndWait(cmd)
	stderr.flush()

	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, exec.ErrNotFound):
		return fmt.Errorf("%w: install the package restic", ErrNotInstalled)
	}

	detail := cmp.Or(messages.String(), err.Error())
	if cause := cmp.Or(causesByExitCode[cmd.ProcessState.ExitCode()], messages.cause); cause != nil {
		return fmt.Errorf("%w: %s", cause, detail)
	}

	return fmt.Errorf("restic %s failed: %s", c.args[0], detail)
}

func (r *Repository) newCommand(ctx context.Context, c command) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "restic", append([]string{"--no-cache"}, c.args...)...)
	cmd.Dir = c.dir
	cmd.WaitDelay = stopTimeout
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	killWithParent(cmd)

	// With a home directory, restic would use the credentials in ~/.aws.
	cmd.Env = []string{"HOME=/nonexistent", "TZ=UTC", "RESTIC_PROGRESS_FPS=1", "RESTIC_REPOSITORY=" + r.Location}
	cmd.Env = append(cmd.Env, r.Env...)

	for _, key := range SecretKeys {
		if value := r.Secret[key]; value != "" {
			cmd.Env = append(cmd.Env, key+"="+value)
		}
	}

	return cmd
}

func (r *Repository) startAndWait(cmd *exec.Cmd) error {
	// The kernel kills the process when this thread ends, so no other goroutine may take the thread and end it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	start := r.Start
	if start == nil {
		start = (*exec.Cmd).Start
	}

	if err := start(cmd); err != nil {
		return err
	}

	return cmd.Wait()
}

// sanitize returns a message of restic without secrets and control characters, and of limited length. Messages
// contain the names of files and the answers of servers.
func (r *Repository) sanitize(message string) string {
	for _, key := range SecretKeys {
		if value := r.Secret[key]; value != "" && key != regionKey {
			message = strings.ReplaceAll(message, value, "<"+key+">")
		}
	}

	if len(message) > maxMessageLength {
		message = strings.ToValidUTF8(message[:maxMessageLength], "") + "…"
	}

	return strings.Map(func(c rune) rune {
		if unicode.IsControl(c) {
			return ' '
		}

		return c
	}, message)
}
