//go:build linux

package backup

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"slices"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/backup/sandbox"
)

// anonymizedPath is where cp sees the files of the temporary volume.
const anonymizedPath = "/anonymized"

// takeAnonymized creates the data of a copy from the temporary volume that its attempt has anonymized (decision 135).
//
// It copies the files into a new file system. The free blocks and the journal of the temporary one still have the
// original data, and a move would take those along.
func (a attempt) takeAnonymized(ctx context.Context, v *api.Volume) error {
	released := v.Status.Attempt
	label := volume.Label{Namespace: a.ref.Namespace, Name: a.ref.Name}
	size := v.Effective.Size

	a.updateRun(func(run *api.BackupRun) { run.Snapshot = released.Backup.ID })
	a.setStep(api.StepRestoring)

	if v.Status.RestoreFrom != nil {
		a.awaitRoom(ctx, size.Bytes())
	}

	err := a.cfg.Store.ReadFiles(released.DataID, func(from string) error {
		return a.cfg.Store.CreateFrom(a.id, label, size.Bytes(), func(to string) error {
			return a.copyFiles(ctx, from, to)
		})
	})
	if err != nil {
		return err
	}

	return a.publish(ctx, v, released.Backup, "the anonymized backups of "+api.FindPendingRestore(v).BackupOf)
}

// copyFiles copies the content of one directory into another, with owners, modes, links and holes. cp runs in a
// sandbox, because a team has made these files.
func (a attempt) copyFiles(ctx context.Context, from, to string) error {
	name := a.getHostname()
	box := sandbox.Sandbox{
		Hostname:     name,
		Cgroup:       filepath.Join(a.cfg.Cgroup, name),
		Capabilities: append(slices.Clone(restoreCapabilities), unix.CAP_DAC_OVERRIDE),
		Mounts: []sandbox.Mount{
			{Source: from, Target: anonymizedPath},
			{Source: to, Target: filesPath, IsWritable: true},
		},
		Dial: func(context.Context, string) (net.Conn, error) { return nil, net.ErrClosed },
	}
	defer box.Close()

	// The errors of cp name files, so only their kind is passed on.
	var isFull fullDetector

	cmd := exec.CommandContext(ctx, "cp", "-a", anonymizedPath+"/.", filesPath)
	cmd.Env = []string{"LC_ALL=C"}
	cmd.Stderr = &isFull

	err := box.Start(cmd)
	if err == nil {
		err = cmd.Wait()
	}

	switch {
	case err == nil:
		return nil
	case bool(isFull):
		return fmt.Errorf("the anonymized files do not fit: raise size to %s",
			suggestSize(volume.MeasureUsed(to), 0, volume.MeasureUsed(from)))
	}

	return fmt.Errorf("copy the anonymized files with cp: %w", err)
}

// fullDetector discards the errors of a program, and becomes true if one is about a full disk.
type fullDetector bool

func (d *fullDetector) Write(text []byte) (int, error) {
	*d = *d || fullDetector(bytes.Contains(text, []byte("No space left on device")))
	return len(text), nil
}
