package dev

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"
)

// Directories of local clusters.
const (
	Root    = "/var/lib/clusterd/dev" // persistent state
	runRoot = "/run/clusterd/dev"     // runtime files, lost at a reboot
)

// Exists reports whether a cluster with real nodes has the name. Every user can find that out.
// A cluster that was created with --dir has its state elsewhere, and shows only in runRoot.
func Exists(name string) bool {
	return hasFile(filepath.Join(Root, name)) || hasFile(filepath.Join(runRoot, name))
}

// HasProvider reports whether the provider for a cluster with real nodes is installed.
func HasProvider(name string) bool { return hasFile(getTerraformDir(name)) }

func getTerraformDir(name string) string { return filepath.Join(Root, "terraform", name) }

// Config selects a local cluster and the programs that it runs.
type Config struct {
	Name   string
	Dir    string // directory of its state; empty for that of the running cluster, or else Root/Name
	Bin    string // directory with nodeagent, clusterd-shim and the provider
	Exe    string // path of clusterd
	Printf func(format string, args ...any)
}

// ErrNotFound reports that no cluster has the name.
var ErrNotFound = errors.New("the cluster does not exist")

// joinTokenTTL is how long a join token is valid.
const joinTokenTTL = time.Hour

const (
	serverTimeout  = 30 * time.Second
	nodeTimeout    = 90 * time.Second
	requestTimeout = 2 * time.Second
	outageTimeout  = 3 * time.Second // after which the control plane counts as down
	pollInterval   = 100 * time.Millisecond
)

// newExitError returns an error with the last log lines of a member that should be running.
func newExitError(name, logFile string) error {
	if !hasFile(logFile) {
		return fmt.Errorf("%s is not running", name)
	}

	return fmt.Errorf("%s ended; %s", name, quoteLog(logFile))
}

// quoteLog returns the end of a log for an error. A path is not enough, because a failed start removes the file.
func quoteLog(logFile string) string {
	content, err := os.ReadFile(logFile)
	if err != nil {
		return err.Error()
	}

	lines := strings.Split(string(bytes.TrimSpace(content)), "\n")

	return "last lines of its log " + logFile + ":\n  " + strings.Join(lines[max(0, len(lines)-12):], "\n  ")
}

func hasFile(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

func readJSON[V any](path string) (value V, err error) {
	data, err := os.ReadFile(path)
	if err != nil {
		return value, err
	}

	if err := json.Unmarshal(data, &value); err != nil {
		return value, fmt.Errorf("%s: %w", path, err)
	}

	return value, nil
}
