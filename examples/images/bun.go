package main

import (
	"fmt"
	"os"
	"path/filepath"

	v1 "github.com/google/go-containerregistry/pkg/v1"
)

// bunPackages are the npm packages with the program bun, by architecture. The one for amd64 also
// runs on CPUs without AVX2.
var bunPackages = map[string]string{"amd64": "@oven/bun-linux-x64-baseline", "arm64": "@oven/bun-linux-aarch64"}

// bunVersion is the version that the tag 1.3 stands for.
const bunVersion = "1.3.14"

var bun = recipe{
	owner:       "oven",
	tags:        []string{"1.3"},
	postInstall: installBun,
	config: v1.Config{
		Cmd: []string{"bun"},
		Env: []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
	},
}

// installBun adds the program from the npm registry, because Debian has no package of it.
func installBun(root string) error {
	pkg, ok := bunPackages[*architecture]
	if !ok {
		return fmt.Errorf("bun does not exist for %s", *architecture)
	}

	dir, err := os.MkdirTemp("", "bun-*")
	if err != nil {
		return err
	}
	defer os.RemoveAll(dir)

	if _, err := run(dir, "npm", "pack", "--silent", pkg+"@"+bunVersion); err != nil {
		return err
	}

	archives, err := filepath.Glob(filepath.Join(dir, "*.tgz"))
	if err != nil {
		return err
	}

	if len(archives) != 1 {
		return fmt.Errorf("npm pack %s created %d archives, want 1", pkg, len(archives))
	}

	bin := filepath.Join(root, "usr/local/bin")
	if err := os.MkdirAll(bin, 0o755); err != nil {
		return err
	}

	args := []string{"-xzf", archives[0], "--no-same-owner", "--strip-components=2", "-C", bin, "package/bin/bun"}
	if _, err := run(dir, "tar", args...); err != nil {
		return err
	}

	return os.Chmod(filepath.Join(bin, "bun"), 0o755)
}
