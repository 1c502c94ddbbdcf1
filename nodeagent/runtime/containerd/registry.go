//go:build linux

package containerd

import (
	"context"
	"fmt"
	"sync"
	"time"

	client "github.com/containerd/containerd/v2/client"
	"github.com/containerd/containerd/v2/core/content"
	"github.com/containerd/containerd/v2/core/images"
	"github.com/containerd/containerd/v2/core/remotes"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"

	"github.com/clusterd/terraform-provider-clusterd/internal/registry"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Pull pulls an image from its registry and unpacks it. An unreachable registry is an
// error after a few seconds. The transfer itself is only limited by ctx.
func (s *imageStore) Pull(ctx context.Context, f runtime.Fetch) (runtime.Image, error) {
	ref, err := registry.Normalize(f.Reference)
	if err != nil {
		return runtime.Image{}, fmt.Errorf("%w: %w", runtime.ErrUnavailable, err)
	}

	resolver := s.registries.NewResolver(registry.Credentials(f.Credentials))
	opts := []client.RemoteOpt{
		client.WithPullUnpack,
		client.WithPullSnapshotter(snapshotter),
		client.WithResolver(resolver),
	}
	if f.Progress != nil {
		progress := &pullProgress{store: s.client.ContentStore()}
		opts = append(opts, client.WithImageHandlerWrapper(progress.wrap))

		stopReports := progress.report(ctx, f.Progress)
		defer stopReports()
	}

	image, err := s.client.Pull(ctx, ref.String(), opts...)
	if ctx.Err() != nil {
		return runtime.Image{}, fmt.Errorf("pull %s: %w", ref, ctx.Err())
	}

	if err != nil {
		return runtime.Image{}, fmt.Errorf("pull %s: %w", ref, registryError(resolver.Explain(err)))
	}

	return s.describe(ctx, image)
}

// Resolve returns the digest of an image in its registry.
func (s *imageStore) Resolve(ctx context.Context, f runtime.Fetch) (string, error) {
	digest, err := s.registries.ResolveDigest(ctx, f.Reference, registry.Credentials(f.Credentials))
	if err != nil {
		return "", fmt.Errorf("resolve %s: %w", f.Reference, registryError(err))
	}

	return digest, nil
}

// registryError converts an error of the registry to ErrUnavailable or ErrRefused.
func registryError(err error) error {
	cause := registry.ClassifyError(err)

	kind := runtime.ErrUnavailable
	if cause.Denied {
		kind = runtime.ErrRefused
	}

	return fmt.Errorf("%w: %w", kind, cause)
}

// pullProgress has the parts of an image that is being pulled.
type pullProgress struct {
	store content.Store

	mu    sync.Mutex
	parts map[string]ocispec.Descriptor // by key of their download
}

// wrap records every part that is requested.
func (p *pullProgress) wrap(next images.Handler) images.Handler {
	return images.HandlerFunc(func(ctx context.Context, part ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		p.mu.Lock()
		if p.parts == nil {
			p.parts = map[string]ocispec.Descriptor{}
		}

		p.parts[remotes.MakeRefKey(ctx, part)] = part
		p.mu.Unlock()

		return next.Handle(ctx, part)
	})
}

// progressInterval is the time between two reports of progress.
const progressInterval = 500 * time.Millisecond

// report reports the progress until the returned function is called.
func (p *pullProgress) report(ctx context.Context, progress func(done, total int64)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})

	go func() {
		defer close(ended)

		for wait.Sleep(ctx, progressInterval) == nil {
			if done, total, err := p.count(ctx); err == nil && total > 0 {
				progress(done, total)
			}
		}
	}()

	return func() {
		cancel()
		<-ended
	}
}

func (p *pullProgress) count(ctx context.Context) (done, total int64, err error) {
	active, err := p.store.ListStatuses(ctx, "")
	if err != nil {
		return 0, 0, err
	}

	offset := map[string]int64{}
	for _, s := range active {
		offset[s.Ref] = s.Offset
	}

	p.mu.Lock()
	defer p.mu.Unlock()

	for key, part := range p.parts {
		total += part.Size
		if at, fetching := offset[key]; fetching {
			done += at
		} else if _, err := p.store.Info(ctx, part.Digest); err == nil {
			done += part.Size
		}
	}

	return done, total, nil
}
