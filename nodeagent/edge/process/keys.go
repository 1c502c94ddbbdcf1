//go:build linux

package process

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

const fetchTimeout = 5 * time.Second

// keyPair is the certificate of a route with its private key.
type keyPair struct {
	api.KeyPair
	RouteUID    string `json:"route_uid"`
	Fingerprint string `json:"fingerprint"` // in the route's status when the pair was fetched
}

// isOf reports whether the route may be served with the pair. The previous certificate is served
// until the next one has been fetched.
func (p *keyPair) isOf(r *api.Route) bool {
	return p != nil && p.RouteUID == r.Meta.UID && r.Status.Certificate != nil
}

// isCurrent reports whether the route needs no other pair.
func (p *keyPair) isCurrent(r *api.Route) bool {
	if r.Status.Certificate == nil {
		return true
	}

	return p.isOf(r) && p.Fingerprint == r.Status.Certificate.Fingerprint
}

// keyFile has the key pairs on disk, by route. The file exists exactly while the node serves routes,
// so it also decides whether to start the edge after a reboot without servers.
type keyFile struct {
	path  string
	pairs map[string]*keyPair // nil: the file does not exist
}

func (f *keyFile) load() (err error) {
	if f.pairs, _, err = statefile.Read[map[string]*keyPair](f.path); err != nil {
		f.pairs = map[string]*keyPair{} // the file exists
	}

	return err
}

// save writes the pairs if they have changed. Nil removes the file.
func (f *keyFile) save(pairs map[string]*keyPair) error {
	if pairs == nil {
		f.pairs = nil
		return statefile.Remove(f.path)
	}

	if f.pairs != nil && maps.Equal(pairs, f.pairs) {
		return nil
	}

	if err := statefile.Write(f.path, pairs); err != nil {
		return err
	}

	f.pairs = pairs

	return nil
}

// fetchKeyPairs returns the pairs of the routes, or nil without routes. It fetches those that have
// changed. If that fails for a route, the result has its previous pair.
func fetchKeyPairs(
	ctx context.Context, c *client.Client, routes map[string]*api.Route, previous map[string]*keyPair,
) (map[string]*keyPair, map[string]error) {
	if len(routes) == 0 {
		return nil, nil
	}

	pairs := map[string]*keyPair{}
	errs := map[string]error{}
	for key, r := range routes {
		if previous[key].isOf(r) {
			pairs[key] = previous[key]
		}

		if pairs[key].isCurrent(r) {
			continue
		}

		if pair, err := fetchKeyPair(ctx, c, r); err != nil {
			errs[key] = fmt.Errorf("fetch the certificate of route %s: %w", key, err)
		} else {
			pairs[key] = pair
		}
	}

	return pairs, errs
}

func fetchKeyPair(ctx context.Context, c *client.Client, r *api.Route) (*keyPair, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()

	pair := &keyPair{RouteUID: r.Meta.UID, Fingerprint: r.Status.Certificate.Fingerprint}
	path := client.Path(api.Routes.Info(), r.Meta.Namespace, r.Meta.Name) + "/certificate"

	if err := c.Call(ctx, http.MethodGet, path, nil, nil, &pair.KeyPair); err != nil {
		return nil, err
	}

	return pair, nil
}
