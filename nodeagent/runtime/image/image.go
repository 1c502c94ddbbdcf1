// Package image provides the images of a node. It pulls them from registries, imports
// those that are loaded by hand, and gets those from the nodes that have them. It removes
// unused images when the disk fills up.
//
// Invariants:
//   - An image is pulled once, however many pods of a namespace wait for it.
//   - Only a few images are pulled at a time, but no namespace waits for the pulls of another.
//   - An image that is on the node is used without asking a registry, unless the pod's
//     policy requires that. So pods start without a registry.
//   - An image that was pulled with credentials is only available to pods whose
//     credentials the registry has accepted for it.
//   - An image that was loaded by hand is never removed automatically, because it could
//     not be pulled again.
package image

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/slots"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// maxParallelPulls is how many images are pulled at a time. More would only make each
// slower. Beyond that, each namespace can pull one.
const maxParallelPulls = 3

// Pull policies of pods.
const (
	IfAbsent = "if_absent"
	Always   = "always"
	Never    = "never"
)

// Config has the settings of a Store. Only Runtime is required.
type Config struct {
	Runtime runtime.Runtime
	Path    string       // file with data about the images; empty: kept in memory
	Log     hclog.Logger // may be nil

	// ImageAdded is called after images were loaded by hand. May be nil.
	ImageAdded func()

	Disk  func() (used, size int64, err error) // usage of the images' disk in bytes; nil: images are never removed
	InUse func() []string                      // references of the images that pods of the node need

	// FetchLoaded returns an image that was loaded into other nodes by hand, or nil if
	// there is none. May be nil.
	FetchLoaded func(ctx context.Context, reference string) (*Archive, error)
}

// Store has the images of the node. Use New.
type Store struct {
	cfg   Config
	rt    runtime.Runtime
	slots slots.Pool

	mu      sync.Mutex
	pulls   map[string]*pull // by pullKey
	records records
}

// pull is a pull in progress. All callers that need the same image wait for it.
type pull struct {
	done      chan struct{}
	img       runtime.Image
	err       error
	callers   []runtime.Fetch
	isWaiting bool // for a slot
}

// New returns a Store for the images of a runtime.
func New(cfg Config) *Store {
	if cfg.Log == nil {
		cfg.Log = hclog.NewNullLogger()
	}

	return &Store{
		cfg:     cfg,
		rt:      cfg.Runtime,
		slots:   slots.Pool{Size: maxParallelPulls, PerNamespace: maxParallelPulls},
		pulls:   map[string]*pull{},
		records: loadRecords(cfg.Path, cfg.Log),
	}
}

// Ensure returns an image. It pulls the image if the node does not have it, or if the
// policy requires that.
func (s *Store) Ensure(ctx context.Context, f runtime.Fetch, policy string) (runtime.Image, error) {
	for {
		img, isUsable, err := s.findLocal(ctx, f, policy)
		if err != nil || isUsable {
			return img, err
		}

		p, isNew := s.joinPull(f)
		if isNew {
			p.img, p.err = s.pull(ctx, f, policy, p)
			s.finishPull(f, p)

			return p.img, p.err
		}

		if f.Waiting != nil && s.isWaiting(p) {
			f.Waiting(true)
		}

		select {
		case <-ctx.Done():
			return runtime.Image{}, ctx.Err()
		case <-p.done:
		}

		// If the caller that pulled the image was cancelled, this one tries itself.
		if !errors.Is(p.err, context.Canceled) {
			return p.img, p.err
		}
	}
}

// findLocal returns the image on the node, and whether it can be used. Without an error, one that cannot be
// used must be pulled.
func (s *Store) findLocal(ctx context.Context, f runtime.Fetch, policy string) (runtime.Image, bool, error) {
	img, err := s.rt.Image(ctx, f.Reference)
	switch {
	case errors.Is(err, runtime.ErrNotFound) && policy == Never:
		return img, false, fmt.Errorf("image %s: %w: it is not on the node, and the pod has pull = never",
			f.Reference, runtime.ErrUnavailable)
	case errors.Is(err, runtime.ErrNotFound):
		return img, false, nil
	case err != nil:
		return img, false, err
	}

	isCurrent, err := s.revalidate(ctx, img, f, policy)
	if err != nil || !isCurrent {
		return runtime.Image{}, false, err
	}

	s.recordUse(img.Reference)

	return img, true, nil
}

// Lookup returns an image that is on the node and may be used without asking a registry.
// Otherwise it returns runtime.ErrNotFound.
func (s *Store) Lookup(ctx context.Context, f runtime.Fetch, policy string) (runtime.Image, error) {
	img, err := s.rt.Image(ctx, f.Reference)
	if err != nil {
		return img, err
	}

	if policy == Always || !s.allows(img, f.Credentials) {
		return img, fmt.Errorf("image %s: %w, or needs to be confirmed by its registry",
			f.Reference, runtime.ErrNotFound)
	}

	s.recordUse(img.Reference)

	return img, nil
}

func (s *Store) allows(img runtime.Image, c runtime.Credentials) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return s.records.allows(img, keyOf(c))
}

// revalidate reports whether an image on the node can be used. It asks the registry if the
// policy requires that, or if the registry has not accepted these credentials for the
// image yet.
func (s *Store) revalidate(ctx context.Context, img runtime.Image, f runtime.Fetch, policy string) (bool, error) {
	if policy != Always && s.allows(img, f.Credentials) {
		return true, nil
	}

	digest, err := s.rt.Resolve(ctx, runtime.Fetch{Reference: f.Reference, Credentials: f.Credentials})
	if err != nil {
		return false, err
	}

	if digest == img.Digest {
		s.recordAccess(img, f.Credentials)
	}

	// With another digest the tag has moved. Pulling the new image shows whether these
	// credentials are valid for it.
	return digest == img.Digest, nil
}

// keyOf identifies credentials without revealing them.
func keyOf(c runtime.Credentials) string {
	if c == (runtime.Credentials{}) {
		return anonymous
	}

	sum := sha256.Sum256([]byte(c.Username + "\x00" + c.Password))

	return hex.EncodeToString(sum[:])
}

func pullKey(f runtime.Fetch) string {
	return f.Namespace + " " + f.Reference + " " + keyOf(f.Credentials)
}

// joinPull returns the pull of an image. If there is none, it creates one, which the
// caller must carry out.
func (s *Store) joinPull(f runtime.Fetch) (p *pull, isNew bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	p = s.pulls[pullKey(f)]
	isNew = p == nil
	if isNew {
		p = &pull{done: make(chan struct{})}
		s.pulls[pullKey(f)] = p
	}

	p.callers = append(p.callers, f)

	return p, isNew
}

func (s *Store) isWaiting(p *pull) bool {
	s.mu.Lock()
	defer s.mu.Unlock()

	return p.isWaiting
}

// setWaiting reports to the callers of a pull when it starts or ends to wait for a slot.
func (s *Store) setWaiting(p *pull, isWaiting bool) {
	s.mu.Lock()
	hasChanged := p.isWaiting != isWaiting
	p.isWaiting = isWaiting
	callers := slices.Clone(p.callers)
	s.mu.Unlock()

	for _, caller := range callers {
		if hasChanged && caller.Waiting != nil {
			caller.Waiting(isWaiting)
		}
	}
}

// finishPull wakes the callers that wait for a pull.
func (s *Store) finishPull(f runtime.Fetch, p *pull) {
	s.mu.Lock()
	delete(s.pulls, pullKey(f))
	s.mu.Unlock()

	close(p.done)
}

// pull waits for a free slot, and gets an image. Unless the policy is Always, it first asks the nodes into which
// the image was loaded by hand.
func (s *Store) pull(ctx context.Context, f runtime.Fetch, policy string, p *pull) (runtime.Image, error) {
	release, err := s.slots.Acquire(ctx, f.Namespace, func() { s.setWaiting(p, true) })
	if err != nil {
		return runtime.Image{}, err
	}
	defer release()

	s.setWaiting(p, false)

	f.Progress = func(done, total int64) {
		s.mu.Lock()
		callers := slices.Clone(p.callers)
		s.mu.Unlock()

		for _, caller := range callers {
			if caller.Progress != nil {
				caller.Progress(done, total)
			}
		}
	}

	var loadedErr error
	if policy != Always {
		img, err := s.receive(ctx, f)
		if err == nil || ctx.Err() != nil {
			return img, err
		}

		if !errors.Is(err, runtime.ErrNotFound) {
			loadedErr = err
		}
	}

	img, err := s.rt.Pull(ctx, f)
	if err != nil && loadedErr != nil {
		return img, fmt.Errorf("%w; other nodes have it loaded by hand, but %w", err, loadedErr)
	}

	if err != nil {
		return img, err
	}

	s.recordAccess(img, f.Credentials)

	return img, nil
}

// List returns the images of the node.
func (s *Store) List(ctx context.Context) ([]runtime.Image, error) { return s.rt.Images(ctx) }

// Import adds the images of an OCI layout tar and returns them.
func (s *Store) Import(ctx context.Context, tar io.Reader) ([]runtime.Image, error) {
	imgs, err := s.rt.Import(ctx, tar)
	if err != nil {
		return nil, err
	}

	for _, img := range imgs {
		s.recordLoaded(img)
	}

	if s.cfg.ImageAdded != nil {
		s.cfg.ImageAdded()
	}

	return imgs, nil
}

// ErrInUse is the error for an image that a pod of the node needs.
var ErrInUse = errors.New("in use")

// Remove removes an image from the node, unless a pod needs it.
func (s *Store) Remove(ctx context.Context, reference string) error {
	img, err := s.rt.Image(ctx, reference)
	if err != nil {
		return err
	}

	if s.inUse(ctx)[img.Digest] {
		return fmt.Errorf("image %s: %w by a pod of the node", reference, ErrInUse)
	}

	if err := s.rt.RemoveImage(ctx, img.Reference); err != nil {
		return err
	}

	s.removeRecord(img.Reference)

	return nil
}

// inUse returns the digests of the images that pods of the node need.
func (s *Store) inUse(ctx context.Context) map[string]bool {
	used := map[string]bool{}
	if s.cfg.InUse == nil {
		return used
	}

	for _, ref := range s.cfg.InUse() {
		if img, err := s.rt.Image(ctx, ref); err == nil {
			used[img.Digest] = true
		}
	}

	return used
}
