package dns01

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/libdns/cloudflare"
	"github.com/libdns/libdns"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// recordTTL is the shortest that Cloudflare accepts.
const recordTTL = time.Minute

// provider changes a zone. Both methods are idempotent, and keep the other values of the name.
type provider interface {
	add(ctx context.Context, record routecert.DNSRecord) error
	remove(ctx context.Context, record routecert.DNSRecord) error
}

// credentials has the values of the secret of a zone.
type credentials map[string]string

// redact returns the text of a provider's error without the credentials. An API may quote the request.
func (c credentials) redact(err error) string {
	var pairs []string
	for _, key := range []string{"key_secret", "api_token", "access_key_id", "secret_access_key", "session_token"} {
		if c[key] != "" {
			pairs = append(pairs, c[key], "(redacted)")
		}
	}

	return strings.NewReplacer(pairs...).Replace(err.Error())
}

// readCredentials returns the current credentials of a zone. They are empty if it has no secret.
func (s *Solver) readCredentials(ctx context.Context, zone api.ACMEZone) (credentials, error) {
	secret := zone.Secret
	if secret.Name == "" {
		return nil, nil
	}

	values, err := s.store.ReadSecret(ctx, secret.Namespace, secret.Name)
	if err != nil {
		return nil, fmt.Errorf("read the secret for zone %s: %w", zone.Zone, err)
	}

	if values == nil {
		return nil, newError(api.ReasonDNSCredentialsInvalid, "the secret for zone %s does not exist", zone.Zone)
	}

	c := credentials{}
	for key, value := range values {
		c[key], err = textfile.DecodeValue(value)
		if err != nil && slices.Contains(zone.ListSecretKeys(), key) { // the secret may hold other data, too
			return nil, newError(api.ReasonDNSCredentialsInvalid, "key %s of secret %s for zone %s: %s",
				key, zone.Secret, zone.Zone, err)
		}
	}

	for _, key := range zone.ListSecretKeys() {
		if c[key] == "" {
			return nil, newError(api.ReasonDNSCredentialsInvalid, "secret %s for zone %s lacks the key %s",
				zone.Secret, zone.Zone, key)
		}
	}

	return c, nil
}

// openProvider returns the provider of a zone, without contacting it.
func (s *Solver) openProvider(ctx context.Context, zone api.ACMEZone) (p provider, c credentials, err error) {
	c, err = s.readCredentials(ctx, zone)
	if err != nil {
		return nil, nil, err
	}

	switch zone.Provider {
	case api.DNSProviderRFC2136:
		p, err = newRFC2136(c)
	case api.DNSProviderCloudflare:
		p = libdnsProvider{&cloudflare.Provider{APIToken: c["api_token"], HTTPClient: s.http}}
	case api.DNSProviderRoute53:
		p, err = newRoute53(ctx, c)
	default:
		err = fmt.Errorf("this server does not know the provider %s", zone.Provider)
	}

	if err != nil {
		return nil, nil, newError(api.ReasonDNSCredentialsInvalid, "the credentials for zone %s cannot be used: %.300s",
			zone.Zone, c.redact(err))
	}

	return p, c, nil
}

// change calls a method of the provider of a record. verb names it in errors.
func (s *Solver) change(
	ctx context.Context,
	record routecert.DNSRecord,
	verb string,
	method func(provider, context.Context, routecert.DNSRecord) error,
) error {
	p, c, err := s.openProvider(ctx, record.Zone)
	if err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, updateTimeout)
	defer cancel()

	if err := method(p, ctx, record); err != nil {
		return newError(api.ReasonDNSUpdateFailed, "cannot %s the TXT record %s in zone %s with %s: %.500s",
			verb, record.Name, record.Zone.Zone, record.Zone.Provider, c.redact(err))
	}

	return nil
}

// libdnsProvider makes a provider of libdns idempotent.
type libdnsProvider struct {
	api interface {
		libdns.RecordGetter
		libdns.RecordAppender
		libdns.RecordDeleter
	}
}

func toLibdns(record routecert.DNSRecord) libdns.TXT {
	return libdns.TXT{Name: libdns.RelativeName(record.Name, record.Zone.Zone), Text: record.Value, TTL: recordTTL}
}

func (p libdnsProvider) add(ctx context.Context, record routecert.DNSRecord) error {
	_, err := p.api.AppendRecords(ctx, record.Zone.Zone+".", []libdns.Record{toLibdns(record)})
	if err == nil {
		return nil
	}

	// Cloudflare refuses a record that it has already.
	if exists, _ := p.has(ctx, record); exists {
		return nil
	}

	return err
}

func (p libdnsProvider) remove(ctx context.Context, record routecert.DNSRecord) error {
	deleted, err := p.api.DeleteRecords(ctx, record.Zone.Zone+".", []libdns.Record{toLibdns(record)})
	if err != nil || len(deleted) > 0 {
		return err
	}

	// Nothing was deleted. Cloudflare's client also reports that if its search for the record has failed, so check that
	// the record is really gone.
	exists, err := p.has(ctx, record)
	if exists {
		return errors.New("the zone still has it")
	}

	return err
}

func (p libdnsProvider) has(ctx context.Context, record routecert.DNSRecord) (bool, error) {
	all, err := p.api.GetRecords(ctx, record.Zone.Zone+".")
	want := toLibdns(record).RR()

	return slices.ContainsFunc(all, func(r libdns.Record) bool {
		got := r.RR()
		return got.Type == want.Type && got.Name == want.Name && got.Data == want.Data
	}), err
}
