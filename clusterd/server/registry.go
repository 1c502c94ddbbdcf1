package server

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"net"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/registry"
)

// outageDuration is how long no request is sent to a registry that did not answer. Otherwise
// each write would wait for its timeout.
const outageDuration = time.Minute

// minOutageWait is how long a request whose context has ended must have waited for a registry to count as an outage.
// Otherwise one team could block a registry for all, with a request that has almost no time left.
const minOutageWait = 2 * time.Second

// registries resolves image references to digests, for the API server.
type registries struct {
	resolve     func(ctx context.Context, reference string, as registry.Credentials) (string, error)
	listVolumes func(ctx context.Context, reference string, as registry.Credentials) ([]string, error)
	// settingsTime returns when the settings for a registry last changed. It ends an outage.
	settingsTime func(registry string) time.Time

	mu      sync.Mutex
	outages map[string]outage              // by registry
	volumes map[[sha256.Size]byte][]string // by hash of the reference and the credentials
}

// outage describes a registry that did not answer.
type outage struct {
	until    time.Time
	settings time.Time // when the settings had changed last
	why      string
}

func newRegistries(dir string, cluster func() egress.Cluster) (*registries, error) {
	c, err := registry.New(dir, cluster)
	if err != nil {
		return nil, err
	}

	return &registries{
		resolve:      c.ResolveDigest,
		listVolumes:  c.ListVolumes,
		settingsTime: c.SettingsTime,
		outages:      map[string]outage{},
		volumes:      map[[sha256.Size]byte][]string{},
	}, nil
}

// errLocalRegistry is the error for registries on localhost.
var errLocalRegistry = errors.New(
	"cannot resolve images of a registry on localhost: it is a different one on each node",
)

// Digest returns the digest of an image.
func (r *registries) Digest(ctx context.Context, reference, username, password string) (digest string, err error) {
	err = r.ask(ctx, reference, func() (err error) {
		digest, err = r.resolve(ctx, reference, registry.Credentials{Username: username, Password: password})
		return err
	})

	return digest, err
}

// maxCachedImages limits the images whose volumes a server remembers.
const maxCachedImages = 4096

// ListVolumes returns the paths that an image declares with VOLUME. It remembers them, because registries count each
// request for a manifest as a pull.
// Entries never expire: most references have a digest, and the paths of a tag rarely change.
func (r *registries) ListVolumes(ctx context.Context, reference, username, password string) ([]string, error) {
	// With the credentials in the key, no team learns about a private image through the request of another.
	key := sha256.Sum256(fmt.Appendf(nil, "%q%q%q", reference, username, password))

	r.mu.Lock()
	paths, isKnown := r.volumes[key]
	r.mu.Unlock()

	if isKnown {
		return paths, nil
	}

	err := r.ask(ctx, reference, func() (err error) {
		paths, err = r.listVolumes(ctx, reference, registry.Credentials{Username: username, Password: password})
		return err
	})
	if err != nil {
		return nil, err
	}

	r.mu.Lock()
	defer r.mu.Unlock()

	if len(r.volumes) == maxCachedImages {
		clear(r.volumes)
	}

	r.volumes[key] = paths

	return paths, nil
}

// ask calls send, which queries the registry of an image. During an outage of the registry, it returns the error of
// the last request instead.
func (r *registries) ask(ctx context.Context, reference string, send func() error) error {
	ref, err := api.ParseImage(reference)
	if err != nil {
		return err
	}

	if isLocalRegistry(ref.Registry) {
		return errLocalRegistry
	}

	settings := r.settingsTime(ref.Registry)
	if why := r.getOutage(ref.Registry, settings, time.Now()); why != "" {
		return errors.New(why)
	}

	start := time.Now()

	err = send()
	failure, ok := errors.AsType[*registry.Error](err)
	if !ok {
		return err
	}

	why := ref.Registry + ": " + failure.Message

	hadEnoughTime := ctx.Err() == nil || time.Since(start) >= minOutageWait
	if failure.Unreachable && hadEnoughTime {
		r.setOutage(ref.Registry, outage{until: time.Now().Add(outageDuration), settings: settings, why: why})
	}

	switch {
	case failure.NotFound:
		return api.Errorf(api.NotFound, "%s", why)
	case failure.Denied:
		return api.Errorf(api.Denied, "%s", why)
	case failure.Advice != "" && !failure.Unreachable:
		// An unreachable registry gets no advice, because the nodes may reach it although the servers do not.
		why += "; " + failure.Advice
	}

	return errors.New(why)
}

func (r *registries) setOutage(host string, o outage) {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.outages[host] = o
}

// getOutage returns the error of a registry with an outage; empty if there is none. It removes
// outages that have expired.
func (r *registries) getOutage(host string, settings, now time.Time) string {
	r.mu.Lock()
	defer r.mu.Unlock()

	maps.DeleteFunc(r.outages, func(_ string, o outage) bool { return !now.Before(o.until) })

	if o := r.outages[host]; o.settings.Equal(settings) {
		return o.why
	}

	return ""
}

// isLocalRegistry reports whether the host of a registry is localhost.
func isLocalRegistry(host string) bool {
	if h, _, err := net.SplitHostPort(host); err == nil {
		host = h
	}

	ip := net.ParseIP(host)

	// A connection to 0.0.0.0 or :: also reaches the local machine.
	return host == "localhost" || ip.IsLoopback() || ip.IsUnspecified()
}
