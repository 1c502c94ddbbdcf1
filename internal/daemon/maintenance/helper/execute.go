package helper

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

// execute runs a program, and returns its trimmed output. An error has the end of what the program has printed.
func (j *job) execute(ctx context.Context, program string, args ...string) (string, error) {
	return j.executeIn(ctx, "/", program, args...)
}

// executeIn is execute with a working directory.
func (j *job) executeIn(ctx context.Context, dir, program string, args ...string) (string, error) {
	var stdout, stderr bytes.Buffer

	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Dir = dir

	// Nobody can answer a prompt, and needrestart must not restart other services after apt.
	cmd.Env = append(os.Environ(), "LC_ALL=C", "DEBIAN_FRONTEND=noninteractive", "NEEDRESTART_SUSPEND=1")
	cmd.Stdout = &stdout
	cmd.Stderr = &stderr
	cmd.WaitDelay = time.Minute // the children of a killed program may keep its output open

	if err := cmd.Run(); err != nil {
		fmt.Fprint(j.log, stdout.String(), stderr.String())

		return "", fmt.Errorf("%s: %w%s", program, cmp.Or(ctx.Err(), err), quoteEnd(stdout.String()+stderr.String()))
	}

	return strings.TrimSpace(stdout.String()), nil
}

// quoteEnd returns the last lines of a text, each indented on a new line.
func quoteEnd(text string) string {
	const maxLines = 10

	lines := strings.FieldsFunc(text, func(r rune) bool { return r == '\n' || r == '\r' })

	var quoted strings.Builder
	for _, line := range lines[max(0, len(lines)-maxLines):] {
		fmt.Fprintf(&quoted, "\n  %.400s", line)
	}

	return quoted.String()
}
