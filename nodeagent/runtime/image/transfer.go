package image

import (
	"context"
	"fmt"
	"io"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Receive adds a loaded image from an archive. reference is its api.NameOnNodes, and omitted has the layers that
// the archive may lack.
func (s *Store) Receive(ctx context.Context, reference string, omitted []string, tar io.Reader) (runtime.Image, error) {
	ref, err := api.ParseImage(reference)
	if err != nil || ref.Digest == "" || !api.IsNameOnNodes(reference) {
		return runtime.Image{}, fmt.Errorf("%.600q is not the name of a loaded image", reference)
	}

	defer s.changes.Lock(reference)()

	// The server has created the object again, although its event may not be here yet.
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
	archive, err := s.cfg.Cluster.OpenLoaded(ctx, loaded)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("%w: %w", runtime.ErrUnavailable, err)
	}
	defer archive.Close()

	body := &progressReader{Reader: archive, total: loaded.Spec.Size, setProgress: f.Progress}

	return s.Receive(ctx, api.NameOnNodes(loaded), nil, body)
}

// copyPulled gets an image from a node that has pulled it. That needs a digest, because other nodes are not trusted
// to resolve a tag. It returns runtime.ErrNotFound if no node sends the image.
func (s *Store) copyPulled(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	ref, err := api.ParseImage(f.Reference)
	if err != nil || ref.Digest == "" || s.cfg.Cluster == nil {
		return runtime.Image{}, runtime.ErrNotFound
	}

	archive, err := s.cfg.Cluster.OpenPulled(ctx, f)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("%w: %w", runtime.ErrNotFound, err)
	}
	defer archive.Close()

	img, err := s.rt.Receive(ctx, runtime.Transfer{Reference: f.Reference, Digest: ref.Digest, IsPulled: true}, archive)
	if err != nil {
		return img, err
	}

	s.recordAccess(img, f)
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
// pull. Export calls begin before the first byte.
func (s *Store) Export(ctx context.Context, reference, grant string, begin func() io.Writer) error {
	img, err := s.rt.Image(ctx, reference)
	if err != nil {
		return err
	}

	if !api.IsNameOnNodes(reference) && !s.allows(img, grantKey(grant)) {
		return fmt.Errorf("image %s: %w: this node has it only as a private image", reference, runtime.ErrNotFound)
	}

	return s.rt.Export(ctx, img.Reference, begin())
}
