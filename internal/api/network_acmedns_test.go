package api

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
)

func TestACMEZonesAreValidated(t *testing.T) {
	const valid = `"provider": "rfc2136", "secret": {"namespace": "platform", "name": "dns"}`

	for _, c := range []struct{ domain, attrs, want string }{
		{"a.test", valid, ""},
		{"a.test", valid + `, "server": "ns1.a.test:5353", "name_servers": ["fd00::1", "[fd00::2]:53"]`, ""},
		{"a.test", valid + `, "zone": "_acme-challenge.a.test"`, ""},
		{"a.test", `"provider": "route53", "zone_id": "Z1"`, ""},
		{"*.a.test", valid, "is not a domain"},
		{"a.test.", valid, "is not a domain"},
		{"a.test", valid + `, "zone": "A.test"`, `acme.dns["a.test"].zone`},
		{"a.test", `"secret": {"namespace": "platform", "name": "dns"}`, "is required"},
		{"a.test", `"provider": "bind"`, "must be rfc2136, cloudflare or route53"},
		{"a.test", `"provider": "cloudflare"`, "secret: required"},
		{"a.test", `"provider": "route53", "secret": {"name": "dns"}`, "secret.namespace: required"},
		{"a.test", `"provider": "route53", "server": "10.0.0.2"`, "only to the provider rfc2136"},
		{"a.test", valid + `, "zone_id": "Z1"`, "only to the provider route53"},
		{"a.test", valid + `, "server": "ns1.a.test:0"`, "not the address of a name server"},
		{"a.test", valid + `, "name_servers": ["dns://a.test"]`, "not the address of a name server"},
		{"a.test", valid + `, "propagation_timeout": "1h"`, "must be between"},
	} {
		var spec NetworkSpec

		text := fmt.Sprintf(`{"acme": {"email": "ops@a.test", "dns": {%q: {%s}}}}`, c.domain, c.attrs)
		if err := json.Unmarshal([]byte(text), &spec); err != nil {
			t.Fatal(err)
		}

		if err := spec.Validate(); (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("%s: got %v, want %q", text, err, c.want)
		}
	}
}

func TestMostSpecificDomainValidatesAHost(t *testing.T) {
	settings := ACME{DNS: map[string]ACMEZone{"a.test": {}, "eu.a.test": {}}}

	for host, want := range map[string]string{
		"a.test":      "a.test",
		"*.a.test":    "a.test",
		"x.y.a.test":  "a.test",
		"*.eu.a.test": "eu.a.test",
		"neu.a.test":  "a.test",
		"aa.test":     "",
		"*.test":      "",
	} {
		if got := settings.FindDomain(host); got != want {
			t.Errorf("%s: got %q, want %q", host, got, want)
		}
	}
}
