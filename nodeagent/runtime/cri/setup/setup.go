// Package setup compares the settings that a CRI runtime needs with the files of the machine, and writes them.
//
// Invariants:
//   - No setting of the operator is lost. containerd has one file for everybody, so our values are merged into
//     it, and the previous file is kept beside it. All other files have names that only clusterd uses.
//   - A plan shows no value of the operator's file except those that it replaces, because it may have passwords.
//   - The plan after Write is empty.
package setup

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
)

// Plan has the files that differ from what the runtime needs.
type Plan []Change

// Change is the new content of a file.
type Change struct {
	path    string
	mode    fs.FileMode
	content []byte

	// These are set if the file is the operator's.
	edits      []string // for people
	previous   []byte
	backupPath string
}

// NewPlan reads the files of the machine, and changes nothing.
func NewPlan(product cri.Product, s cri.Setup) (plan Plan, err error) {
	if product == cri.CRIO {
		if s.Conmon, err = findConmon(s); err != nil {
			return nil, err
		}
	}

	for i, file := range cri.Settings(product, s) {
		change := Change{path: file.Path, mode: file.Mode, content: []byte(file.Content)}

		existing, err := os.ReadFile(file.Path)
		if err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}

		// The first file of containerd is config.toml, which may also have settings of the operator.
		if isShared := product == cri.Containerd && i == 0; isShared && err == nil {
			if err := change.mergeInto(existing); err != nil {
				return nil, fmt.Errorf("%s: %w", file.Path, err)
			}
		}

		if !bytes.Equal(existing, change.content) {
			plan = append(plan, change)
		}
	}

	return plan, nil
}

// mergeInto makes the change keep the other settings, the mode and the links of the existing file.
func (c *Change) mergeInto(existing []byte) (err error) {
	if c.content, c.edits, err = mergeContainerdSettings(existing, c.content); err != nil {
		return err
	}

	if c.path, err = filepath.EvalSymlinks(c.path); err != nil {
		return err
	}

	info, err := os.Stat(c.path)
	if err != nil {
		return err
	}

	c.mode = info.Mode().Perm()
	c.previous = existing
	c.backupPath = findFreeName(c.path + ".before-clusterd")

	return nil
}

// findFreeName returns the path, with a number at its end if a file has it.
func findFreeName(path string) string {
	name := path

	for n := 2; ; n++ {
		if _, err := os.Lstat(name); err != nil {
			return name
		}

		name = fmt.Sprintf("%s.%d", path, n)
	}
}

// String shows each file with its content, or with the values that change.
func (p Plan) String() string {
	var text strings.Builder

	for _, change := range p {
		lines := change.edits

		if change.backupPath == "" {
			fmt.Fprintf(&text, "+ %s\n", change.path)

			lines = strings.Split(strings.TrimSpace(string(change.content)), "\n")
		} else {
			fmt.Fprintf(&text, "~ %s keeps its other settings; %s gets the previous file, with its comments\n",
				change.path, filepath.Base(change.backupPath))
		}

		for _, line := range lines {
			fmt.Fprintln(&text, strings.TrimRight("    "+line, " "))
		}

		fmt.Fprintln(&text)
	}

	return text.String()
}

// Write writes the files. After an error, a new plan has the rest.
func (p Plan) Write() error {
	for _, change := range p {
		if change.backupPath != "" {
			if err := writeFile(change.backupPath, change.previous, change.mode); err != nil {
				return err
			}
		}

		if err := writeFile(change.path, change.content, change.mode); err != nil {
			return err
		}
	}

	return nil
}

func writeFile(path string, content []byte, mode fs.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o755); err != nil {
		return err
	}

	file, err := atomicfile.Create(path)
	if err != nil {
		return err
	}
	defer file.Discard()

	if _, err := file.Write(content); err != nil {
		return err
	}

	if err := file.Chmod(mode); err != nil {
		return err
	}

	return file.Commit()
}
