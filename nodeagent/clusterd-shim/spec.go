//go:build linux

package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"

	"github.com/opencontainers/runtime-spec/specs-go"
)

// specFile is the file of a bundle with the container's spec.
const specFile = "config.json"

// spec has the parts of a container's OCI spec that the shim uses. With the whole specs.Spec, package json would cache
// 100 KiB of type information in each shim.
type spec struct {
	Annotations map[string]string `json:"annotations"`
	Mounts      []specs.Mount     `json:"mounts"`
}

// readSpec returns the spec of the container with this bundle.
func readSpec(bundle string) (*spec, error) {
	var s spec
	if err := decodeSpec(bundle, &s); err != nil {
		return nil, err
	}

	return &s, nil
}

// linkSpec replaces the spec of a bundle with a link to a file, unless that is "". The bundle may be on a disk, so it
// gets no copy of a spec with values of secrets.
func linkSpec(bundle, file string) error {
	if file == "" {
		return nil
	}

	// The cleanup after a failed start needs a spec.
	if _, err := os.Stat(file); err != nil {
		return err
	}

	path := filepath.Join(bundle, specFile)
	if err := os.Remove(path); err != nil {
		return err
	}

	return os.Symlink(file, path)
}

// writeMounts replaces the mounts in the spec of a bundle, and keeps all other parts.
func writeMounts(bundle string, mounts []specs.Mount) (err error) {
	var parts map[string]json.RawMessage
	if err := decodeSpec(bundle, &parts); err != nil {
		return err
	}

	parts["mounts"], err = json.Marshal(mounts)
	if err != nil {
		return err
	}

	encoded, err := json.Marshal(parts)
	if err != nil {
		return err
	}

	return os.WriteFile(filepath.Join(bundle, specFile), encoded, 0o600)
}

func decodeSpec(bundle string, into any) error {
	path := filepath.Join(bundle, specFile)

	encoded, err := os.ReadFile(path)
	if err != nil {
		return err
	}

	if err := json.Unmarshal(encoded, into); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}

	return nil
}
