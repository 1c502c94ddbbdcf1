// Package testbuild gives tests the programs of this module, built from the current source.
//
// `make test` builds them once, and names their directory in CLUSTERD_TEST_BIN. Without that variable, each
// call builds them, with the flags of `make build`, so that both share the build cache.
package testbuild

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const module = "github.com/clusterd/terraform-provider-clusterd/"

// runc stands for the program that packaging/runc builds. It is no package of this module.
const runc = "clusterd-runc"

// shim is built with its own tag, like in `make build`.
const shim = "nodeagent/clusterd-shim"

// Programs puts programs of this module, such as "nodeagent/clusterd-shim", into dir.
// Each program is named after its directory.
func Programs(dir string, packages ...string) error {
	if slices.Contains(packages, shim) {
		packages = append(packages, "nodeagent/clusterd-init", "nodeagent/clusterd-keeper", runc) // a node needs all
	}

	var missing []string
	for _, pkg := range packages {
		prebuilt, ok := findPrebuilt(pkg)
		if !ok {
			missing = append(missing, pkg)
			continue
		}

		// A child of this process could inherit a file that is open for writing here, and then nobody can run it.
		if out, err := exec.Command("cp", "-f", prebuilt, dir).CombinedOutput(); err != nil {
			return fmt.Errorf("copy %s: %w\n%s", prebuilt, err, out)
		}
	}

	if i := slices.Index(missing, runc); i >= 0 {
		missing = slices.Delete(missing, i, i+1)

		if out, err := exec.Command(testkit.Path("packaging/runc/build"), dir).CombinedOutput(); err != nil {
			return fmt.Errorf("build runc: %w\n%s", err, out)
		}
	}

	if i := slices.Index(missing, shim); i >= 0 {
		missing = slices.Delete(missing, i, i+1)

		if err := build(dir, []string{shim}, "-tags=no_grpc"); err != nil {
			return err
		}
	}

	if len(missing) == 0 {
		return nil
	}

	return build(dir, missing)
}

// Version builds programs of this module that report another version, and puts them into dir.
func Version(dir, version string, packages ...string) error {
	return Edited(dir, version, nil, packages...)
}

// Edit inserts text into a source file, whose path is relative to the module.
type Edit struct{ File, After, Insert string }

// Edited is Version with changes of the source, at most one for each file. The files themselves stay as they are.
func Edited(dir, version string, edits []Edit, packages ...string) error {
	overlay, err := os.MkdirTemp("", "overlay")
	if err != nil {
		return err
	}
	defer os.RemoveAll(overlay)

	replaced := map[string]string{}

	for i, edit := range edits {
		source, err := os.ReadFile(testkit.Path(edit.File))
		if err != nil {
			return err
		}

		before, after, isFound := strings.Cut(string(source), edit.After)
		if !isFound {
			return fmt.Errorf("%s does not contain %q", edit.File, edit.After)
		}

		edited := filepath.Join(overlay, fmt.Sprint(i, ".go"))
		if err := os.WriteFile(edited, []byte(before+edit.After+edit.Insert+after), 0o600); err != nil {
			return err
		}

		replaced[testkit.Path(edit.File)] = edited
	}

	index, _ := json.Marshal(map[string]any{"Replace": replaced}) // strings cannot fail
	if err := os.WriteFile(filepath.Join(overlay, "index.json"), index, 0o600); err != nil {
		return err
	}

	return build(dir, packages,
		"-overlay="+filepath.Join(overlay, "index.json"),
		"-ldflags=-s -w -X "+module+"internal/daemon.version="+version)
}

func findPrebuilt(pkg string) (program string, ok bool) {
	dir := os.Getenv("CLUSTERD_TEST_BIN")
	program = filepath.Join(dir, path.Base(pkg))
	_, err := os.Stat(program)

	return program, dir != "" && err == nil
}

func build(dir string, packages []string, flags ...string) error {
	args := []string{"build", "-trimpath", "-gcflags=all=-dwarf=false", "-ldflags=-s -w", "-o", dir + "/"}
	args = append(args, flags...)

	for _, pkg := range packages {
		args = append(args, module+pkg)
	}

	cmd := exec.Command("go", args...)
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")

	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("build %s: %w\n%s", strings.Join(packages, ", "), err, out)
	}

	return nil
}
