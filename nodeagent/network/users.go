//go:build linux

package network

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/vishvananda/netns"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
)

// The network, IPC and UTS namespaces of a pod must belong to its user namespace. Otherwise its containers
// cannot mount /sys and /dev/mqueue. So they are created together.

// Files of a sandbox that has a user namespace.
const (
	userNamespace = "user"
	firstIDFile   = "first-id"
)

// pingGroups is the sysctl with the groups that may ping.
const pingGroups = "net.ipv4.ping_group_range"

// enterWithUsers pins a new user namespace in dir, and moves the calling thread into new namespaces that belong to it.
// It returns the user and group IDs of the node that the pod gets. sharesIDs is for a pod with a file system that
// stores the IDs of the node: all such pods use one fixed range.
func enterWithUsers(dir string, sharesIDs bool) (ids userns.Range, err error) {
	ids = userns.SharedRange
	if !sharesIDs {
		if ids, err = userns.MachineAllocator.Allocate(dir); err != nil {
			return 0, err
		}
	}

	if err := os.WriteFile(filepath.Join(dir, firstIDFile), fmt.Append(nil, ids), 0o444); err != nil {
		return 0, err
	}

	var handles []netns.NsHandle

	defer func() {
		for _, handle := range handles {
			handle.Close()
		}
	}()

	err = userns.Create(ids, func(created string) error {
		for _, kind := range namespaces {
			handle, err := netns.GetFromPath(filepath.Join(created, kind))
			if err != nil {
				return fmt.Errorf("open %s namespace: %w", kind, err)
			}

			handles = append(handles, handle)
		}

		return pinNamespace(created, dir, userNamespace)
	})
	if err != nil {
		return 0, err
	}

	for _, handle := range handles {
		if err := unix.Setns(int(handle), 0); err != nil {
			return 0, fmt.Errorf("enter the new namespaces: %w", err)
		}
	}

	return ids, nil
}

// findUsers returns the IDs of the complete sandbox in dir, or 0 if it has no user namespace.
func findUsers(dir string) (ids userns.Range, err error) {
	content, err := os.ReadFile(filepath.Join(dir, firstIDFile))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}

	if err != nil {
		return 0, err
	}

	_, err = fmt.Sscan(string(content), &ids)

	return ids, err
}

// mapPingGroups translates a value of pingGroups from the IDs of a pod to those of the node, in which the agent
// writes it. It leaves an invalid value for the kernel to refuse.
func mapPingGroups(value string, ids userns.Range) string {
	var low, high uint32
	if _, err := fmt.Sscan(value, &low, &high); err != nil {
		return value
	}

	// The pod's last ID is Size-1. low is limited to one more, so that a range beyond the pod's IDs stays empty (low >
	// high) instead of admitting that last group.
	return fmt.Sprint(uint32(ids)+min(low, userns.Size), uint32(ids)+min(high, userns.Size-1))
}
