package dns01

import (
	"cmp"
	"context"
	"encoding/base64"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/miekg/dns"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
)

// tsigFudge is how many seconds the clocks of the leader and the name server may differ (RFC 8945, section 10).
const tsigFudge = 300

// rfc2136 sends dynamic updates that are signed with a TSIG key.
type rfc2136 struct{ keyName, algorithm, secret string }

// newRFC2136 checks the form of the key. Its errors quote no value, because the user may have put the secret into the
// wrong field.
func newRFC2136(c credentials) (provider, error) {
	p := rfc2136{
		keyName:   dns.CanonicalName(c["key_name"]),
		algorithm: dns.CanonicalName(cmp.Or(c["key_algorithm"], dns.HmacSHA256)),
		secret:    c["key_secret"],
	}

	if _, ok := dns.IsDomainName(p.keyName); !ok {
		return nil, errors.New("key_name must be a DNS name, such as acme")
	}

	supported := []string{dns.HmacSHA1, dns.HmacSHA224, dns.HmacSHA256, dns.HmacSHA384, dns.HmacSHA512}
	if !slices.Contains(supported, p.algorithm) {
		return nil, errors.New("key_algorithm must be hmac-sha1, hmac-sha224, hmac-sha256, hmac-sha384 or hmac-sha512")
	}

	if _, err := base64.StdEncoding.DecodeString(p.secret); err != nil {
		return nil, errors.New("key_secret must be base64, as tsig-keygen prints it")
	}

	return p, nil
}

func (p rfc2136) add(ctx context.Context, record routecert.DNSRecord) error {
	return p.update(ctx, record, (*dns.Msg).Insert)
}

func (p rfc2136) remove(ctx context.Context, record routecert.DNSRecord) error {
	return p.update(ctx, record, (*dns.Msg).Remove)
}

// update sends one change of a record to the primary server of its zone.
func (p rfc2136) update(ctx context.Context, record routecert.DNSRecord, change func(*dns.Msg, []dns.RR)) error {
	l := newLookup(record.Resolvers)

	server := record.Zone.Server
	if server == "" {
		primaries, err := l.resolveApex(ctx, record.Zone.Zone, dns.TypeSOA)
		if err != nil {
			return err
		}

		server = primaries[0]
	}

	header := dns.RR_Header{Name: dns.Fqdn(record.Name), Rrtype: dns.TypeTXT, Ttl: uint32(recordTTL.Seconds())}
	m := new(dns.Msg).SetUpdate(dns.Fqdn(record.Zone.Zone))
	change(m, []dns.RR{&dns.TXT{Hdr: header, Txt: []string{record.Value}}})
	m.SetTsig(p.keyName, p.algorithm, tsigFudge, time.Now().Unix())

	client := &dns.Client{Timeout: updateTimeout, TsigSecret: map[string]string{p.keyName: p.secret}}

	// A refusal is reported in preference to err. The reply to a wrong key also fails the check of its signature, and
	// only its codes say what to correct.
	reply, err := l.exchange(ctx, client, server, m)
	if reply != nil && reply.Rcode != dns.RcodeSuccess {
		return fmt.Errorf("%s %s", server, describeRefusal(reply))
	}

	return err
}

// describeRefusal says what a server means by the codes of its reply.
func describeRefusal(reply *dns.Msg) string {
	code := reply.Rcode
	if tsig := reply.IsTsig(); tsig != nil && tsig.Error != dns.RcodeSuccess {
		code = int(tsig.Error)
	}

	meanings := map[int]string{
		dns.RcodeBadKey:  "knows no key with this key_name and key_algorithm",
		dns.RcodeBadSig:  "has another key_secret",
		dns.RcodeBadTime: "has a clock that differs from the leader's by more than 5 minutes",
		dns.RcodeRefused: "does not allow the key to update this name",
		dns.RcodeNotAuth: "is not the primary server of the zone, or does not accept the key",
	}

	return fmt.Sprintf("%s (%s)", cmp.Or(meanings[code], "refuses the update"), dns.RcodeToString[code])
}
