package image

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// A loaded image is one that a user has uploaded to the cluster, and a pulled one comes from a registry. Nodes copy
// both kinds from each other as archives, which omit the layers that the receiver has.

// Receive adds a loaded image from an archive. reference is its api.NameOnNodes, and omitted has the layers that
// the archive may lack.
func (s *Store) Receive(ctx context.Context, reference string, omitted []string, tar io.Reader) (runtime.Image, error) {
	ref, err := api.ParseImage(reference)
	if err != nil || ref.Digest == "" || !api.IsNameOnNodes(reference) {
		return runtime.Image{}, fmt.Errorf("%.600q is not the name of a loaded image", reference)
	}

	defer s.changes.Lock(reference)()

	// If the Image object was deleted, the server has created it again, although that event may not be here yet.
	s.mu.Lock()
	delete(s.catalog.deleted, reference)
	s.mu.Unlock()

	img, err := s.rt.Receive(ctx, runtime.Transfer{Reference: reference, Digest: ref.Digest, Omitted: omitted}, tar)
	if err != nil {
		return img, err
	}

	s.markNeeded(reference)
	s.cfg.Log.Info("loaded image received", "image", reference)
	s.wake.Notify()

	return img, nil
}

// copyLoaded gets a loaded image from a node that has it.
func (s *Store) copyLoaded(ctx context.Context, f runtime.Fetch, loaded *api.Image) (runtime.Image, error) {
	namespace := loaded.Meta.Namespace

	// Images with the same base layer are copied one at a time. A new node needs all its images at once, and would
	// otherwise get that layer once for each.
	if layers := loaded.Spec.Layers; len(layers) > 0 {
		defer s.changes.Lock(namespace + " " + layers[0])()
	}

	// The copy may use the layers of public pulled images, and of loaded images that the namespace may use.
	present := s.listLayers(ctx, func(img runtime.Image) bool {
		if !api.IsNameOnNodes(img.Reference) {
			return s.allows(img, anonymous)
		}

		s.mu.Lock()
		defer s.mu.Unlock()

		object := s.catalog.images[img.Reference]

		return object != nil && api.CanUseImage(namespace, object)
	})
	present = slices.DeleteFunc(present, func(layer string) bool { return !slices.Contains(loaded.Spec.Layers, layer) })

	return copyWithout(ctx, present, func(omit []string) (runtime.Image, error) {
		archive, err := s.cfg.Cluster.OpenLoaded(ctx, loaded, f.Ticket, omit)
		if err != nil {
			return runtime.Image{}, fmt.Errorf("%w: %w", runtime.ErrUnavailable, noSourceError{err})
		}
		defer archive.Close()

		body := &progressReader{Reader: archive, total: loaded.Spec.Size, setProgress: f.Progress}

		return s.Receive(ctx, api.NameOnNodes(loaded), omit, body)
	})
}

// listLayers returns the layers of the node's images that a copy may use. With those of other teams, its duration
// would tell what they run, and a hostile source could hand their files to whoever names a digest.
func (s *Store) listLayers(ctx context.Context, canUse func(runtime.Image) bool) (layers []string) {
	local, _ := s.rt.Images(ctx) // without them, everything is copied

	for _, img := range local {
		if canUse(img) {
			layers = append(layers, img.Layers...)
		}
	}

	slices.Sort(layers)

	return slices.Compact(layers)
}

// noSourceError means that no node has begun to send an image.
type noSourceError struct{ error }

func (e noSourceError) Unwrap() error { return e.error }

// copyWithout calls get with the layers to omit. If the archive is of no use, it gets the whole image: the node's
// own layers may be damaged, or have been removed meanwhile.
func copyWithout(
	ctx context.Context, present []string, get func(omit []string) (runtime.Image, error),
) (runtime.Image, error) {
	const maxOmitted = 128 // more do not fit into the headers of a request

	img, err := get(present[:min(len(present), maxOmitted)])
	if err == nil || len(present) == 0 || ctx.Err() != nil || errors.As(err, new(noSourceError)) {
		return img, err
	}

	return get(nil)
}

// copyPulled gets an image from a node that has pulled it. That needs a digest, because other nodes are not trusted
// to resolve a tag. It returns runtime.ErrNotFound if no node sends the image.
func (s *Store) copyPulled(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	ref, err := api.ParseImage(f.Reference)
	if err != nil || ref.Digest == "" || s.cfg.Cluster == nil {
		return runtime.Image{}, runtime.ErrNotFound
	}

	// The manifest is not known yet. Other releases from its repository are most likely to have its layers.
	present := s.listLayers(ctx, func(img runtime.Image) bool {
		other, err := api.ParseImage(img.Reference)
		return err == nil && other.Name() == ref.Name() && s.allowsFetch(img, f)
	})

	img, err := copyWithout(ctx, present, func(omit []string) (runtime.Image, error) {
		archive, err := s.cfg.Cluster.OpenPulled(ctx, f, omit)
		if err != nil {
			return runtime.Image{}, fmt.Errorf("%w: %w", runtime.ErrNotFound, noSourceError{err})
		}
		defer archive.Close()

		transfer := runtime.Transfer{
			Reference: f.Reference,
			Digest:    ref.Digest,
			Omitted:   omit,
			IsPulled:  true,
			Held:      f.Held,
		}

		return s.rt.Receive(ctx, transfer, archive)
	})
	if err != nil {
		return img, err
	}

	s.recordCopy(img, f)
	s.cfg.Log.Info("image copied from another node", "image", img.Reference)

	return img, nil
}

// progressReader reports how much of an archive has been read.
type progressReader struct {
	io.Reader
	total, done int64
	setProgress func(done, total int64)
}

func (r *progressReader) Read(b []byte) (int, error) {
	n, err := r.Reader.Read(b)
	r.done += int64(n)
	r.setProgress(min(r.done, r.total), r.total)

	return n, err
}

// Export writes an image for another node. A private image needs a grant with which its registry has accepted a
// pull. Export calls begin before the first byte, and leaves out the layers to omit.
// A grant identifies a pull secret, see api.PullGrant and api.DefaultPullGrant.
func (s *Store) Export(ctx context.Context, reference string, grants, omit []string, begin func() io.Writer) error {
	img, err := s.rt.Image(ctx, reference)
	if err != nil {
		return err
	}

	isGranted := func(grant string) bool { return s.allows(img, grantKey(grant)) }

	// IsNameOnNodes recognizes a loaded image. It has no registry, so grants do not apply to it.
	if !api.IsNameOnNodes(reference) && !slices.ContainsFunc(grants, isGranted) {
		return fmt.Errorf("image %s: %w: this node has it only as a private image", reference, runtime.ErrNotFound)
	}

	return s.rt.Export(ctx, img.Reference, omit, begin())
}
