package hollow

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

// Volume is the simulated data of a volume.
type Volume struct {
	Label  volume.Label
	Size   int64 // bytes
	IsUsed bool  // a pod has mounted it, so it is not empty
	Writes int64 // its content, see Storage.Write
	Place  Place // whether pods can use the data, or it is part of a move between nodes

	Damage        string // what is wrong with the file system, or ""
	SpacePercent  int
	InodesPercent int
}

// Storage simulates the node's disk for volumes. Like the real one, it leaves all decisions to the agent.
type Storage struct {
	// Mounted is called when a pod gets a volume, with its state before that. May be nil.
	Mounted func(p *api.Pod, name, id string, before Volume)

	mu      sync.Mutex
	volumes map[string]Volume   // by ID
	pods    map[string][]string // IDs of the volumes of the pods that have mounts, by UID
	broken  error

	size      int64         // of the disk in bytes; 0 if it is unknown
	roundTime time.Duration // how long each round of copying takes when a volume moves
}

func newStorage() *Storage {
	return &Storage{volumes: map[string]Volume{}, pods: map[string][]string{}}
}

// Break makes every Fill, and every call that mounts something, fail with err. Nil repairs the storage.
func (s *Storage) Break(err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.broken = err
}

// Volumes returns a copy of the volumes on the disk, by ID.
func (s *Storage) Volumes() map[string]Volume {
	s.mu.Lock()
	defer s.mu.Unlock()

	return maps.Clone(s.volumes)
}

// SetVolumes replaces the volumes on the disk.
func (s *Storage) SetVolumes(volumes map[string]Volume) {
	s.mu.Lock()
	defer s.mu.Unlock()

	clear(s.volumes)
	maps.Copy(s.volumes, volumes)
}

// reboot removes all mounts.
func (s *Storage) reboot() {
	s.mu.Lock()
	defer s.mu.Unlock()

	clear(s.pods)
}

// Mount records the mounts of a pod.
func (s *Storage) Mount(_ context.Context, p *api.Pod) (map[string]string, error) {
	dirs := map[string]string{}
	p.Spec.EachMount(func(_, target string, m api.Mount) { dirs[m.Source(target)] = "/hollow/" + m.Source(target) })

	if len(dirs) == 0 {
		return dirs, nil
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	hasOnlyHostPaths := true
	p.Spec.EachMount(func(_, _ string, m api.Mount) { hasOnlyHostPaths = hasOnlyHostPaths && m.Host != "" })

	if s.broken != nil && !hasOnlyHostPaths {
		return nil, s.broken
	}

	if _, isMounted := s.pods[p.Meta.UID]; isMounted {
		return dirs, nil
	}

	for name, id := range p.Spec.VolumeIDs {
		if p.Spec.VolumeDrivers[name] != "" { // a CSI volume is not on this disk
			continue
		}

		v, exists := s.volumes[id]
		if !exists || v.Place != Usable {
			return nil, fmt.Errorf("volume %s: %w", name, fs.ErrNotExist)
		}

		if s.Mounted != nil {
			s.Mounted(p, name, id, v)
		}

		v.IsUsed = true
		s.volumes[id] = v
	}

	s.pods[p.Meta.UID] = slices.Collect(maps.Values(p.Spec.VolumeIDs))

	return dirs, nil
}

// MountHostPaths only fails for a container with a host path on broken storage.
func (s *Storage) MountHostPaths(p *api.Pod, container string) (unmount func(), err error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	for _, m := range p.Spec.All()[container].Mounts {
		if m.Host != "" {
			err = s.broken
		}
	}

	return func() {}, err
}

// Fill lets write create the files, which simulated volumes do not keep.
// So its first result, whether the directory already had files, is always false.
func (s *Storage) Fill(_ context.Context, _ *api.Pod, c api.ImageCopy, write func(dir string) error) (bool, error) {
	if err := write("/hollow/" + c.Mount.Source(c.Target)); err != nil {
		return false, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()

	return false, s.broken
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

// ListVolumes returns the IDs of the volumes.
func (s *Storage) ListVolumes() ([]string, error) { return slices.Sorted(maps.Keys(s.Volumes())), nil }

// Inspect returns the state of a volume.
func (s *Storage) Inspect(id string) (volume.State, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	v, exists := s.volumes[id]
	st := volume.State{
		Label:         v.Label,
		Path:          "/hollow/volumes/" + id,
		Exists:        exists && !v.isIncoming(),
		IsMounted:     s.isMounted(id),
		IsSealed:      v.Place == Sealed,
		IsIncoming:    v.isIncoming(),
		Size:          v.Size,
		Damage:        v.Damage,
		SpacePercent:  v.SpacePercent,
		InodesPercent: v.InodesPercent,
	}

	return st, nil
}

// isMounted reports whether a pod has a volume. The caller holds mu.
func (s *Storage) isMounted(id string) bool {
	for _, ids := range s.pods {
		if slices.Contains(ids, id) {
			return true
		}
	}

	return false
}

// Create creates an empty volume.
func (s *Storage) Create(id string, label volume.Label, size int64) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if s.broken == nil {
		s.volumes[id] = Volume{Label: label, Size: size}
	}

	return s.broken
}

// SetLabel replaces the label of a volume.
func (s *Storage) SetLabel(id string, label volume.Label) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	if v, exists := s.volumes[id]; exists {
		v.Label = label
		s.volumes[id] = v
	}

	return nil
}

// Resize grows a volume that exists to its declared size.
func (s *Storage) Resize(_ context.Context, declared *api.Volume) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()

	id := api.VolumeDataID(declared)

	v, exists := s.volumes[id]
	if exists {
		v.Size = max(v.Size, declared.Effective.Size.Bytes())
		s.volumes[id] = v
	}

	return v.Size, nil
}

// Remove deletes a volume.
func (s *Storage) Remove(_ context.Context, id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()

	delete(s.volumes, id)

	return nil
}
