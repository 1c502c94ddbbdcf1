package dev

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
)

// mirrorVersion is the version of the provider in each mirror. It must never change,
// because the lock files of users contain it.
const mirrorVersion = "0.1.0"

// launcher is the provider package that Terraform installs: a script that runs the current
// provider next to the mirror. Its text must never change, because the lock files of users
// contain its hash. So they stay valid after a new build and for a new cluster.
const launcher = `#!/bin/sh
exec "$(dirname "$(readlink -f "$0")")/../../../../../terraform-provider-clusterd" "$@"
`

// registries are the hosts in the provider addresses of Terraform and OpenTofu.
var registries = []string{"registry.terraform.io", "registry.opentofu.org"}

// writeMirror creates a filesystem mirror in dir, from which Terraform installs the provider
// without a network. The installed package always runs the current file provider.
func writeMirror(dir, provider string) error {
	if _, err := os.Stat(provider); err != nil {
		return fmt.Errorf("the provider is not in the directory of clusterd: run make build (%w)", err)
	}

	for _, host := range registries {
		home := filepath.Join(dir, host, "clusterd", "clusterd")

		versions, err := os.ReadDir(home)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return err
		}

		for _, v := range versions { // previous versions of clusterd created one per build
			if v.Name() != mirrorVersion {
				if err := os.RemoveAll(filepath.Join(home, v.Name())); err != nil {
					return err
				}
			}
		}

		file := filepath.Join(home, mirrorVersion, runtime.GOOS+"_"+runtime.GOARCH,
			"terraform-provider-clusterd_v"+mirrorVersion)
		if err := os.MkdirAll(filepath.Dir(file), 0o755); err != nil {
			return err
		}

		if have, err := os.ReadFile(file); err == nil && string(have) == launcher {
			continue // writing would fail while it runs
		}

		if err := os.WriteFile(file, []byte(launcher), 0o755); err != nil {
			return err
		}
	}

	link := filepath.Join(dir, "terraform-provider-clusterd")
	if to, err := os.Readlink(link); err == nil && to == provider {
		return nil
	}

	return errors.Join(removeFile(link), os.Symlink(provider, link))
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
	for _, host := range registries {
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
	var b strings.Builder
	for i := 0; i < len(namesAndValues); i += 2 {
		fmt.Fprintf(&b, "export %s='%s'\n", namesAndValues[i], strings.ReplaceAll(namesAndValues[i+1], "'", `'\''`))
	}

	return b.String()
}
