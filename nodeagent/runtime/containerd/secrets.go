//go:build linux

package containerd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// containerd stores the spec of a container in its database, whose free pages keep it long after the container. So a
// spec with values of secrets goes into a file in memory, and containerd gets a copy without them. The shim starts the
// container from that file, and Exec reads it.

// errSpecLost means that a reboot came between Create and Start. The caller has the secrets to create it again.
var errSpecLost = fmt.Errorf("its secrets are no longer in memory: %w", runtime.ErrNotFound)

// MemoryDir returns the directory for files with values of secrets. The caller mounts a tmpfs there.
func (c Config) MemoryDir() string { return filepath.Join(c.RunDir, "memory") }

func (c Config) specFile(id string) string { return filepath.Join(c.MemoryDir(), id+".json") }

// withoutSecrets saves the spec in memory, and then removes the values of secrets. It must be the last option.
func (c Config) withoutSecrets(declared runtime.Container) oci.SpecOpts {
	hasSecret := func(text string) bool {
		return slices.ContainsFunc(declared.Secrets, func(value string) bool { return strings.Contains(text, value) })
	}

	return func(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
		if len(declared.Secrets) == 0 {
			return nil
		}

		encoded, err := json.Marshal(s)
		if err != nil {
			return err
		}

		file := c.specFile(declared.ID)
		if err := os.WriteFile(file, encoded, 0o600); err != nil {
			return err
		}

		// References such as $(PASSWORD) put the values into other variables, and into arguments.
		s.Process.Env = slices.DeleteFunc(slices.Clone(s.Process.Env), hasSecret)
		s.Process.Args = slices.DeleteFunc(slices.Clone(s.Process.Args), hasSecret)
		s.Annotations[journal.SpecAnnotation] = file

		return nil
	}
}

// isSpecLost reports whether a spec that containerd has stored refers to a file that is gone.
func isSpecLost(stored *oci.Spec) bool {
	file := stored.Annotations[journal.SpecAnnotation]
	_, err := os.Stat(file)

	return file != "" && errors.Is(err, fs.ErrNotExist)
}

func (c Config) removeSpec(id string) error {
	if err := os.Remove(c.specFile(id)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}

	return nil
}
