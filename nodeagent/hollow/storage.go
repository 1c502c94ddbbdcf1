package hollow

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"syscall"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Storage simulates the node's volumes. They have a size but no data.
type Storage struct {
	client *client.Client

	mu      sync.Mutex
	volumes map[string]int64 // size by UID
	pods    map[string]bool  // UIDs of the pods that have mounts
	broken  error
}

// Break makes every Mount that mounts something fail with err. Nil repairs the storage.
func (s *Storage) Break(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.broken = err
}

// Volumes returns the sizes of the volumes that exist on the node, by UID.
func (s *Storage) Volumes() map[string]int64 {
	s.mu.Lock()
	defer s.mu.Unlock()

	return maps.Clone(s.volumes)
}

// Mount records the mounts of a pod.
func (s *Storage) Mount(ctx context.Context, p *api.Pod) (map[string]string, error) {
	var used []*api.Volume

	for _, use := range p.Spec.Uses() {
		v, err := client.Of(s.client, api.Volumes).Get(ctx, p.Meta.Namespace, use.Name)
		if err != nil {
			return nil, err
		}

		used = append(used, v)
	}

	dirs := map[string]string{}
	p.Spec.EachMount(func(_, target string, m api.Mount) { dirs[m.Source(target)] = "/hollow/" + m.Source(target) })

	if len(dirs) == 0 {
		return dirs, nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	if s.broken != nil {
		return nil, s.broken
	}

	if s.pods == nil {
		s.pods = map[string]bool{}
		s.volumes = map[string]int64{}
	}

	s.pods[p.Meta.UID] = true
	for _, v := range used {
		s.volumes[v.Meta.UID] = max(s.volumes[v.Meta.UID], v.Effective.Size.Bytes())
	}

	return dirs, nil
}

// IsFull reports whether Break was called with an error about a full disk.
func (s *Storage) IsFull(string) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return errors.Is(s.broken, syscall.ENOSPC)
}

// Unmount removes the mounts of a pod.
func (s *Storage) Unmount(_ context.Context, uid string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.pods, uid)

	return nil
}

// List returns the UIDs of the pods that have mounts.
func (s *Storage) List(context.Context) ([]string, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	return slices.Sorted(maps.Keys(s.pods)), nil
}

// Resize grows a volume that exists to its declared size.
func (s *Storage) Resize(_ context.Context, v *api.Volume) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	if _, here := s.volumes[v.Meta.UID]; here {
		s.volumes[v.Meta.UID] = max(s.volumes[v.Meta.UID], v.Effective.Size.Bytes())
	}

	return s.volumes[v.Meta.UID], nil
}

// Remove deletes a volume.
func (s *Storage) Remove(_ context.Context, uid string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.volumes, uid)

	return nil
}
