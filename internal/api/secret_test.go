package api

import (
	"strings"
	"testing"
)

// TestPullCredentials checks that a registry gets only the credentials that are for it.
func TestPullCredentialsFromFiles(t *testing.T) {
	secret := map[string]string{"registry": "\uFEFFr.example\r\n", "username": "ada\n", "password": "\uFEFF a b \r\n"}
	value := func(key string) (string, bool) { return secret[key], true }

	if user, password, err := PullCredentials("r.example/web:1", value); user != "ada" || password != " a b " {
		t.Errorf("got %q and %q (%v), want them without marks and line breaks", user, password, err)
	}

	secret["password"] = "Caf\xe9"

	if _, _, err := PullCredentials("r.example/web:1", value); err == nil {
		t.Error("got no error for a password in Windows-1252")
	}
}

func TestPullCredentials(t *testing.T) {
	for _, c := range []struct {
		registry, image string
		allowed         bool
	}{
		{"(missing)", "nginx:1", true},
		{"", "nginx:1", false},
		{" ", "r.example/web:1", false},
		{"http://r.example/", "r.example/web:1", true},
		{"https://R.example:5000/v2/", "r.example:5000/web:1", true},
		{"https://r.example/", "r.example.evil.example/web:1", false},
		{"r.example/team", "r.example/web:1", false},
		{"https://index.docker.io/v1/", "nginx:1", true},
		{"docker.io", "nginx:1", true},
		{"docker.io", "team/web:1", true},
		{"r.example", "nginx:1", false},
		{"r.example", "r.example/web:1", true},
		{"r.example", "r.example:5000/web:1", false},
		{"r.example", "r.example.evil.example/web:1", false},
		{"r.example:5000", "r.example:5000/web@sha256:" + strings.Repeat("0", 64), true},
	} {
		t.Run(c.image+" with "+c.registry, func(t *testing.T) {
			secret := map[string]string{"registry": c.registry, "username": "ada", "password": "sesame"}
			if c.registry == "(missing)" {
				delete(secret, "registry")
			}

			user, password, err := PullCredentials(c.image, func(key string) (string, bool) {
				v, exists := secret[key]
				return v, exists
			})

			want := ":"
			if c.allowed {
				want = "ada:sesame"
			}

			if got := user + ":" + password; got != want || err != nil {
				t.Errorf("credentials are %q (%v), want %q", got, err, want)
			}
		})
	}
}
