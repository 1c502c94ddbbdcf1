//go:build linux

package containerd

import (
	"strings"
	"testing"

	"github.com/opencontainers/runtime-spec/specs-go"
)

// The settings of an image must not multiply to more memory than the node has.
func TestProgramPathsAreBounded(t *testing.T) {
	long := strings.Repeat("x", 1<<13)

	for name, c := range map[string]struct {
		program, cwd string
		dirs, want   int
	}{
		"ordinary":               {program: "sh", cwd: "/", dirs: 100, want: 100},
		"many directories":       {program: "sh", cwd: "/", dirs: 100_000, want: maxProgramPaths},
		"long name":              {program: long, cwd: "/", dirs: 100},
		"long working directory": {program: "sh", cwd: "/" + long, dirs: 100},
	} {
		process := &specs.Process{
			Args: []string{c.program},
			Cwd:  c.cwd,
			Env:  []string{"PATH=" + strings.Repeat(":", c.dirs-1)},
		}

		if got := len(listProgramPaths(process)); got != c.want {
			t.Errorf("%s: got %d paths, want %d", name, got, c.want)
		}
	}
}
