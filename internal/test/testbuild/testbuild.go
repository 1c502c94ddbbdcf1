// Package testbuild builds the programs of this module for tests.
//
// Invariant: it uses the same compiler flags as `make build`, so that both share the build
// cache.
package testbuild

import (
	"fmt"
	"os"
	"os/exec"
	"strings"
)

const module = "github.com/clusterd/terraform-provider-clusterd/"

// Programs builds packages of this module, such as "nodeagent/clusterd-shim", into dir.
// Each program is named after its directory.
func Programs(dir string, packages ...string) error {
	args := []string{"build", "-trimpath", "-gcflags", "all=-dwarf=false", "-ldflags", "-s -w", "-o", dir + "/"}
	for _, pkg := range packages {
		args = append(args, module+pkg)
		if pkg == "nodeagent/clusterd-shim" {
			args = append(args, module+"nodeagent/clusterd-init") // a node needs both
		}
	}

	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", strings.Join(packages, ", "), err, out)
	}

	return nil
}
