//go:build linux

package command

import (
	"bytes"
	"errors"
	"io/fs"
	"os"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// TestMain lets the test program run as nodeagent, or as one of its child processes.
func TestMain(m *testing.M) {
	testkit.Isolate()

	if len(os.Args) > 1 && slices.Contains([]string{"run", "agent", "containerd"}, os.Args[1]) {
		os.Exit(Main())
	}

	testkit.Main(m, "gopkg.in/natefinch/lumberjack%2ev2.(*Logger).millRun")
}

func TestLeaveWithoutSupervisor(t *testing.T) {
	cmd := newRootCommand()
	cmd.SetArgs([]string{"leave", "--run-dir", t.TempDir()})

	err := cmd.Execute()
	if !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "no nodeagent is running") {
		t.Errorf("error = %v, want that no nodeagent is running", err)
	}
}

func TestVersion(t *testing.T) {
	for arg, want := range map[string]string{
		"version":   "nodeagent " + daemon.Version() + "\n",
		"--version": daemon.Version() + "\n",
	} {
		t.Run(arg, func(t *testing.T) {
			var out bytes.Buffer
			cmd := newRootCommand()
			cmd.SetArgs([]string{arg})
			cmd.SetOut(&out)

			if err := cmd.Execute(); err != nil || out.String() != want {
				t.Errorf("nodeagent %s = %q, %v, want %q", arg, &out, err, want)
			}
		})
	}
}

func TestStopPodsBeforeJoin(t *testing.T) {
	testkit.Require(t, testkit.Root)

	dir := t.TempDir()
	for _, args := range [][]string{{"start-pods"}, {"stop-pods"}} {
		cmd := newRootCommand()
		cmd.SetOut(&bytes.Buffer{})
		cmd.SetArgs(append(args, "--name", "w1", "--data-dir", dir+"/data", "--run-dir", dir+"/run"))

		if err := cmd.Execute(); err != nil {
			t.Errorf("nodeagent %s: %v", args[0], err)
		}
	}
}
