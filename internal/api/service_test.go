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

func TestServiceTargetValidation(t *testing.T) {
	const port = `, "ports": {"http": {"port": 80}}`

	for _, tc := range []struct{ attrs, want string }{
		{`"apps": ["a", "b"], "publish_not_ready": true, "aliases": ["c"], "ipv6": true`, ""},
		{`"resolves_to": ["DB.example.com."]`, ""},
		{`"resolves_to": ["10.0.0.5", "2001:db8::5"]`, ""},
		{`"apps": []`, "app: "},
		{`"app": "a", "apps": ["b"]`, "apps: cannot be combined with app"},
		{`"apps": ["a", "a"]`, `apps[1]: "a" is listed twice`},
		{`"apps": ["other/a"]`, `apps[0]: "other/a" is not a valid name`},
		{`"apps": [` + strings.Repeat(`"a", `, MaxServiceTargets) + `"a"]`, "apps: must have at most 100 entries"},
		{`"apps": ["a"]` + port, "apps: cannot be combined with ports"},
		{`"apps": ["a"], "pods": "primary"`, "pods: requires app"},
		{`"app": "a", "publish_not_ready": true` + port, "publish_not_ready: requires a service without ports"},
		{`"app": "a", "publish_not_ready": true, "pods": "primary"`, "publish_not_ready: cannot be combined"},
		{`"app": "a", "resolves_to": ["10.0.0.5"]`, "resolves_to: cannot be combined with app"},
		{`"resolves_to": ["10.0.0.5"]` + port, "resolves_to: cannot be combined with ports"},
		{`"resolves_to": ["10.0.0.5"], "all_ports": true`, "resolves_to: cannot be combined with ports"},
		{`"resolves_to": ["10.0.0.5"], "auth_for": ["*"]`, "auth_for: requires a port"},
		{`"resolves_to": ["10.0.0.5", "a.test"]`, `resolves_to[1]: "a.test" is not an IP address`},
		{`"resolves_to": ["a.test:5432"]`, `resolves_to[0]: "a.test:5432" is not a host`},
		{`"resolves_to": ["db"]`, `resolves_to[0]: "db" is not a host`},
		{`"resolves_to": ["10.0.0.256"]`, `resolves_to[0]: "10.0.0.256" is not a host`},
		{`"resolves_to": ["127.0.0.1"]`, `resolves_to[0]: "127.0.0.1" is not the address of another host`},
		{`"resolves_to": ["fe80::1"]`, `resolves_to[0]: "fe80::1" is not the address of another host`},
		{`"resolves_to": ["a.b.svc"]`, `resolves_to[0]: "a.b.svc" is a name inside`},
		{`"resolves_to": ["a.b.svc.Cluster.local."]`, `resolves_to[0]: "a.b.svc.Cluster.local." is a name inside`},
	} {
		t.Run(cmp.Or(tc.want, "valid"), func(t *testing.T) {
			var spec ServiceSpec
			if err := json.Unmarshal([]byte("{"+tc.attrs+"}"), &spec); err != nil {
				t.Fatal(err)
			}

			checkErrorPrefix(t, spec.Validate(), tc.want)
		})
	}
}
