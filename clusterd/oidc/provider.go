package oidc

import (
	"context"
	"errors"
	"maps"
	"net/http"
	"net/url"
	"sync"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/oidc/issuerhttp"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/ratelimit"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
)

const (
	// keysLifetime is how long a key is still accepted after its provider has withdrawn it.
	keysLifetime = 10 * time.Minute
	// maxPending is how many logins may wait for one provider.
	maxPending = 128
)

// fetchRate limits the requests for the settings and keys of a provider. Each token with an unknown key causes one.
var fetchRate = ratelimit.Rate{Burst: 20, Interval: time.Second}

// unavailableError means that a provider has given no usable response.
type unavailableError struct{ error }

type providerKey struct{ issuer, caCertificate string }

// provider is an issuer with its cached settings and keys.
type provider struct {
	issuer    string
	client    *http.Client
	limited   *http.Client // for requests that anybody can cause
	createdAt time.Time
	pending   chan struct{} // has an element for each login in progress

	mu      sync.Mutex
	attempt *discovery // the last one; nil if it has failed
}

// discovery is a request for the settings of a provider, which concurrent logins share.
type discovery struct {
	*oidc.Provider

	keys oidc.KeySet
	once sync.Once
	err  error
}

// acquireProvider returns the provider of a login. Callers must call release unless there is an error.
func (v *Verifier) acquireProvider(spec api.LoginSpec) (p *provider, release func(), err error) {
	v.mu.Lock()
	defer v.mu.Unlock()

	if v.providers == nil {
		v.providers = map[providerKey]*provider{}
	}

	// The library fetches keys only for a token that it cannot verify, so it would keep accepting a withdrawn key.
	maps.DeleteFunc(
		v.providers,
		func(_ providerKey, p *provider) bool { return time.Since(p.createdAt) > keysLifetime },
	)

	key := providerKey{spec.Issuer, spec.CACertificate}

	p = v.providers[key]
	if p == nil {
		if p, err = newProvider(spec, v.Cluster); err != nil {
			return nil, nil, &unavailableError{err}
		}

		v.providers[key] = p
	}

	select {
	case p.pending <- struct{}{}:
		return p, func() { <-p.pending }, nil
	default:
		return nil, nil, &unavailableError{errors.New("too many pending logins")}
	}
}

func newProvider(spec api.LoginSpec, cluster func() egress.Cluster) (*provider, error) {
	issuer, err := url.Parse(spec.Issuer)
	if err != nil {
		return nil, err
	}

	// The issuer itself may run in the cluster. The addresses that it names are checked.
	policy := egress.Policy{
		Cluster:      cluster,
		IsConfigured: func(hostPort string) bool { return hostPort == egress.HostPort(issuer) },
	}

	client, err := issuerhttp.NewClient(spec.CACertificate, &policy)
	if err != nil {
		return nil, err
	}

	limited := *client
	limited.Transport = &limitedTransport{next: client.Transport}

	return &provider{
		issuer:    spec.Issuer,
		client:    client,
		limited:   &limited,
		createdAt: time.Now(),
		pending:   make(chan struct{}, maxPending),
	}, nil
}

// discover returns the settings and keys of the provider. Only the timeout of the client ends it, so that a caller
// who disconnects does not fail the others.
func (p *provider) discover() (*discovery, error) {
	p.mu.Lock()
	if p.attempt == nil {
		p.attempt = &discovery{}
	}

	d := p.attempt
	p.mu.Unlock()

	d.once.Do(func() {
		if d.err = d.fetch(oidc.ClientContext(context.Background(), p.limited), p.issuer); d.err != nil {
			p.mu.Lock()
			defer p.mu.Unlock()

			p.attempt = nil
		}
	})

	if d.err != nil {
		return nil, &unavailableError{d.err}
	}

	return d, nil
}

func (d *discovery) fetch(ctx context.Context, issuer string) (err error) {
	if d.Provider, err = oidc.NewProvider(ctx, issuer); err != nil {
		return err
	}

	var settings struct {
		KeysURL string `json:"jwks_uri"`
	}

	err = d.Claims(&settings)
	d.keys = oidc.NewRemoteKeySet(ctx, settings.KeysURL)

	return err
}

// limitedTransport sends requests at fetchRate.
type limitedTransport struct {
	next    http.RoundTripper
	limiter ratelimit.Limiter[string]
}

func (t *limitedTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	// Each provider has its own limiter, so all requests take one token from the same bucket, whose key is "".
	if !t.limiter.Take("", fetchRate, 1) {
		return nil, errors.New("too many requests for its keys: somebody sends ID tokens with unknown keys")
	}

	return t.next.RoundTrip(req)
}
