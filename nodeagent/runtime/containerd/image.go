//go:build linux

package containerd

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"sync"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/errdefs"
	"github.com/containerd/platforms"
	"github.com/distribution/reference"

	"github.com/clusterd/terraform-provider-clusterd/internal/registry"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// imageStore manages the images of the node.
type imageStore struct {
	client     *client.Client
	registries *registry.Client
	described  sync.Map // runtime.Image without its reference, by digest
}

// image returns an image by its reference. A reference with a digest also finds the image
// under other tags of the same repository.
func (s *imageStore) image(ctx context.Context, name string) (client.Image, error) {
	ref, err := registry.Normalize(name)
	if err != nil {
		return nil, err
	}

	i, err := s.client.GetImage(ctx, ref.String())
	if err == nil {
		return i, nil
	}

	if !errdefs.IsNotFound(err) {
		return nil, fmt.Errorf("image %s: %w", name, err)
	}

	if digested, ok := ref.(reference.Digested); ok {
		same, err := s.client.ListImages(ctx, "target.digest=="+digested.Digest().String())
		if err != nil {
			return nil, fmt.Errorf("image %s: %w", name, err)
		}

		for _, i := range same {
			if have, err := registry.Normalize(i.Name()); err == nil && have.Name() == ref.Name() {
				return i, nil
			}
		}
	}

	return nil, fmt.Errorf("image %s: %w", name, runtime.ErrNotFound)
}

// describe returns an image's metadata. It only depends on the digest, so it is cached.
func (s *imageStore) describe(ctx context.Context, i client.Image) (runtime.Image, error) {
	digest := i.Target().Digest.String()
	if cached, ok := s.described.Load(digest); ok {
		d := cached.(runtime.Image)
		d.Reference = i.Name()

		return d, nil
	}

	spec, err := i.Spec(ctx)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("image %s: %w", i.Name(), err)
	}

	size, err := i.Size(ctx)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("image %s: %w", i.Name(), err)
	}

	d := runtime.Image{
		Reference:  i.Name(),
		Digest:     digest,
		Size:       size,
		StopSignal: spec.Config.StopSignal,
		Env:        spec.Config.Env,
	}
	s.described.Store(digest, d)

	return d, nil
}

// Images returns the images of the node. It leaves out images that cannot be read, such
// as those for another platform.
func (s *imageStore) Images(ctx context.Context) ([]runtime.Image, error) {
	all, err := s.client.ListImages(ctx)
	if err != nil {
		return nil, fmt.Errorf("list images: %w", err)
	}

	var out []runtime.Image
	for _, i := range all {
		d, err := s.describe(ctx, i)
		if errdefs.IsNotFound(err) {
			continue
		}

		if err != nil {
			return nil, fmt.Errorf("list images: %w", err)
		}

		out = append(out, d)
	}

	return out, nil
}

// Image returns one image.
func (s *imageStore) Image(ctx context.Context, name string) (runtime.Image, error) {
	i, err := s.image(ctx, name)
	if err != nil {
		return runtime.Image{}, err
	}

	return s.describe(ctx, i)
}

// RemoveImage deletes an image. containerd's garbage collection then removes the layers
// that no other image uses.
func (s *imageStore) RemoveImage(ctx context.Context, name string) error {
	i, err := s.image(ctx, name)
	if errors.Is(err, runtime.ErrNotFound) {
		return nil
	}

	if err == nil {
		err = s.client.ImageService().Delete(ctx, i.Name(), images.SynchronousDelete())
	}

	if err != nil && !errdefs.IsNotFound(err) {
		return fmt.Errorf("remove image %s: %w", name, err)
	}

	return nil
}

// Import adds the named images of an OCI layout tar and unpacks them.
func (s *imageStore) Import(ctx context.Context, tar io.Reader) ([]runtime.Image, error) {
	removeUnused, err := s.nameByDigest(ctx)
	if err != nil {
		return nil, fmt.Errorf("import images: %w", err)
	}
	defer removeUnused()

	got, err := s.client.Import(ctx, tar, client.WithImageRefTranslator(fullName))
	if err != nil {
		return nil, fmt.Errorf("import images: %w", err)
	}

	if len(got) == 0 {
		return nil, errors.New("import images: the archive has no named image: add the annotation io.containerd.image.name to the manifests in its index.json")
	}

	var out []runtime.Image
	for _, record := range got {
		if record, err = s.normalizeName(ctx, record); err != nil {
			return nil, fmt.Errorf("import image %s: %w", record.Name, err)
		}

		i := client.NewImageWithPlatform(s.client, record, platforms.Default())
		if err := i.Unpack(ctx, snapshotter); err != nil {
			return nil, fmt.Errorf("import image %s: %w", record.Name, err)
		}

		d, err := s.describe(ctx, i)
		if err != nil {
			return nil, fmt.Errorf("import %w", err)
		}

		out = append(out, d)
	}

	return out, nil
}

// nameByDigest adds a name with the digest to each image. An import may take the original
// name, but pods that were created with the old image may have to restart. removeUnused
// removes the names of images that have kept their original name.
func (s *imageStore) nameByDigest(ctx context.Context) (removeUnused func(), err error) {
	store := s.client.ImageService()

	all, err := store.List(ctx)
	if err != nil {
		return nil, err
	}

	created := map[string]images.Image{}
	for _, i := range all {
		ref, err := registry.Normalize(i.Name)
		if err != nil {
			continue // not created by clusterd
		}

		byDigest, err := reference.WithDigest(reference.TrimNamed(ref), i.Target.Digest)
		if err != nil {
			return nil, err
		}

		switch _, err := store.Create(ctx, images.Image{Name: byDigest.String(), Target: i.Target, Labels: i.Labels}); {
		case err == nil:
			created[byDigest.String()] = i
		case !errdefs.IsAlreadyExists(err):
			return nil, err
		}
	}

	return func() {
		ctx := context.WithoutCancel(ctx)
		for name, i := range created {
			if current, err := store.Get(ctx, i.Name); err == nil && current.Target.Digest == i.Target.Digest {
				_ = store.Delete(ctx, name) // an unused name does no harm
			}
		}
	}, nil
}

// fullName returns the name of an image in an archive, or "" if it is only a tag.
func fullName(name string) string {
	if !strings.ContainsAny(name, "/:") {
		return ""
	}

	return name
}

// normalizeName changes the name of an imported image to its normalized reference.
func (s *imageStore) normalizeName(ctx context.Context, i images.Image) (images.Image, error) {
	ref, err := registry.Normalize(i.Name)
	if err != nil || ref.String() == i.Name {
		return i, err
	}

	old := i.Name

	i.Name = ref.String()
	store := s.client.ImageService()
	renamed, err := store.Create(ctx, i)
	if errdefs.IsAlreadyExists(err) {
		renamed, err = store.Update(ctx, i, "target")
	}

	if err != nil {
		return i, err
	}

	return renamed, store.Delete(ctx, old)
}
