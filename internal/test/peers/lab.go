//go:build linux

package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
)

// lab has the machines of one cluster, and their files.
type lab struct {
	config

	dir      string
	machines []*machine // the server, and then the nodes
}

// boot boots a server and a number of nodes. Callers must call remove, also after an error.
func (l *lab) boot(nodes int, sysctls map[string]string, fail func(error)) (err error) {
	if l.dir, err = os.MkdirTemp(l.data, "clusterd-peers-"); err != nil {
		return err
	}

	// Pods with user namespaces must be able to enter the directory.
	if err := errors.Join(os.Chmod(l.dir, 0o711), os.MkdirAll(l.logs, 0o755), createBridge()); err != nil {
		return err
	}

	for number := range 1 + nodes {
		name := fmt.Sprint("m", number)
		m := &machine{
			bootConfig: bootConfig{
				Hostname: name,
				Dir:      filepath.Join(l.dir, name),
				Cgroup:   filepath.Base(l.dir) + "-" + name,
				Sysctls:  sysctls,
			},
			number: number,
			logs:   l.logs,
		}

		err := m.boot(l.listSearchPath(), fail)
		if m.ended != nil { // its init process has started, so remove must stop it even after an error
			l.machines = append(l.machines, m)
		}

		if err != nil {
			return fmt.Errorf("boot machine %s: %w", name, err)
		}

		if err := m.connect(); err != nil {
			return fmt.Errorf("connect machine %s: %w", name, err)
		}
	}

	return nil
}

func (l *lab) server() *machine  { return l.machines[0] }
func (l *lab) nodes() []*machine { return l.machines[1:] }

// path returns the path of a file in the lab's directory. It is the same on all machines.
func (l *lab) path(name string) string { return filepath.Join(l.dir, name) }

// writeJSON writes a file in the lab's directory.
func (l *lab) writeJSON(name string, content object) error {
	encoded, err := json.Marshal(content)
	if err != nil {
		return err
	}

	return os.WriteFile(l.path(name), encoded, 0o600)
}

// remove removes the machines and all files but the logs. Mounts end with the machines.
func (l *lab) remove() error {
	var failures []error
	for _, m := range l.machines {
		failures = append(failures, m.powerOff())
	}

	// powerOff does not wait, so all machines end in parallel. This loop waits for each one.
	for _, m := range l.machines {
		failures = append(failures, m.remove())
	}

	return errors.Join(append(failures, removeLink(bridgeName), os.RemoveAll(l.dir))...)
}
