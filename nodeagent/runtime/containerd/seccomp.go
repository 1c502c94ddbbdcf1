//go:build linux

package containerd

import (
	"debug/elf"
	"path"
	"slices"
	"strings"

	"github.com/opencontainers/runtime-spec/specs-go"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/rootfs"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/internal/command"
)

// An image can have a PATH with 100,000 directories, and a program whose name takes megabytes.
const (
	maxProgramPaths  = 256
	maxExaminedPaths = 32 // each is looked up in all layers
)

// loaders32Bit are the dynamic loaders of glibc and musl for 32-bit x86 and ARM.
var loaders32Bit = []string{
	"/lib/ld-linux.so.2",
	"/lib/ld-musl-i386.so.1",
	"/lib/ld-linux.so.3",
	"/lib/ld-linux-armhf.so.3",
	"/lib/ld-musl-armhf.so.1",
}

// limitArchitectures removes the architectures that a container does not need from its seccomp profile. runc compiles
// the profile for each one at every start and every command. The kernel kills programs of others with SIGSYS.
// x32 is never allowed: Debian's kernel turns it off as well.
func limitArchitectures(view *rootfs.View, s *specs.Spec, security runtime.Security) {
	profile := s.Linux.Seccomp
	if profile == nil {
		return
	}

	unused := []specs.Arch{specs.ArchX32}
	if !security.Allows32Bit && !has32BitPrograms(view, s.Process) {
		unused = append(unused, specs.ArchX86, specs.ArchARM)
	}

	profile.Architectures = slices.DeleteFunc(profile.Architectures, func(a specs.Arch) bool {
		return slices.Contains(unused, a)
	})
}

// has32BitPrograms reports whether the command, the shell or a dynamic loader of a container is a 32-bit program.
// It misses a statically linked one that another program starts: reading all files would take too long.
func has32BitPrograms(view *rootfs.View, p *specs.Process) bool {
	const header = elf.ELFMAG + string(rune(elf.ELFCLASS32))

	process := *p
	if len(p.Args) > 2 && p.Args[0] == command.InitPath {
		process.Args = p.Args[2:] // see withInitProcess
	}

	programs := listProgramPaths(&process)
	files := slices.Concat(programs[:min(len(programs), maxExaminedPaths)], []string{"/bin/sh"}, loaders32Bit)

	return slices.ContainsFunc(files, func(name string) bool { return view.HasPrefix(name, header) })
}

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
