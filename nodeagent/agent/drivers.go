package agent

import (
	"context"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume/plugins"
)

// storageWithDrivers adds the volumes of CSI drivers to the node's own storage. Drivers mount first and unmount last,
// because Storage prepares the subdirectories that pods mount from all volumes, also from those of drivers.
type storageWithDrivers struct {
	pod.Storage
	drivers *plugins.Manager
}

func (s storageWithDrivers) Mount(ctx context.Context, p *api.Pod) (map[string]string, error) {
	if err := s.drivers.Mount(ctx, p); err != nil {
		return nil, err
	}

	return s.Storage.Mount(ctx, p)
}

func (s storageWithDrivers) Unmount(ctx context.Context, uid string) error {
	if err := s.Storage.Unmount(ctx, uid); err != nil {
		return err
	}

	return s.drivers.Unmount(ctx, uid)
}

func (s storageWithDrivers) List(ctx context.Context) ([]string, error) {
	uids, err := s.Storage.List(ctx)
	return append(uids, s.drivers.List()...), err
}

// DriverUsages returns how full the mounted volumes of drivers are.
func (a *Agent) DriverUsages() []plugins.Usage { return a.drivers.Usages() }

// fetchAttachment returns what the driver of a volume needs to mount it on this node.
func (c control) fetchAttachment(ctx context.Context, namespace, name string) (v api.DriverVolume, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	path := client.Path(api.Volumes.Info(), namespace, name) + "/attachment"
	err = c.client.Call(ctx, http.MethodGet, path, nil, nil, &v)

	return v, err
}
