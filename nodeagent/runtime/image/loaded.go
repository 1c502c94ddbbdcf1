package image

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A loaded image was uploaded with clusterd image load, and is in no registry (decision 107). Its object, an api.Image,
// names the nodes that have a copy (status.nodes), and those that must get one (status.targets). A node follows these
// objects: it fetches copies, reports them, and removes them.

// Cluster is the API server, through which a node reaches the images of other nodes.
type Cluster interface {
	// ListUsableImages returns the loaded images that a namespace may use now.
	ListUsableImages(ctx context.Context, namespace string) ([]*api.Image, error)
	// OpenLoaded returns the archive of a loaded image, without the layers to omit. ticket is that of a runtime.Fetch.
	OpenLoaded(ctx context.Context, image *api.Image, ticket string, omit []string) (io.ReadCloser, error)
	// OpenPulled returns the archive of an image that another node has pulled, without the layers to omit.
	OpenPulled(ctx context.Context, f runtime.Fetch, omit []string) (io.ReadCloser, error)
	// ReportCopy reports whether this node has a loaded image.
	ReportCopy(ctx context.Context, image *api.Image, isPresent bool) error
}

// syncInterval is the time after which failed copies and reports are repeated.
const syncInterval = 30 * time.Second

// catalog has what a node knows about the loaded images of the cluster. Its maps are by api.NameOnNodes.
type catalog struct {
	images   map[string]*api.Image // until isListed, the objects that the node has saved on its disk
	isListed bool                  // SetLoaded has delivered the cluster's full list
	deleted  map[string]deletion
	neededAt map[string]time.Time // has each copy on the node: when it was last needed, or else first seen
}

// deletion records that the node has seen the deletion of an image's object. If an object is merely absent from the
// list, its copy is kept longer: see removeIfExpired.
type deletion struct {
	of api.ImageSpec
	at time.Time
}

// newCatalog returns the images that the node had before, so that pods start without a server.
func newCatalog(saved records) catalog {
	c := catalog{images: map[string]*api.Image{}, deleted: map[string]deletion{}, neededAt: map[string]time.Time{}}

	for name, r := range saved {
		if r.Loaded != nil {
			c.images[name] = r.Loaded
		}
	}

	return c
}

// SetLoaded sets all loaded images of the cluster.
func (s *Store) SetLoaded(images []*api.Image) {
	s.mu.Lock()
	defer s.mu.Unlock()

	clear(s.catalog.images)
	s.catalog.isListed = true

	for _, image := range images {
		s.catalog.images[api.NameOnNodes(image)] = image
		delete(s.catalog.deleted, api.NameOnNodes(image))
	}

	s.wake.Notify()
}

// UpdateLoaded takes in the change of one loaded image.
func (s *Store) UpdateLoaded(event api.WatchEvent[*api.Image]) {
	if event.Type != api.EventPut && event.Type != api.EventDelete {
		return
	}

	name := api.NameOnNodes(event.Object)
	isAdded := false

	s.mu.Lock()

	if event.Type == api.EventDelete {
		delete(s.catalog.images, name)
		s.catalog.deleted[name] = deletion{
			of: api.ImageSpec{Repository: event.Object.Spec.Repository, Digest: event.Object.Spec.Digest},
			at: time.Now(),
		}
	} else {
		// A first load writes the object with Loading to reserve quota, and without it when the image is usable. Only
		// LoadedAt shows that an existing image was loaded again.
		previous, spec := s.catalog.images[name], event.Object.Spec
		isNew := previous == nil || previous.Spec.Loading || !previous.Spec.LoadedAt.Equal(spec.LoadedAt)
		isAdded = isNew && !spec.Loading

		s.catalog.images[name] = event.Object
		delete(s.catalog.deleted, name)
	}

	isConcerned := s.isConcerned(name, event.Object)
	s.mu.Unlock()

	if isConcerned {
		s.wake.Notify()
	}

	if isAdded && s.cfg.ImageAdded != nil {
		s.cfg.ImageAdded()
	}
}

// isConcerned reports whether the node has a loaded image, or its status names the node. Every node gets the changes
// of all images, and must not ask its runtime after each of them. The caller holds s.mu.
func (s *Store) isConcerned(name string, object *api.Image) bool {
	_, hasCopy := s.catalog.neededAt[name]
	return hasCopy || s.isNamedBy(object)
}

// isNamedBy reports whether the status of an image says that this node has a copy, or must get one.
func (s *Store) isNamedBy(object *api.Image) bool {
	return slices.Contains(object.Status.Nodes, s.cfg.Node) || slices.Contains(object.Status.Targets, s.cfg.Node)
}

// findLoaded is api.FindLoadedImage for the images that the node knows. isLoaded is true, even without a match, if any
// image was loaded under the repository's name. Anybody could publish an image under such a name, so a registry is then
// asked only for a tag that is pinned by a digest.
func (s *Store) findLoaded(f runtime.Fetch) (found *api.Image, isLoaded bool) {
	s.mu.Lock()
	images := slices.Collect(maps.Values(s.catalog.images))
	s.mu.Unlock()

	return api.FindLoadedImage(images, f.Namespace, f.Reference)
}

// askForLoaded is like findLoaded, but asks a server if it can: a pod may arrive before the object of its image.
func (s *Store) askForLoaded(ctx context.Context, f runtime.Fetch) (found *api.Image, isLoaded bool) {
	if s.cfg.Cluster == nil {
		return nil, false
	}

	images, err := s.cfg.Cluster.ListUsableImages(ctx, f.Namespace)
	if err != nil {
		return s.findLoaded(f)
	}

	return api.FindLoadedImage(images, f.Namespace, f.Reference)
}

// ensureLoaded returns a loaded image. It copies it from another node if this one does not have it.
func (s *Store) ensureLoaded(ctx context.Context, f runtime.Fetch, loaded *api.Image) (runtime.Image, error) {
	f.Reference = api.NameOnNodes(loaded)

	// No registry is asked, so pods with different pull secrets can share one transfer.
	f.Credentials = runtime.Credentials{}

	img, err := s.rt.Image(ctx, f.Reference)
	if !errors.Is(err, runtime.ErrNotFound) {
		return img, err
	}

	return s.pullOnce(ctx, f, func(f runtime.Fetch) (runtime.Image, error) { return s.copyLoaded(ctx, f, loaded) })
}

func (s *Store) markNeeded(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.catalog.neededAt[name] = time.Now()
}

// followLoaded calls syncLoaded after each change, until ctx ends.
func (s *Store) followLoaded(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-s.wake:
		case <-time.After(syncInterval):
		}

		if err := s.syncLoaded(ctx); err != nil && ctx.Err() == nil {
			s.cfg.Log.Warn("loaded images not up to date", "error", err)
		}
	}
}

// syncLoaded keeps or removes each of the node's copies of loaded images, and then reports and fetches copies.
func (s *Store) syncLoaded(ctx context.Context) error {
	// Read the objects that name this node before listing the runtime's images. In the opposite order, a copy that
	// arrives in between would be reported as lost.
	s.mu.Lock()
	deleted := maps.Clone(s.catalog.deleted)
	isListed := s.catalog.isListed
	objects := map[string]*api.Image{} // those that name this node, and later also those of its other copies

	for name, object := range s.catalog.images {
		if s.isNamedBy(object) {
			objects[name] = object
		}
	}

	s.mu.Unlock()

	// The saved objects have no status, so every copy would look unneeded.
	if !isListed {
		return nil
	}

	local, err := s.rt.Images(ctx)
	if err != nil {
		return err
	}

	local = slices.DeleteFunc(local, func(img runtime.Image) bool { return !api.IsNameOnNodes(img.Reference) })
	hasCopy := map[string]bool{}
	inUse := map[string]bool{}

	// inUse calls the runtime for the image of each pod, so a node without copies skips it.
	if len(local) > 0 {
		inUse = s.inUse(ctx)
	}

	var errs []error

	// Keep each copy that a pod or the cluster needs, and let the others expire.
	for _, img := range local {
		s.mu.Lock()

		// The object may not name this node, if the copy was fetched for a pod.
		if object := s.catalog.images[img.Reference]; object != nil {
			objects[img.Reference] = object
		}

		s.mu.Unlock()

		hasCopy[img.Reference] = true
		s.recordLoaded(img, objects[img.Reference])

		// A deleted image no longer counts towards a quota, so only a pod that uses it by name keeps it.
		isUsed := inUse[img.Digest]
		if d, isDeleted := deleted[img.Reference]; isDeleted && isUsed {
			isUsed = s.isNamedByPod(img.Reference, d.of)
		}

		if isUsed || s.mustKeep(objects[img.Reference]) {
			s.markNeeded(img.Reference)
		} else {
			errs = append(errs, s.removeIfExpired(ctx, img.Reference))
		}
	}

	s.mu.Lock()
	maps.DeleteFunc(s.catalog.deleted, func(name string, d deletion) bool {
		return !hasCopy[name] && time.Since(d.at) > api.ImageLoadTimeout // the image of an aborted load may yet appear
	})
	s.mu.Unlock()

	// A copy that was just removed is still in hasCopy. That is harmless: its object neither lists nor wants it.
	return errors.Join(append(errs, s.reportAndFetch(ctx, objects, hasCopy)...)...)
}

// reportAndFetch reports the node's new and lost copies, and fetches those that it must get.
func (s *Store) reportAndFetch(ctx context.Context, objects map[string]*api.Image, hasCopy map[string]bool) []error {
	var errs []error
	var missing []*api.Image

	for name, object := range objects {
		isNew := hasCopy[name] && object.Status.WantsCopyOn(s.cfg.Node)
		isLost := !hasCopy[name] && slices.Contains(object.Status.Nodes, s.cfg.Node)

		switch {
		case isNew || isLost:
			errs = append(errs, s.cfg.Cluster.ReportCopy(ctx, object, hasCopy[name]))
		case !hasCopy[name] && len(object.Status.Nodes) > 0 && slices.Contains(object.Status.Targets, s.cfg.Node):
			// An image that no node has is left out, because there is no source for it.
			missing = append(missing, object)
		}
	}

	// Fetches come last: they may take minutes, and must not delay the reports.
	for _, object := range missing {
		_, err := s.ensureLoaded(ctx, runtime.Fetch{Namespace: object.Meta.Namespace}, object)
		errs = append(errs, err)
	}

	return errs
}

// isNamedByPod reports whether a pod of the node has the name of a deleted image. The digest is not enough: a team
// could put it after any name, and keep images that its quota no longer counts.
func (s *Store) isNamedByPod(nameOnNodes string, image api.ImageSpec) bool {
	return slices.ContainsFunc(s.cfg.InUse(), func(reference string) bool {
		ref, err := api.ParseImage(reference)
		isMatch := err == nil && image.Matches(ref)

		return isMatch || reference == nameOnNodes
	})
}

// mustKeep reports whether the cluster relies on this node's copy of an image, or is about to. object may be nil.
func (s *Store) mustKeep(object *api.Image) bool {
	return object != nil && (slices.Contains(object.Status.Nodes, s.cfg.Node) || object.Status.WantsCopyOn(s.cfg.Node))
}

// isSpare reports whether the node's copy of a loaded image may go before its time, because the disk is too full:
// nothing needs the image, or the cluster counts on other copies. The caller holds s.mu.
func (s *Store) isSpare(name string, now time.Time) bool {
	object := s.catalog.images[name]
	if object != nil && !object.Status.UnusedSince.IsZero() {
		return clock.Since(object.Status.UnusedSince, now) >= minUnusedTime
	}

	neededAt, isKnown := s.catalog.neededAt[name]

	// Before the list arrives, the saved objects have no status, so mustKeep is false even for the last copy.
	return s.catalog.isListed && isKnown && !s.mustKeep(object) && now.Sub(neededAt) >= minUnusedTime
}

// removeIfExpired removes the copy of a loaded image a day after it was last needed. A copy without an object gets that
// day too, because the cluster may have been restored from an older snapshot. A deleted image goes at once, because its
// quota is already free for the next one. So does a copy that a taint of the node evicts.
func (s *Store) removeIfExpired(ctx context.Context, name string) error {
	defer s.changes.Lock(name)()

	// These are read under the image's lock in s.changes, because a load may just have brought the image back.
	s.mu.Lock()
	neededAt, isKnown := s.catalog.neededAt[name]
	_, isDeleted := s.catalog.deleted[name]
	isEvicted := slices.Contains(api.Deref(s.catalog.images[name]).Status.Evicted, s.cfg.Node)
	s.mu.Unlock()

	// neededAt is only in memory, so the day begins again after a restart.
	if !isKnown {
		s.markNeeded(name)
	}

	isExpired := isKnown && time.Since(neededAt) >= api.ImageRetention
	if !isExpired && !isDeleted && !isEvicted {
		return nil
	}

	if err := s.rt.RemoveImage(ctx, name); err != nil {
		return err
	}

	s.removeRecord(name)
	s.cfg.Log.Info("removed a loaded image that the node no longer needs", "image", name)

	return nil
}
