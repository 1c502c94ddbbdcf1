package route

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/mholt/acmez/v3/acme"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/retryafter"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/pemfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

const (
	requestTimeout  = 20 * time.Second
	maxResponseSize = 1 << 20
)

// acmeClient is a client of an ACME authority for one goroutine.
type acmeClient struct {
	*acme.Client
	account      acme.Account
	transport    *http.Transport
	limitedUntil time.Time // from the Retry-After of the last refusal
}

// newACMEClient returns a client without an account. The caller must call Close.
func newACMEClient(settings *api.ACME) *acmeClient {
	config := &tls.Config{}
	if settings.CACertificate != "" {
		config.RootCAs, _ = pemfile.ReadPool(settings.CACertificate) // admission has reported its errors
	}

	a := &acmeClient{transport: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: config}}
	a.Client = &acme.Client{
		Directory:  settings.Directory,
		UserAgent:  "clusterd",
		HTTPClient: &http.Client{Transport: a, Timeout: requestTimeout},
	}

	return a
}

// Close closes the connections.
func (a *acmeClient) Close() { a.transport.CloseIdleConnections() }

// RoundTrip records the end of rate limits, which the errors of acmez do not contain.
func (a *acmeClient) RoundTrip(r *http.Request) (*http.Response, error) {
	resp, err := a.transport.RoundTrip(r)
	if err != nil {
		return nil, err
	}

	if resp.StatusCode == http.StatusTooManyRequests || resp.StatusCode == http.StatusServiceUnavailable {
		now := api.Now()
		a.limitedUntil = now.Add(retryafter.Parse(resp.Header.Get("Retry-After"), now, acmeRetention))
	}

	resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseSize)

	return resp, nil
}

// selectAccount returns the name of the ACME account for an order. That of routes is "".
//
// The domains of each tenant have their own, because Let's Encrypt allows an account 300 orders in three hours, and
// customers must not take those of routes. An external account binding may be valid for only one account, though.
func (s state) selectAccount() string {
	if s.Purpose != forDomain || s.ACME.ExternalAccount.Name != "" {
		return ""
	}

	return s.getTenant()
}

// accounts registers each ACME account of the cluster once for all its orders.
type accounts struct {
	vault  Vault
	log    hclog.Logger
	byName sync.Map // of *registration
}

type registration struct {
	mu       sync.Mutex
	settings string // hash of those with which account was registered
	account  acme.Account
}

// logIn sets the account of a to the one with a name.
func (c *accounts) logIn(ctx context.Context, a *acmeClient, settings api.ACME, name string) error {
	entry, _ := c.byName.LoadOrStore(name, new(registration))
	r := entry.(*registration)

	r.mu.Lock()
	defer r.mu.Unlock()

	if r.settings != hashAccount(&settings) {
		account, err := c.register(ctx, a, settings, name)
		if err != nil {
			return fmt.Errorf("register the account: %w", err)
		}

		// The authority needs the URL to raise a rate limit.
		c.log.Info("using ACME account", "url", account.Location, "for_domains_of", name)

		r.settings = hashAccount(&settings)
		r.account = account
	}

	a.account = r.account

	return nil
}

// forget makes the next order register an account again, because the authority may have lost it.
func (c *accounts) forget(name string) { c.byName.Delete(name) }

// register finds the account of the stored key, or creates it.
func (c *accounts) register(
	ctx context.Context, a *acmeClient, settings api.ACME, name string,
) (account acme.Account, err error) {
	// The hash names the stored key, so another authority or external account gets a key and an account of its own.
	id := path.Join(hash(settings.Directory, settings.ExternalAccount.String()), name)

	key, err := c.vault.ReadAccountKey(ctx, id)
	if err != nil {
		return account, err
	}

	account.PrivateKey, err = routecert.ParseKey(key)
	if err != nil {
		return account, err
	}

	contact := []string{"mailto:" + settings.Email}

	// ZeroSSL refuses a lookup without a contact. The answer is decoded into the slice, so that is a copy.
	account.Contact = slices.Clone(contact)

	found, err := a.GetAccount(ctx, account)
	if err == nil && len(found.Contact) > 0 && !slices.Equal(found.Contact, contact) { // Let's Encrypt stores none
		update := acme.Account{Location: found.Location, PrivateKey: found.PrivateKey, Contact: contact}
		_, err = a.UpdateAccount(ctx, update)

		return found, err
	}

	// Authorities differ in how they say that the account is missing, and registering one that exists is harmless (RFC
	// 8555, section 7.3.1).
	if !isRejection(err) {
		return found, err // nil if the account exists and is up to date
	}

	account.TermsOfServiceAgreed = true
	if err := c.bindExternalAccount(ctx, a, &account, settings.ExternalAccount); err != nil {
		return account, err
	}

	return a.NewAccount(ctx, account)
}

// bindExternalAccount binds a new account to the credentials in a secret, if there is one.
func (c *accounts) bindExternalAccount(
	ctx context.Context, a *acmeClient, account *acme.Account, secret api.SecretRef,
) error {
	if secret.Name == "" {
		return nil
	}

	values, err := c.vault.ReadSecret(ctx, secret.Namespace, secret.Name)
	if err != nil {
		return err
	}

	keyID, idErr := textfile.DecodeValue(values["key_id"])
	macKey, keyErr := textfile.DecodeValue(values["hmac_key"])

	if err := cmp.Or(idErr, keyErr); err != nil {
		return fmt.Errorf("the secret in acme.external_account: %w", err)
	}

	// ACME uses base64url without padding (RFC 8555, section 6.1).
	binding := acme.EAB{KeyID: keyID, MACKey: strings.TrimRight(macKey, "=")}
	if binding.KeyID == "" || binding.MACKey == "" {
		return errors.New("the secret in acme.external_account must exist and have the keys key_id and hmac_key")
	}

	return account.SetExternalAccountBinding(ctx, a.Client, binding)
}
