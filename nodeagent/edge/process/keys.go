//go:build linux

package process

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"path/filepath"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

const fetchTimeout = 5 * time.Second

// keyPair is the certificate of a route with its private key.
type keyPair struct {
	api.EdgeKeys
	RouteUID    string `json:"route_uid"`
	Fingerprint string `json:"fingerprint"`          // in the route's status when the pair was fetched
	ChainHash   string `json:"chain_hash,omitempty"` // likewise
}

// isOf reports whether the route may be served with the pair. The previous certificate is served
// until the next one has been fetched.
func (p *keyPair) isOf(r *api.Route) bool {
	return p != nil && p.RouteUID == r.Meta.UID && r.Status.Certificate != nil
}

// isCurrent reports whether the route needs no other pair.
func (p *keyPair) isCurrent(r *api.Route) bool {
	certificate := r.Status.Certificate
	if certificate == nil {
		return true
	}

	return p.isOf(r) && p.Fingerprint == certificate.Fingerprint && p.ChainHash == certificate.ChainHash
}

func fetchKeyPair(ctx context.Context, c *client.Client, r *api.Route) (*keyPair, error) {
	certificate := r.Status.Certificate
	pair := &keyPair{RouteUID: r.Meta.UID, Fingerprint: certificate.Fingerprint, ChainHash: certificate.ChainHash}
	path := client.Path(api.Routes.Info(), r.Meta.Namespace, r.Meta.Name) + "/certificate"

	return pair, c.Call(ctx, http.MethodGet, path, nil, nil, &pair.EdgeKeys)
}

// routeSecret is a pointer to something of a route that only edges may read. Its methods accept nil.
type routeSecret interface {
	comparable
	isOf(*api.Route) bool
	isCurrent(*api.Route) bool
}

// selectSecrets returns the secrets with which the routes may be served.
func selectSecrets[S routeSecret](routes map[string]*api.Route, all map[string]S) map[string]S {
	selected := map[string]S{}
	for key, r := range routes {
		if all[key].isOf(r) {
			selected[key] = all[key]
		}
	}

	return selected
}

// areCurrent reports whether no route needs another secret.
func areCurrent[S routeSecret](routes map[string]*api.Route, secrets map[string]S) bool {
	for key, r := range routes {
		if !secrets[key].isCurrent(r) {
			return false
		}
	}

	return true
}

// secretFile has one kind of secrets on disk, by route. The file exists exactly while the node serves routes. After
// a reboot without servers, the existence of the key pairs' file therefore decides whether to start the edge.
type secretFile[S routeSecret] struct {
	noun  string // in errors
	fetch func(context.Context, *client.Client, *api.Route) (S, error)
	saved map[string]S // nil: the file does not exist

	journal statefile.Journal[S]
}

func (c Config) keyFile() secretFile[*keyPair] {
	return secretFile[*keyPair]{
		journal: statefile.Journal[*keyPair]{Path: filepath.Join(c.DataDir, "keys.json")},
		noun:    "certificate",
		fetch:   fetchKeyPair,
	}
}

func (c Config) trustFile() secretFile[*trust] {
	return secretFile[*trust]{
		journal: statefile.Journal[*trust]{Path: filepath.Join(c.DataDir, "trust.json")},
		noun:    "users and certificate authorities",
		fetch:   fetchTrust,
	}
}

func (f *secretFile[S]) load() (err error) {
	if f.saved, err = f.journal.Read(); err != nil {
		f.saved = map[string]S{} // the file exists
	}

	return err
}

// save writes the secrets if they have changed. Nil removes the file.
func (f *secretFile[S]) save(secrets map[string]S) error {
	if secrets == nil {
		f.saved = nil
		return statefile.Remove(f.journal.Path)
	}

	// A missing file is created even for no secrets, because its existence shows that the node serves routes.
	if f.saved != nil && maps.Equal(secrets, f.saved) {
		return nil
	}

	// Write appends to the file, and so leaves old values in it. A private key or password hash that was removed or
	// replaced must not stay on the disk, so the whole file is rewritten in that case.
	isStale := func(key string) bool { return secrets[key] != f.saved[key] }

	write := f.journal.Write
	if f.saved == nil || slices.ContainsFunc(slices.Collect(maps.Keys(f.saved)), isStale) {
		write = f.journal.Replace
	}

	if err := write(secrets); err != nil {
		return err
	}

	f.saved = secrets

	return nil
}

// fetchChanged returns the secrets of the routes, or nil without routes. It fetches those that have
// changed. If that fails for a route, it adds the error to errs, and the result has the previous secret.
func (f *secretFile[S]) fetchChanged(
	ctx context.Context, c *client.Client, routes map[string]*api.Route, previous map[string]S, errs map[string]error,
) map[string]S {
	if len(routes) == 0 {
		return nil
	}

	secrets := selectSecrets(routes, previous)
	for key, r := range routes {
		if secrets[key].isCurrent(r) {
			continue
		}

		ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
		secret, err := f.fetch(ctx, c, r)

		cancel()

		if err != nil {
			errs[key] = fmt.Errorf("fetch the %s of route %s: %w", f.noun, key, err)
		} else {
			secrets[key] = secret
		}
	}

	return secrets
}
