package api

import (
	"encoding/json"
	"errors"
	"reflect"
	"slices"
	"strings"
	"testing"
)

// parseRoute returns a route to the service web, with further fields in JSON.
func parseRoute(t *testing.T, fields string) RouteSpec {
	t.Helper()

	spec := RouteSpec{Hosts: []string{"a.test", "b.test"}, Service: "web"}
	if err := json.Unmarshal([]byte("{"+fields+"}"), &spec); err != nil {
		t.Fatalf("%s: %v", fields, err)
	}

	return spec
}

// TestRulesDropNoProtectionInSilence tries each case with auth, allow and deny. GUARD stands for the protection, OTHER
// for another one, and OFF for the value that turns it off.
func TestRulesDropNoProtectionInSilence(t *testing.T) {
	protections := map[string]*strings.Replacer{
		"auth": strings.NewReplacer("GUARD", `"auth": {"basic_secret": "a"}`, "OTHER", `"auth": {"basic_secret": "b"}`,
			"OFF", `"auth": {"none": true}`),
		"allow": strings.NewReplacer("GUARD", `"allow": ["10.0.0.1"]`, "OTHER", `"allow": ["10.0.0.2"]`,
			"OFF", `"allow": ["0.0.0.0/0", "::/0"]`),
		"deny": strings.NewReplacer(
			"GUARD",
			`"deny": ["10.0.0.1"]`,
			"OTHER",
			`"deny": ["10.0.0.2"]`,
			"OFF",
			`"deny": []`,
		),
	}

	for _, c := range []struct{ name, defaults, paths, want string }{
		{"longer prefix", "", `"/": {GUARD}, "x": {"path": "/api"}`, "x"},
		{"explicit exception", "", `"/": {GUARD}, "x": {"path": "/api", OFF}`, ""},
		{"own protection", "", `"/": {GUARD}, "x": {"path": "/api", OTHER}`, ""},
		{"inherited", "GUARD", `"/": {GUARD}, "x": {"path": "/api"}`, ""},
		{"weaker default", "OTHER", `"/a": {GUARD}, "x": {"path": "/a/b"}`, "x"},
		{"below an exception", "", `"/": {GUARD}, "/a": {OFF}, "x": {"path": "/a/b"}`, ""},
		{"below a partial exception", "", `"/": {GUARD}, "/a": {OFF, "when": {"methods": ["GET"]}}, "x": {"path": "/a/b"}`, "x"},
		{"neighbour", "", `"/a": {GUARD}, "x": {"path": "/ab"}, "/": {}`, ""},
		{"exact", "", `"/a/": {GUARD}, "x": {"path": "/a", "exact": true}`, "x"},
		{"below exact", "", `"/a": {GUARD, "exact": true}, "x": {"path": "/a/b"}`, ""},
		{"redirect", "", `"/": {GUARD}, "x": {"path": "/a", "redirect": {"path": "/b"}}`, "x"},
		{"delegate", "", `"/": {GUARD}, "x": {"path": "/a", "delegate": "b"}`, "x"},
		{"header", "", `"/a": {GUARD}, "x": {"path": "/a", "when": {"headers": {"Beta": "1"}}}`, "x"},
		{"preflight", "", `"/a": {GUARD}, "x": {"path": "/a", "when": {"methods": ["OPTIONS"]}}`, "x"},
		{"other method", "", `"/": {GUARD, "when": {"methods": ["PUT"]}}, "x": {"path": "/a", "when": {"methods": ["GET"]}}`, ""},
		{"other host", "", `"/": {GUARD, "when": {"headers": {"Host": "a.test"}}}, "x": {"path": "/a", "when": {"headers": {"host": "b.test"}}}`, ""},
		{"repeated parameter", "", `"/": {GUARD, "when": {"query": {"v": "1"}}}, "x": {"path": "/a", "when": {"query": {"v": "2"}}}`, "x"},
		{"pattern below", "", `"/a": {GUARD}, "x": {"pattern": "^/a/.*\\.png$"}`, "x"},
		{"pattern at the prefix", "", `"/a": {GUARD}, "x": {"pattern": "^/a.*"}`, "x"},
		{"pattern that loses", "", `"/a": {GUARD}, "x": {"pattern": "\\.png$"}`, ""},
		{"protected pattern", "", `"p": {"pattern": "\\.php$", GUARD}, "x": {"path": "/static"}`, "x"},
		{"exact beside a pattern", "", `"p": {"pattern": "\\.php$", GUARD}, "x": {"path": "/a.txt", "exact": true}`, ""},
		{"removed prefix", "", `"/admin": {GUARD}, "x": {"path": "/api", "rewrite": {"prefix": "/"}}`, "x"},
		{"rewritten group", "", `"/admin": {GUARD}, "x": {"pattern": "^/v1/(.*)", "rewrite": {"path": "/$1"}}`, "x"},
		{"rewrite to other pods", "", `"/admin": {GUARD}, "x": {"path": "/api", "service": "api", "rewrite": {"prefix": "/"}}`, ""},
		{"rewrite to another path", "", `"/admin": {GUARD}, "x": {"path": "/api", "rewrite": {"prefix": "/v2"}}`, ""},
	} {
		for name, values := range protections {
			spec := parseRoute(t, values.Replace(`"defaults": {`+c.defaults+`}, "paths": {`+c.paths+`}`))
			invalid, _ := errors.AsType[Errors](spec.Validate())
			dropped, _ := errors.AsType[Errors](spec.CheckAddressLists())
			errs := slices.Concat(invalid, dropped)

			var got []string
			for _, e := range errs {
				got = append(got, strings.TrimPrefix(e.Path, "paths."))
			}

			want := strings.Fields(c.want)
			if !slices.Equal(got, want) {
				t.Errorf("%s with %s: got %v (%v), want %v", c.name, name, got, errs, want)
			}
		}
	}
}

func TestRulesInheritDefaults(t *testing.T) {
	spec := parseRoute(
		t,
		`"defaults": {"auth": {"service": "sso", "headers": ["A"]}, "allow": ["10.0.0.1"], "deny": ["10.0.0.2"],
			"sticky": true, "response_headers": {"set": {"A": "1", "B": "1", "C": "1"}, "remove": ["D"]}},
		"paths": {"/a": {"timeout": "1s"}, "/b": {"auth": {"basic_secret": "users"}, "deny": [], "sticky": false,
			"response_headers": {"set": {"b": "2"}, "remove": ["c"]}}}`,
	)

	// The edges get the effective spec as JSON, in which an empty list must stay.
	encoded, err := json.Marshal(Clone(spec).WithDefaults())
	if err != nil {
		t.Fatal(err)
	}

	effective := parseRoute(t, strings.TrimSuffix(string(encoded[1:]), "}"))

	withTimeout := *spec.Defaults
	withTimeout.Timeout = "1s"

	for key, want := range map[string]RouteSettings{
		"/":  *spec.Defaults,
		"/a": withTimeout,
		"/b": {
			Auth:   &RouteAuth{BasicSecret: "users"},
			Allow:  []string{"10.0.0.1"},
			Deny:   []string{},
			Sticky: new(false),
			ResponseHeaders: &RouteHeaders{
				Set:    map[string]string{"A": "1", "b": "2"},
				Add:    map[string]string{},
				Remove: []string{"D", "c"},
			},
		},
	} {
		if got := effective.Rules()[key].RouteSettings; !reflect.DeepEqual(got, want) {
			t.Errorf("rule %s: got %+v, want %+v", key, got, want)
		}
	}
}

func TestRegularExpressionsGetAdvice(t *testing.T) {
	const prefix = `"/api" = { rewrite = { prefix = "/" } }`

	for paths, want := range map[string]string{
		`"/api(/|$)(.*)": {"rewrite": {"path": "/$2"}}`: prefix,
		`"a": {"path": "/api/(.*)"}`:                    prefix,
		`"a": {"pattern": "/api(/|$)(.*)"}`:             prefix,
		`"^/u/[0-9]+$": {}`:                             "user = { pattern =",
		`"/(de|en)/shop": {}`:                           "user = { pattern =",
		`"a": {"pattern": ".a{1000}b{1000}c{1000}"}`:    "at most 3000 steps",
	} {
		if err := parseRoute(t, `"paths": {`+paths+`}`).Validate(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got %v, want an error with %s", paths, err, want)
		}
	}
}
