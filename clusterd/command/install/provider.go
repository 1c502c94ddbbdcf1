package install

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/packaging"
)

const providerName = "terraform-provider-clusterd"

// installProvider makes Terraform and OpenTofu find the provider of a build, in the same way as make install-local.
// It changes none of their settings, and returns a sentence about the result.
func installProvider(s source) (string, error) {
	// Only a local build comes with a provider. It is started by a shell script, which Windows cannot run.
	if !s.repository.IsLocal() || runtime.GOOS == "windows" {
		return "Terraform gets the provider from the mirror of a release: see the guide Installation.", nil
	}

	platform := runtime.GOOS + "_" + runtime.GOARCH

	program, err := os.ReadFile(filepath.Join(s.dir, platform, providerName))
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Sprintf("Warning: %s has no provider for this computer: run make packages CLIENT=%s/%s, "+
			"and this command again.", s.dir, runtime.GOOS, runtime.GOARCH), nil
	}

	if err != nil {
		return "", err
	}

	home, err := os.UserHomeDir()
	if err != nil {
		return "", err
	}

	if err := writeProgram(filepath.Join(home, ".terraform.d", providerName), program); err != nil {
		return "", err
	}

	// Terraform installs a script that runs the program above. Its hash never changes, so lock files stay valid.
	plugins := filepath.Join(home, ".terraform.d", "plugins")

	for _, path := range packaging.ListProviderPaths(plugins) {
		if err := writeProgram(path, packaging.LocalProvider); err != nil {
			return "", err
		}
	}

	files := []string{filepath.Join(home, ".terraformrc"), filepath.Join(home, ".tofurc")}
	if file := os.Getenv("TF_CLI_CONFIG_FILE"); file != "" {
		files = []string{file}
	}

	for _, file := range files {
		settings, _ := os.ReadFile(file) // most users have none
		if bytes.Contains(settings, []byte("provider_installation")) && !bytes.Contains(settings, []byte(plugins)) {
			return fmt.Sprintf("Warning: provider_installation in %s hides the provider of this build. In it, add "+
				`filesystem_mirror { path = %q }, and exclude "*/clusterd/*" from direct.`, file, plugins), nil
		}
	}

	return `terraform init finds the provider "clusterd/clusterd".`, nil
}

// writeProgram replaces an executable file, also one that runs, unless it has this content.
func writeProgram(path string, content []byte) error {
	if existing, err := os.ReadFile(path); err != nil || !bytes.Equal(existing, content) {
		if err := atomicfile.Write(path, content); err != nil {
			return err
		}
	}

	return os.Chmod(path, 0o755)
}
