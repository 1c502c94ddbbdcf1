//go:build linux

package command

import (
	"fmt"
	"os"
	"strings"
	"testing"
)

func TestRuntimeSetup(t *testing.T) {
	etc := t.TempDir()
	crio := []string{"--runtime", "cri", "--runtime-address", "unix:///run/x/crio.sock"}

	for _, step := range []struct {
		name     string
		flags    []string
		want     string // in the output or the error
		hasFiles bool
	}{
		{"Docker", []string{"--runtime", "docker", "--write"}, "needs no settings", false},
		{"unknown socket", []string{"--runtime", "cri", "--runtime-address", "/x.sock"}, "add --product", false},
		{"unknown product", []string{"--runtime", "cri", "--product", "docker"}, "--product must be", false},
		{"show", crio, "add --write", false},
		{"write", append(crio, "--write"), "systemctl restart crio nodeagent", true},
		{"again", crio, "up to date", true},
	} {
		var out strings.Builder

		cmd := newRootCommand()
		cmd.SetOut(&out)
		cmd.SetArgs(append([]string{"runtime", "setup", "--name", "w1", "--etc-dir", etc}, step.flags...))

		err := cmd.Execute()
		if got := fmt.Sprint(out.String(), err); !strings.Contains(got, step.want) {
			t.Errorf("%s: got %s, want %q", step.name, got, step.want)
		}

		if files, _ := os.ReadDir(etc); (len(files) > 0) != step.hasFiles {
			t.Errorf("%s: got the files %v, want some: %t", step.name, files, step.hasFiles)
		}
	}
}
