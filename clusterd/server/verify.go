package server

import (
	"errors"
	"fmt"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
)

// SnapshotKey opens a snapshot. One of its fields is enough.
type SnapshotKey struct {
	Passphrase string // content of the passphrase file
	KeysFile   string // keys.json of a server of the cluster
}

// VerifySnapshot opens a snapshot as a restore does, and returns its metadata and the cluster's keys. A snapshot may be
// called valid only after this: its hash does not show that anybody can decrypt it.
func VerifySnapshot(path string, key SnapshotKey) (Snapshot, *keys.Set, error) {
	head, err := OpenSnapshot(path, "")
	if err != nil {
		return head, nil, err
	}

	root, err := key.readRootKey(head)
	if err != nil {
		return head, nil, err
	}

	set, err := keys.Open(root, head.Sealed)
	if err != nil {
		return head, nil, fmt.Errorf("open the keys of the snapshot: %w", err)
	}

	return head, set, nil
}

// readRootKey returns the key that decrypts the keys in the snapshot.
func (k SnapshotKey) readRootKey(head Snapshot) ([]byte, error) {
	switch {
	case k.KeysFile != "":
		set, err := keys.Load(k.KeysFile)
		if err != nil {
			return nil, err
		}

		return set.Root, nil
	case head.Root == nil:
		return nil, errors.New(
			"the snapshot was saved without a passphrase: use --keys-file with the keys.json of one of its servers",
		)
	case k.Passphrase == "":
		return nil, errors.New("the keys in the snapshot are encrypted: " +
			"use --passphrase-file with its passphrase, or --keys-file with the keys.json of a server")
	}

	return head.Root.Unwrap(k.Passphrase)
}

// CheckSnapshotLevel returns an error if a version that supports level cannot restore the snapshot. Its server would
// refuse to start on the restored store.
func CheckSnapshotLevel(head Snapshot, level int) error {
	if head.Level <= level {
		return nil
	}

	return fmt.Errorf(
		"the snapshot has level %d (saved by version %s), but this clusterd (version %s) supports level %d: "+
			"restore it with version %[2]s or later, or restore a snapshot from before the upgrade",
		head.Level, head.Version, daemon.Version(), level)
}
