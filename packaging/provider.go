package packaging

import (
	_ "embed"
	"path/filepath"
	"runtime"
)

// providerVersion is that of each own build for Terraform. It must never change, because lock files contain it.
const providerVersion = "0.1.0"

// Registries are the hosts in the provider addresses of Terraform and OpenTofu.
var Registries = []string{"registry.terraform.io", "registry.opentofu.org"}

// ListProviderPaths returns where Terraform and OpenTofu look for an own build in a filesystem mirror.
func ListProviderPaths(mirror string) (paths []string) {
	for _, host := range Registries {
		dir := filepath.Join(mirror, host, "clusterd", "clusterd", providerVersion, runtime.GOOS+"_"+runtime.GOARCH)
		paths = append(paths, filepath.Join(dir, "terraform-provider-clusterd_v"+providerVersion))
	}

	return paths
}

// LocalProvider is the script that Terraform installs in place of a build of the provider. It never changes, so lock
// files stay valid for the next build.
//
//go:embed local-provider
var LocalProvider []byte
