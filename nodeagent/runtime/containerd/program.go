//go:build linux

package containerd

import (
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"
)

// maxProgramPaths limits the search for a program. An image can have a PATH with 100,000 directories.
const maxProgramPaths = 256

// listProgramPaths returns the absolute paths at which the program of a process may be. The list ends
// before a path that is too long for the kernel.
func listProgramPaths(p *specs.Process) (paths []string) {
	if len(p.Args) == 0 {
		return nil
	}

	name := p.Args[0]
	if strings.Contains(name, "/") {
		return []string{makeAbsolute(p.Cwd, name)}
	}

	// The last PATH counts if there are several.
	for _, variable := range slices.Backward(p.Env) {
		if dirs, ok := strings.CutPrefix(variable, "PATH="); ok {
			for dir := range strings.SplitSeq(dirs, ":") {
				program := makeAbsolute(p.Cwd, path.Join(dir, name))
				if len(paths) == maxProgramPaths || len(program) >= unix.PathMax {
					return paths
				}

				paths = append(paths, program)
			}

			break
		}
	}

	return paths
}

func makeAbsolute(cwd, name string) string {
	if path.IsAbs(name) {
		return name
	}

	return path.Join(cwd, name)
}
