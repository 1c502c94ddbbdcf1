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
		w := &pullProgress{store: s.client.ContentStore()}
		opts = append(opts, client.WithImageHandlerWrapper(w.wrap))
		defer w.report(ctx, f.Progress)()
	}

	i, err := s.client.Pull(ctx, ref.String(), opts...)
	if ctx.Err() != nil {
		return runtime.Image{}, fmt.Errorf("pull %s: %w", ref, ctx.Err())
	}

	if err != nil {
		return runtime.Image{}, fmt.Errorf("pull %s: %w", ref, registryError(resolver.Explain(err)))
	}

	return s.describe(ctx, i)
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
	t := registry.ClassifyError(err)
	kind := runtime.ErrUnavailable
	if t.Denied {
		kind = runtime.ErrRefused
	}

	return fmt.Errorf("%w: %w", kind, t)
}

// pullProgress has the parts of an image that is being pulled.
type pullProgress struct {
	store content.Store

	mu    sync.Mutex
	parts map[string]ocispec.Descriptor // by key of their download
}

// wrap records every part that is requested.
func (w *pullProgress) wrap(next images.Handler) images.Handler {
	return images.HandlerFunc(func(ctx context.Context, d ocispec.Descriptor) ([]ocispec.Descriptor, error) {
		w.mu.Lock()
		if w.parts == nil {
			w.parts = map[string]ocispec.Descriptor{}
		}

		w.parts[remotes.MakeRefKey(ctx, d)] = d
		w.mu.Unlock()

		return next.Handle(ctx, d)
	})
}

// progressInterval is the time between two reports of progress.
const progressInterval = 500 * time.Millisecond

// report reports the progress until the returned function is called.
func (w *pullProgress) report(ctx context.Context, progress func(done, total int64)) (stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	ended := make(chan struct{})
	go func() {
		defer close(ended)

		for t := time.NewTicker(progressInterval); ; {
			select {
			case <-ctx.Done():
				t.Stop()
				return
			case <-t.C:
				if done, total, err := w.count(ctx); err == nil && total > 0 {
					progress(done, total)
				}
			}
		}
	}()

	return func() { cancel(); <-ended }
}

func (w *pullProgress) count(ctx context.Context) (done, total int64, err error) {
	active, err := w.store.ListStatuses(ctx, "")
	if err != nil {
		return 0, 0, err
	}

	offset := map[string]int64{}
	for _, s := range active {
		offset[s.Ref] = s.Offset
	}

	w.mu.Lock()
	defer w.mu.Unlock()

	for key, d := range w.parts {
		total += d.Size
		if at, fetching := offset[key]; fetching {
			done += at
		} else if _, err := w.store.Info(ctx, d.Digest); err == nil {
			done += d.Size
		}
	}

	return done, total, nil
}
