package registry

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"time"

	"github.com/containerd/containerd/v2/core/remotes"
	ocispec "github.com/opencontainers/image-spec/specs-go/v1"
)

// Limits for the responses of a registry, which may be hostile.
const (
	maxHeaderSize  = 256 << 10
	maxTokenSize   = 1 << 20
	resolveTimeout = 2 * time.Minute

	// A download fails if it takes longer than progressTimeout for minProgress bytes.
	minProgress     = 256 << 10
	progressTimeout = time.Minute
)

var errTooSlow = &Error{Message: fmt.Sprintf("the registry sent less than %d KiB in a minute", minProgress>>10)}

// Resolve returns the descriptor of an image.
func (r *Resolver) Resolve(ctx context.Context, ref string) (string, ocispec.Descriptor, error) {
	ctx, cancel := context.WithTimeout(ctx, resolveTimeout)
	defer cancel()

	return r.resolver.Resolve(ctx, ref)
}

// Fetcher returns a fetcher for the parts of an image. Their downloads must keep a minimum rate.
func (r *Resolver) Fetcher(ctx context.Context, ref string) (remotes.Fetcher, error) {
	next, err := r.resolver.Fetcher(ctx, ref)
	return limitedFetcher{next}, err
}

type limitedFetcher struct{ next remotes.Fetcher }

// Fetch downloads a part of an image from its registry.
func (f limitedFetcher) Fetch(ctx context.Context, part ocispec.Descriptor) (io.ReadCloser, error) {
	// An image can name other URLs for a layer. containerd would request them with http.DefaultClient, which bypasses
	// the checks of package egress.
	part.URLs = nil // containerd requests them with http.DefaultClient

	ctx, cancel := context.WithCancelCause(ctx)

	body, err := f.next.Fetch(ctx, part)
	if err != nil {
		cancel(nil)
		return nil, err
	}

	return &download{
		body:     body,
		watchdog: time.AfterFunc(progressTimeout, func() { cancel(errTooSlow) }),
		cancel:   cancel,
		cause:    func() error { return context.Cause(ctx) },
	}, nil
}

// download is a body that fails if it is too slow.
type download struct {
	body     io.ReadCloser
	watchdog *time.Timer
	progress int // bytes since the watchdog was set
	cancel   context.CancelCauseFunc
	cause    func() error
}

func (d *download) Read(b []byte) (int, error) {
	n, err := d.body.Read(b)
	if err != nil && errors.Is(d.cause(), errTooSlow) {
		return n, errTooSlow // instead of "context canceled", which would not say why
	}

	d.progress += n
	if d.progress >= minProgress {
		d.progress = 0
		d.watchdog.Reset(progressTimeout)
	}

	return n, err
}

func (d *download) Close() error {
	defer d.cancel(nil)

	d.watchdog.Stop()

	return d.body.Close()
}

// tokenTransport limits the size of responses. containerd reads those of a token service into memory.
type tokenTransport struct{ next http.RoundTripper }

// RoundTrip sends a request.
func (t tokenTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	resp, err := t.next.RoundTrip(req)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxTokenSize)
	}

	return resp, err
}
