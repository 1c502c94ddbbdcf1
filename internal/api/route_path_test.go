package api

import (
	"encoding/json"
	"errors"
	"strings"
	"testing"
)

func TestRoutePathViolations(t *testing.T) {
	for paths, want := range map[string]string{
		`"/a": {}, "b": {"path": "/a", "exact": true}`: "",
		`"a": {}`:             "paths.a",
		`"/a/*": {}`:          `paths["/a/*"]`,
		`"/a": {}, "/a/": {}`: `paths["/a/"]`,
	} {
		t.Run(paths, func(t *testing.T) {
			checkPathViolations(t, paths, "", want)
		})
	}

	for fields, want := range map[string]string{
		`"path": "/a/../b"`: "path",
		`"when": {"methods": ["get"], "headers": {"a b": ""}}`: `when.methods[0] when.headers["a b"]`,
		`"service": "a", "services": {"b": 1}`:                 "services",
		`"body": {"max": "0"}`:                                 "body.max",
		`"body": {"max": "50m"}`:                               "body.max",
		`"services": {"a": 0}`:                                 "services",
		`"services": {"a": -1}, "mirror": {"b": 101}`:          "services.a mirror.b",
		`"redirect": {"status": 301}`:                          "redirect",
		`"redirect": {"path": "/b"}, "sticky": true`:           "redirect",
		`"redirect": {"host": "https://a", "status": 200}`:     "redirect.host redirect.status",
		`"rewrite": {"path": "/a", "prefix": "/b"}`:            "rewrite.prefix",
		`"request_headers": {"set": {"a": "b\r\nc: d"}}`:       "request_headers.set.a",
		`"response_headers": {"add": {"content-length": "1"}}`: "response_headers.add.content-length",
		`"cors": {"origins": ["*", "a"], "credentials": true}`: "cors.origins[0] cors.origins[1]",
		`"timeout": "5", "retry": {"statuses": [200]}`:         "timeout retry.statuses[0]",
		`"rate_limit": "0/s"`:                                  "rate_limit",
		`"url": "https://[2001:db8::1]:8443/", "verify": {}`:   "",
		`"url": "https://old.test/api"`:                        "url",
		`"url": "https://ann:secret@old.test"`:                 "url",
		`"url": "http://127.0.0.1"`:                            "url",
		`"url": "http://0x7f.1"`:                               "url",
		`"url": "http://a.localhost"`:                          "url",
		`"url": "http://169.254.169.254"`:                      "url",
		`"url": "http://old.test:0"`:                           "url",
		`"url": "http://old.test", "service": "a"`:             "url",
		`"url": "http://old.test", "verify": {}`:               "verify",
		`"verify": {"name": "api"}`:                            "verify",
		`"protocol": "https", "verify": {"ca": "trust"}`:       "verify.ca",
		`"respond": {}, "timeout": "1s"`:                       "respond",
		`"respond": {"status": 204, "body": "a"}`:              "respond.body",
		`"respond": {"status": 101}`:                           "respond.status",
		`"errors": {"statuses": [200]}`:                        "errors.statuses[0] errors.service",
		`"allow": [], "deny": ["fd00::1", "10.0.0.0/33"]`:      "allow deny[1]",
		`"auth": {}`:              "auth",
		`"auth": {"none": false}`: "auth",
		`"auth": {"basic_secret": "users", "headers": ["X-User"]}`: "auth",
		`"auth": {"basic_secret": "ann:secret"}`:                   "auth.basic_secret",
		`"auth": {"basic_secret": "shop/users"}`:                   "auth.basic_secret",
		`"auth": {"service": "a.b", "path": "auth"}`:               "auth.service auth.path",
		`"auth": {"service": "a/b", "sign_in": "https://$host/"}`:  "auth.sign_in",
		`"auth": {"service": "a", "headers": ["Host"]}`:            "auth.headers[0]",
		`"pattern": "^/(?!admin)"`:                                 "pattern",
		`"pattern": "/u/[0-9]+"`:                                   "pattern",
		`"pattern": "^/(a)", "rewrite": {"path": "/$2"}`:           "rewrite.path",
		`"pattern": "^/a", "redirect": {"prefix": "/b"}`:           "redirect.prefix",
		`"pattern": "^/a", "delegate": "b"`:                        "pattern",
		`"rewrite": {"path": "/$1"}`:                               "rewrite.path",
		`"delegate": "b", "rewrite": {"prefix": "/"}`:              "delegate",
	} {
		t.Run(fields, func(t *testing.T) {
			checkPathViolations(t, `"/": {`+fields+`}`, `paths["/"].`, want)
		})
	}
}

// checkPathViolations compares the invalid fields, without their common prefix.
func checkPathViolations(t *testing.T, paths, prefix, want string) {
	t.Helper()

	spec := RouteSpec{Hosts: []string{"shop.test"}, Service: "web"}
	if err := json.Unmarshal([]byte("{"+paths+"}"), &spec.Paths); err != nil {
		t.Fatal(err)
	}

	errs, _ := errors.AsType[Errors](spec.Validate())
	var got []string
	for _, e := range errs {
		got = append(got, strings.TrimPrefix(e.Path, prefix))
	}

	if strings.Join(got, " ") != want {
		t.Errorf("%s: got %v, want violations of %s", paths, errs, want)
	}
}
