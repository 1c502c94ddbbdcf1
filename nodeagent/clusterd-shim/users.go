//go:build linux

package main

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/containerd/containerd/api/types"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/journal"
)

// mapImage changes the mounts of a root file system so that the files of the image keep their owners inside a user
// namespace. namespace is the path of that namespace; "" changes nothing. The snapshot becomes read-only, so call
// moveLayer afterwards, which gives the container a writable directory.
func mapImage(rootfs []*types.Mount, bundle, namespace string) error {
	if namespace == "" {
		return nil
	}

	if len(rootfs) != 1 {
		return fmt.Errorf("the root file system must have one mount, got %d", len(rootfs))
	}

	m := rootfs[0]
	point := filepath.Join(bundle, "rootfs")
	snapshots := filepath.Dir(filepath.Dir(findWritableDir(m))) // each is SNAPSHOTS/ID/fs

	move := strings.NewReplacer(snapshots+"/", point+"/")

	m.Source = move.Replace(m.Source)
	for i, option := range m.Options {
		m.Options[i] = move.Replace(option)
	}

	// One idmapped mount has all layers. The root file system is later mounted over it, so containerd removes both,
	// also after a crash. containerd's own idmapped mounts would need a process for each container.
	return userns.MountReadOnly(snapshots, point, namespace)
}

// mapMounts replaces journal.IDMapOption with runc's option idmap in the mounts of a bundle. The placeholder hides
// idmap from containerd, which would otherwise check at each start whether runc supports it.
func mapMounts(bundle string, mounts []specs.Mount) error {
	isChanged := false

	for _, m := range mounts {
		if i := slices.Index(m.Options, journal.IDMapOption); i >= 0 {
			m.Options[i] = "idmap"
			isChanged = true
		}
	}

	if !isChanged {
		return nil
	}

	return writeMounts(bundle, mounts)
}
