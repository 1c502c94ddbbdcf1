//go:build linux && !short

package main

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) {
	if os.Getenv("CLUSTERD_TEST_AS_INIT") != "" {
		main()
		return
	}

	os.Exit(m.Run())
}

// holdAndResume runs the script $1 as a one-off command of the program $0. hold is ready when it ignores SIGCHLD.
const holdAndResume = `{
	trap : TERM
	until grep -q '^SigIgn:.*1....$' /proc/1/status; do sleep 0.01; done
	"$0" keep "$0" resume
	echo "code $?"
	kill 1
} &
exec "$0" hold sh -c "$1"`

func TestStoppedCommandCleansUpAndFails(t *testing.T) {
	testkit.Require(t, testkit.Root, testkit.Program("unshare"))
	t.Setenv("CLUSTERD_TEST_AS_INIT", "yes")

	for name, test := range map[string]struct{ action, want string }{
		"it ends by itself": {"exit 0", "code 0"},
		"its pod stops":     {"kill 1", "cleaned\ncode 143"},
		"its client leaves": {"kill -PWR $PPID", "cleaned\ncode 143"},
	} {
		script := `trap 'echo cleaned; exit 0' TERM; ` + test.action + "; while :; do sleep 0.1; done"

		out, err := exec.CommandContext(t.Context(), "unshare", "--pid", "--kill-child", "--mount-proc",
			"sh", "-c", holdAndResume, os.Args[0], script).Output()
		if got := strings.TrimSpace(string(out)); got != test.want {
			t.Errorf("%s: got %q, %v, want %q", name, got, err, test.want)
		}
	}
}
