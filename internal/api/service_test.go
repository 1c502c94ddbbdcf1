package api

import (
	"cmp"
	"encoding/json"
	"strings"
	"testing"
)

func TestServiceNamesValidation(t *testing.T) {
	for _, tc := range []struct{ attrs, want string }{
		{`"ports": {}`, ""},
		{`"aliases": ["db", "shop_db_1", "1password"], "affinity": "none", "ipv6": true`, ""},
		{`"all_ports": true, "ip": "10.96.0.9", "affinity": "client_ip"`, ""},
		{`"all_ports": true, "external": true`, "external: requires a port"},
		{`"ip": "10.96.0.9"`, "ip: requires a port"},
		{`"external": true`, "external: requires a port"},
		{`"affinity": "client_ip"`, "affinity: requires a port"},
		{`"aliases": ["db.shop"]`, `aliases[0]: "db.shop" is not a valid alias`},
		{`"aliases": ["_tcp"]`, `aliases[0]: "_tcp" is not a valid alias`},
		{`"aliases": ["DB"]`, `aliases[0]: "DB" is not a valid alias`},
		{`"aliases": ["10"]`, `aliases[0]: "10" is not a valid alias`},
		{`"aliases": ["db", "db"]`, `aliases[1]: "db" is listed twice`},
		{`"aliases": [` + strings.Repeat(`"a", `, MaxAliases) + `"a"]`, "aliases: must have at most 16 names"},
	} {
		t.Run(cmp.Or(tc.want, "valid"), func(t *testing.T) {
			var spec ServiceSpec
			if err := json.Unmarshal([]byte(`{"app": "web", `+tc.attrs+`}`), &spec); err != nil {
				t.Fatal(err)
			}

			checkErrorPrefix(t, spec.Validate(), tc.want)
		})
	}
}

func TestHostnamesAreThoseOfDocker(t *testing.T) {
	for name, isValid := range map[string]bool{
		"Mail_1.example.com":    true,
		strings.Repeat("a", 64): true,
		strings.Repeat("a", 65): false,
		"a b":                   false,
		"a\n":                   false,
		"a#":                    false,
		".a":                    false,
	} {
		err := PodTemplate{Hostname: name}.validateParts()
		if (err == nil) != isValid {
			t.Errorf("%q: got error %v, want valid = %t", name, err, isValid)
		}
	}
}
