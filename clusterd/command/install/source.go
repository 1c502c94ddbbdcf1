package install

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance/debversion"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
)

// versionFile names the newest build in the directory of make packages.
const versionFile = "clusterd.version"

// source is where the packages come from: a directory on this computer, or a signed repository.
type source struct {
	version    string // of the newest build, or of this program
	repository provision.Repository

	dir    string            // empty for a signed repository
	hashes map[string]string // SHA-256 of each package in dir
}

func findSource(opts options) (s source, err error) {
	if opts.repositoryURL != "" {
		repository, err := readRepository(opts.repositoryURL, opts.repositoryKey)
		return source{version: daemon.Version(), repository: repository}, err
	}

	s.dir = opts.packages
	if s.dir == "" {
		if s.dir, err = findPackages(); err != nil {
			return s, err
		}
	}

	version, err := os.ReadFile(filepath.Join(s.dir, versionFile))
	if err != nil {
		return s, cli.Usagef("--packages must be the directory dist after make packages: %w", err)
	}

	s.version = strings.TrimSpace(string(version))
	if err := api.CheckVersion(s.version); err != nil {
		return s, fmt.Errorf("the packages in %s could not be upgraded: build them in a git clone, or set VERSION: %w",
			s.dir, err)
	}

	s.hashes, err = hashPackages(s.dir)

	return s, err
}

func readRepository(url, keyFile string) (provision.Repository, error) {
	if err := provision.CheckRepositoryURL(url); err != nil {
		return provision.Repository{}, cli.Usagef("--repository-url %w", err)
	}

	key, err := os.ReadFile(keyFile)
	if err != nil {
		return provision.Repository{}, cli.Usagef("--repository-key: %w", err)
	}

	key, err = provision.DecodeKeyFile(key)
	if err != nil {
		return provision.Repository{}, cli.Usagef(
			"--repository-key must be an OpenPGP public key, such as clusterd.gpg of the site, got %s", keyFile)
	}

	return provision.Repository{URL: url, Key: key}, nil
}

// findPackages returns dist for a program in dist/OS_ARCH or in bin. It ignores the working directory, which may be
// somebody else's project.
func findPackages() (string, error) {
	program, err := os.Executable()
	if err != nil {
		return "", err
	}

	program, err = filepath.EvalSymlinks(program)
	if err != nil {
		return "", err
	}

	parent := filepath.Dir(filepath.Dir(program))
	for _, dir := range []string{parent, filepath.Join(parent, "dist")} {
		if _, err := os.Stat(filepath.Join(dir, versionFile)); err == nil {
			return dir, nil
		}
	}

	return "", errors.New("there are no packages beside this program: run make packages in a clone, " +
		"and set --packages to its directory dist, or set --repository-url for a release")
}

func hashPackages(dir string) (map[string]string, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return nil, err
	}

	hashes := map[string]string{}

	for _, entry := range entries {
		if filepath.Ext(entry.Name()) != ".deb" {
			continue
		}

		file, err := os.Open(filepath.Join(dir, entry.Name()))
		if err != nil {
			return nil, err
		}

		hash := sha256.New()

		_, err = io.Copy(hash, file)
		if err := errors.Join(err, file.Close()); err != nil {
			return nil, err
		}

		hashes[entry.Name()] = fmt.Sprintf("%x", hash.Sum(nil))
	}

	return hashes, nil
}

// namePackage returns the name of a package's file, as packaging/build writes it.
func namePackage(of maintenance.Daemon, version, arch string) string {
	return fmt.Sprintf("%s_%s_%s.deb", of, debversion.Convert(version), arch)
}
