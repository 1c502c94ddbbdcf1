// Package notice prints a line among the progress of terraform apply.
//
// The plugin protocol has only warnings and errors for that, and a correct configuration must print no warning. So the
// line goes directly to the terminal or pipe to which Terraform writes.
package notice

import (
	"context"
	"fmt"
	"os"
	"strings"
	"syscall"

	"github.com/hashicorp/terraform-plugin-log/tflog"
)

// Print logs a line, and shows it if that cannot disturb Terraform's own output.
func Print(ctx context.Context, line string) {
	tflog.Info(ctx, "notice", map[string]any{"text": line})

	// Terraform sets this for the providers that it starts. The parent of any other is a debugger or a test.
	if os.Getenv("TF_PLUGIN_MAGIC_COOKIE") != "" {
		printAs(os.Getppid(), line)
	}
}

// printAs writes a line to the standard output of a process.
func printAs(pid int, line string) {
	path := fmt.Sprintf("/proc/%d/fd/1", pid)

	args, err := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid))
	if err != nil {
		path = "/dev/tty" // only Linux has /proc
	}

	// Programs parse the output of -json. OpenTofu's -json-into writes to a file, and leaves the output to people.
	flags := string(args) + os.Getenv("TF_CLI_ARGS") + os.Getenv("TF_CLI_ARGS_apply")
	if strings.Count(flags, "-json") > strings.Count(flags, "-json-into") {
		return
	}

	// In a regular file, Terraform has its own position, and would overwrite a part of the line.
	if info, err := os.Stat(path); err != nil || info.Mode().IsRegular() {
		return
	}

	// Without O_NONBLOCK, opening a pipe whose reader has gone would wait forever.
	if out, err := os.OpenFile(path, os.O_WRONLY|syscall.O_NONBLOCK, 0); err == nil {
		defer out.Close()

		fmt.Fprintln(out, line)
	}
}
