package dev

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/packaging"
)

// launcher is the provider package that Terraform installs: a script that runs the current
// provider next to the mirror. Its text must never change, because the lock files of users
// contain its hash. So they stay valid after a new build and for a new cluster.
const launcher = `#!/bin/sh
exec "$(dirname "$(readlink -f "$0")")/../../../../../terraform-provider-clusterd" "$@"
`

// cliConfigFile is the CLI configuration of Terraform and OpenTofu, in the directory of the mirror.
const cliConfigFile = "terraform.tfrc"

// configureTerraform writes the mirror and the CLI configuration to dir, for the provider in bin.
func configureTerraform(dir, bin string) error {
	if err := writeMirror(dir, getProviderPath(bin)); err != nil {
		return err
	}

	return os.WriteFile(filepath.Join(dir, cliConfigFile), []byte(formatCLIConfig(dir)), 0o644)
}

// getProviderPath returns the path of the provider in a directory of programs.
func getProviderPath(bin string) string {
	if runtime.GOOS == "windows" {
		return filepath.Join(bin, "terraform-provider-clusterd.exe")
	}

	return filepath.Join(bin, "terraform-provider-clusterd")
}

// formatTerraformEnv returns the shell command that selects what configureTerraform has written to dir.
func formatTerraformEnv(dir string) string {
	return formatExports("TF_CLI_CONFIG_FILE", filepath.Join(dir, cliConfigFile))
}

// writeMirror creates a filesystem mirror in dir, from which Terraform installs the provider
// without a network. The installed package always runs the current file provider.
func writeMirror(dir, provider string) error {
	if _, err := os.Stat(provider); err != nil {
		return fmt.Errorf("the provider is not in the directory of clusterd: run make build (%w)", err)
	}

	for _, path := range packaging.ListProviderPaths(dir) {
		if err := writePackage(path, provider); err != nil {
			return fmt.Errorf("write the provider mirror: %w", err)
		}
	}

	if runtime.GOOS == "windows" {
		return nil // only the launcher needs the link, and Windows has none
	}

	return ensureSymlink(provider, filepath.Join(dir, "terraform-provider-clusterd"))
}

// writePackage writes the launcher to path. Windows cannot run it, and gets a copy of the provider.
func writePackage(path, provider string) (err error) {
	program := []byte(launcher)

	if runtime.GOOS == "windows" {
		path += ".exe"

		if program, err = os.ReadFile(provider); err != nil {
			return err
		}
	}

	if current, err := os.ReadFile(path); err == nil && bytes.Equal(current, program) {
		return nil // writing would fail while it runs
	}

	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}

	return os.WriteFile(path, program, 0o755)
}

// ensureSymlink creates a symbolic link, or replaces one that has another target.
func ensureSymlink(target, link string) error {
	if current, err := os.Readlink(link); err == nil && current == target {
		return nil
	}

	if err := removeFile(link); err != nil {
		return err
	}

	return os.Symlink(target, link)
}

func removeFile(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}

// formatCLIConfig returns a Terraform CLI configuration that installs this provider from
// the mirror, and all others from their registries.
func formatCLIConfig(mirror string) string {
	var ours []string
	for _, host := range packaging.Registries {
		ours = append(ours, strconv.Quote(host+"/clusterd/*"))
	}

	list := "[" + strings.Join(ours, ", ") + "]"

	return fmt.Sprintf(`# Created by clusterd dev. Terraform uses the local build of the provider.
disable_checkpoint = true

provider_installation {
  filesystem_mirror {
    path    = %q
    include = %s
  }
  direct {
    exclude = %s
  }
}
`, mirror, list, list)
}

// formatExports returns shell commands that set environment variables.
func formatExports(namesAndValues ...string) string {
	var commands strings.Builder
	for pair := range slices.Chunk(namesAndValues, 2) {
		escaped := strings.ReplaceAll(pair[1], "'", `'\''`)
		fmt.Fprintf(&commands, "export %s='%s'\n", pair[0], escaped)
	}

	return commands.String()
}
