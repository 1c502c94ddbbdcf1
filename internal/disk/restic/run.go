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
	"sync"
	"time"
	"unicode"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const (
	// defaultPatience is how long restic may retry one request, unless Repository.Patience is set.
	defaultPatience = time.Minute
	// defaultIdleTimeout is how long a command without a timeout may move no data.
	defaultIdleTimeout = 5 * time.Minute
	// stopTimeout is how long restic may take to remove its lock when it shall end.
	stopTimeout = 5 * time.Second
	// maxMessageLength limits one message of restic in an error.
	maxMessageLength = 300
	// minTraffic is how many bytes count as progress. The status lines and retries of a restic that hangs are fewer.
	minTraffic = 1 << 20
	// trafficChecks is how often the traffic is read within a timeout.
	trafficChecks = 20
)

// command is one run of restic.
type command struct {
	args []string
	dir  string
	// stdin is the input, which unlike an argument no other process sees.
	stdin string
	// stdout gets the output, unless report reads it.
	stdout io.Writer
	report *report
	// onMessage, if set, gets each line of the standard error.
	onMessage func(line []byte)
	// timeout is how long the command may run without reporting progress. Without one, it runs for as long as
	// it moves data.
	timeout time.Duration
}

// run runs restic, and returns when it has ended. It repeats a command that finds a lock, after removing the stale ones.
// It also repeats one that has met a stray key.
func (r *Repository) run(ctx context.Context, c command) error {
	err := r.runOnce(ctx, c)
	if _, isStray := errors.AsType[strayKeyError](err); isStray && len(r.findStrayKeys(ctx)) > 0 {
		err = r.runOnce(ctx, c)
	}

	if !errors.Is(err, ErrLocked) {
		return err
	}

	if err := r.runOnce(ctx, unlockCommand); err != nil {
		return fmt.Errorf("%w, and stale locks were not removed: %s", ErrLocked, err.Error())
	}

	return r.runOnce(ctx, c)
}

func (r *Repository) runOnce(parent context.Context, c command) error {
	if err := CheckLocation(r.Location); err != nil {
		return err
	}

	if r.Secret[PasswordKey] == "" {
		return fmt.Errorf("%w: %s is not set", ErrWrongPassword, PasswordKey)
	}

	if err := checkVersion(parent); err != nil {
		return err
	}

	ctx, stop := context.WithCancelCause(parent)
	defer stop(nil)

	timeout := cmp.Or(c.timeout, r.idleTimeout, defaultIdleTimeout)

	timer := time.AfterFunc(timeout, func() {
		stop(fmt.Errorf("%w: restic %s made no progress for %s", ErrUnreachable, c.args[0], timeout))
	})
	defer timer.Stop()

	onProgress := func() { timer.Reset(timeout) }

	isRefusal := func(message string) bool { return r.isRefusal(ctx, message) }
	messages := &messages{repository: r, stop: stop, isRefusal: isRefusal}
	stderr := &lineWriter{onLine: messages.add}

	cmd := r.newCommand(ctx, c)
	cmd.Stderr = stderr
	cmd.Stdout = c.stdout

	if c.onMessage != nil {
		cmd.Stderr = io.MultiWriter(stderr, &lineWriter{onLine: c.onMessage})
	}

	if c.report != nil {
		c.report.onChange = onProgress
		cmd.Stdout = &lineWriter{onLine: c.report.add}
	}

	err := r.startAndWait(ctx, cmd, func(ctx context.Context) {
		if c.timeout == 0 {
			watchTraffic(ctx, cmd.Process.Pid, timeout/trafficChecks, onProgress)
		}
	})
	stderr.flush()

	switch {
	case err == nil:
		return nil
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case errors.Is(err, exec.ErrNotFound):
		return fmt.Errorf("%w: install the package restic, version 0.%d or later", ErrNotInstalled, minMinorVersion)
	}

	detail := cmp.Or(messages.String(), err.Error())
	if messages.strayKey != "" {
		return strayKeyError{error: fmt.Errorf("%w: %s", ErrDamaged, detail), id: messages.strayKey}
	}

	code := cmd.ProcessState.ExitCode()
	cause := cmp.Or(causesByExitCode[code], messages.cause)

	switch {
	case code == exitIncomplete && c.args[0] == "backup":
		cause = ErrIncomplete
	case cause == nil && isRefusal(detail):
		cause = ErrDenied
	case cause == nil:
		return fmt.Errorf("restic %s failed: %s", c.args[0], detail)
	}

	return fmt.Errorf("%w: %s", cause, detail)
}

func (r *Repository) newCommand(ctx context.Context, c command) *exec.Cmd {
	cache := "--no-cache"
	if r.CacheDir != "" {
		cache = "--cache-dir=" + r.CacheDir
	}

	cmd := exec.CommandContext(ctx, "restic", append([]string{cache}, c.args...)...)
	cmd.Dir = c.dir
	cmd.WaitDelay = stopTimeout
	cmd.Cancel = func() error { return cmd.Process.Signal(os.Interrupt) }
	killWithParent(cmd)

	if c.stdin != "" {
		cmd.Stdin = strings.NewReader(c.stdin)
	}

	// With a home directory, restic would use the credentials in ~/.aws.
	cmd.Env = []string{"HOME=/nonexistent", "TZ=UTC", "RESTIC_PROGRESS_FPS=1", "RESTIC_REPOSITORY=" + r.Location}
	cmd.Env = append(cmd.Env, r.Env...)

	if r.keyHint != "" {
		cmd.Env = append(cmd.Env, "RESTIC_KEY_HINT="+r.keyHint)
	}

	for _, key := range SecretKeys {
		if value := r.Secret[key]; value != "" {
			cmd.Env = append(cmd.Env, key+"="+value)
		}
	}

	return cmd
}

// startAndWait runs the command, and watch beside it. The context of watch ends with the command.
func (r *Repository) startAndWait(ctx context.Context, cmd *exec.Cmd, watch func(context.Context)) error {
	// Because of killWithParent, the kernel kills restic when the thread that started it ends. The lock keeps other
	// goroutines from taking that thread and ending it.
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()

	start := r.Start
	if start == nil {
		start = (*exec.Cmd).Start
	}

	if err := start(cmd); err != nil {
		return err
	}

	var watcher sync.WaitGroup
	defer watcher.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	watcher.Go(func() { watch(ctx) })

	return cmd.Wait()
}

// watchTraffic calls onProgress whenever a process has read or written minTraffic, until ctx ends. If that is
// unknown, it assumes progress.
func watchTraffic(ctx context.Context, pid int, interval time.Duration, onProgress func()) {
	ticker := time.NewTicker(interval)
	defer ticker.Stop()

	var previous int64

	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}

		if total, err := readTraffic(pid); err != nil || total-previous >= minTraffic {
			previous = total

			onProgress()
		}
	}
}

// readTraffic returns the bytes that a process has read and written, in files and sockets. Only Linux tells that.
func readTraffic(pid int) (int64, error) {
	counters, err := os.ReadFile(fmt.Sprintf("/proc/%d/io", pid))
	if err != nil {
		return 0, err
	}

	var read, written int64

	_, err = fmt.Sscanf(string(counters), "rchar: %d\nwchar: %d", &read, &written)

	return read + written, err
}

// sanitize returns a message of restic without secrets and control characters, and of limited length. Messages
// contain the names of files and the answers of servers.
func (r *Repository) sanitize(message string) string {
	for _, key := range SecretKeys {
		// The AWS region is stored with the credentials, but is not secret.
		if value := r.Secret[key]; value != "" && key != regionKey {
			message = strings.ReplaceAll(message, value, "<"+key+">")
		}
	}

	// Cut after the replacement. Otherwise a part of a secret could remain.
	message = human.Shorten(message, maxMessageLength)

	return strings.Map(func(c rune) rune {
		if unicode.IsControl(c) {
			return ' '
		}

		return c
	}, message)
}
