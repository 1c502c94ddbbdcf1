//go:build linux

package volume

import (
	"context"
	"path/filepath"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/driver"
)

// Driver returns the ext4 files of the store as a volume driver.
func (s *Store) Driver() driver.Driver { return fileDriver{s} }

// fileDriver mounts each volume like a pod that has the volume's ID as its UID.
type fileDriver struct{ store *Store }

func (d fileDriver) Create(_ context.Context, v api.DriverVolume) (api.DriverResult, error) {
	st, err := d.store.Inspect(v.ID)
	if err == nil && !st.Exists {
		err = d.store.Create(v.ID, Label{}, v.Size)
	}

	return api.DriverResult{Handle: v.ID}, err
}

func (d fileDriver) Mount(_ context.Context, v api.DriverVolume) (string, error) {
	return d.store.mountVolume(filepath.Join(d.store.pods(), v.ID), v.ID)
}

func (d fileDriver) Unmount(ctx context.Context, v api.DriverVolume) error {
	return d.store.Unmount(ctx, v.ID)
}

func (d fileDriver) Grow(ctx context.Context, v api.DriverVolume) error {
	declared := &api.Volume{Meta: api.Meta{UID: v.ID}}
	declared.Effective.Size = api.Memory(api.Size(v.Size))

	_, err := d.store.Resize(ctx, declared)

	return err
}

func (d fileDriver) Delete(ctx context.Context, v api.DriverVolume) error {
	return d.store.Remove(ctx, v.ID)
}
