package helper

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"time"
)

// downloadTimeout limits the download of the index, and that of a package.
const downloadTimeout = 15 * time.Minute

var levelField = regexp.MustCompile(`(?mi)^Clusterd-Level: *([0-9]+) *$`)

// runApt runs apt-get or apt-cache. They see only clusterd's source list, and keep its index apart from that of the
// machine. No other setting of the machine can make them accept an unsigned package.
func (j *job) runApt(ctx context.Context, program string, args ...string) (string, error) {
	settings := []string{
		"Dir::Etc::SourceList=" + j.sources,
		"Dir::Etc::SourceParts=" + filepath.Join(j.cache, "no-sources"),
		"Dir::State::Lists=" + filepath.Join(j.cache, "lists"),
		"Dir::Cache=" + j.cache,
		"Dir::Cache::Archives=" + j.archivesDir(),
		"Acquire::AllowInsecureRepositories=false",
		"Acquire::AllowDowngradeToInsecureRepositories=false",
		"Acquire::AllowWeakRepositories=false",
		"APT::Get::AllowUnauthenticated=false",
		"APT::Get::force-yes=false",
		"APT::Update::Error-Mode=any", // or apt-get update only warns about an unreachable repository
		"Acquire::Retries=3",
		"DPkg::Lock::Timeout=300", // seconds; automatic updates may be running
		"DPkg::Options::=--force-confdef",
		"DPkg::Options::=--force-confold",
	}

	var options []string
	for _, setting := range settings {
		options = append(options, "-o", setting)
	}

	// apt-get download writes to the working directory, and apt-get install looks in the archives.
	return j.executeIn(ctx, j.archivesDir(), program, append(options, args...)...)
}

func (j *job) archivesDir() string { return filepath.Join(j.cache, "archives") }

// nameVersion returns the argument for apt that selects a version of the daemon's package.
func (j *job) nameVersion(version string) string { return string(j.daemon) + "=" + version }

func (j *job) readInstalledVersion(ctx context.Context) (string, error) {
	version, err := j.execute(ctx, "dpkg-query", "--show", "--showformat=${Version}", string(j.daemon))
	if err != nil {
		return "", fmt.Errorf("%s is not installed as a Debian package: %w", j.daemon, err)
	}

	return version, nil
}

// updateIndex downloads and verifies the index of the repository. It first removes all earlier downloads, which
// another key may have signed.
func (j *job) updateIndex(ctx context.Context) error {
	for _, name := range []string{"no-sources", "lists", "archives"} {
		dir := filepath.Join(j.cache, name)
		if err := os.RemoveAll(dir); err != nil {
			return err
		}

		if err := os.MkdirAll(dir, 0o755); err != nil {
			return err
		}
	}

	ctx, cancel := context.WithTimeout(ctx, downloadTimeout)
	defer cancel()

	_, err := j.runApt(ctx, "apt-get", "--quiet", "update")

	return err
}

// download puts a verified package where install finds it.
func (j *job) download(ctx context.Context, version string) error {
	j.reportStep(fmt.Sprintf("downloading %s %s", j.daemon, version))

	ctx, cancel := context.WithTimeout(ctx, downloadTimeout)
	defer cancel()

	_, err := j.runApt(ctx, "apt-get", "--quiet", "download", j.nameVersion(version))

	return err
}

// readLevel returns the api.Level of a version, from the field Clusterd-Level of its package. The level is the highest
// data format that the version can read and write.
func (j *job) readLevel(ctx context.Context, version string) (int, error) {
	fields, err := j.runApt(ctx, "apt-cache", "show", j.nameVersion(version))
	if err != nil {
		return 0, err
	}

	match := levelField.FindStringSubmatch(fields)
	if match == nil {
		return 0, fmt.Errorf("the repository has no field Clusterd-Level for %s %s: "+
			"use packages of make release, and keep all their fields in the index", j.daemon, version)
	}

	return strconv.Atoi(match[1])
}

// install installs a version, also if it is the installed one. The package restarts the daemon. Nothing interrupts
// dpkg, because that would leave half a package.
func (j *job) install(ctx context.Context, version string) error {
	_, err := j.runApt(context.WithoutCancel(ctx), "apt-get", "--quiet", "--yes",
		"--reinstall", "--allow-downgrades", "--no-remove", "--no-install-recommends",
		"install", j.nameVersion(version))

	return err
}
