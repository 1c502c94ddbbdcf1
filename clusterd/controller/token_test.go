package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestExpiredTokensAreRemoved checks that tokens with generated names are removed a day after they have expired, unless
// they were renewed. Those that a user has named stay.
func TestExpiredTokensAreRemoved(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		tokens := client.Of(tc.client, api.Tokens)
		for name, life := range map[string]time.Duration{
			"hour-0123abcd":    time.Hour,
			"renewed-0123abcd": time.Hour,
			"days-0123abcd":    48 * time.Hour,
			"never":            0,
			"ci":               time.Hour,
		} {
			tok := &api.Token{
				Meta: api.Meta{Name: name},
				Spec: api.TokenSpec{Role: api.RoleNode, Hash: strings.Repeat("ab", 32)},
			}
			if life > 0 {
				tok.Spec.ExpiresAt = api.Now().Add(life)
			}

			if _, err := tokens.Create(tc.ctx, tok); err != nil {
				t.Fatal(err)
			}
		}

		want := func(after time.Duration, names ...string) {
			t.Helper()
			time.Sleep(after)

			all, _, err := tokens.List(tc.ctx, "", nil)
			if err != nil {
				t.Fatal(err)
			}

			var have []string
			for _, tok := range all {
				have = append(have, tok.Meta.Name)
			}

			slices.Sort(have)

			if !slices.Equal(have, names) {
				t.Errorf("at %s there are %v, want %v", api.Now(), have, names)
			}
		}
		want(time.Hour+24*time.Hour-time.Minute, "ci", "days-0123abcd", "hour-0123abcd", "never", "renewed-0123abcd")

		tok, err := tokens.Get(tc.ctx, "", "renewed-0123abcd")
		if err != nil {
			t.Fatal(err)
		}

		tok.Spec.ExpiresAt = api.Now().Add(time.Hour)
		if _, err := tokens.Replace(tc.ctx, tok, tok.Meta.Generation); err != nil {
			t.Fatal(err)
		}

		want(2*time.Minute, "ci", "days-0123abcd", "never", "renewed-0123abcd")
	})
}

// TestTokensOfLoginsAreRemoved checks that they are removed an hour after they have expired, and as soon as their
// login no longer grants them.
func TestTokensOfLoginsAreRemoved(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		check := func(_ any, err error) {
			t.Helper()

			if err != nil {
				t.Fatal(err)
			}
		}

		system := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"}))
		logins := client.Of(system, api.Logins)
		tokens := client.Of(system, api.Tokens)

		spec := api.LoginSpec{Issuer: "https://ci.test", Audience: "clusterd", Rules: map[string]api.LoginRule{}}
		for _, name := range []string{"ann", "bob"} {
			spec.Rules[name] = api.LoginRule{Claims: map[string]string{"sub": name}, Roles: []string{api.RoleAdmin}}
		}

		login, err := logins.Create(tc.ctx, &api.Login{Meta: api.Meta{Name: "ci"}, Spec: spec})
		check(login, err)

		for name := range spec.Rules {
			token := &api.Token{Meta: api.Meta{Name: name}}
			token.Spec = api.TokenSpec{Roles: []string{api.RoleAdmin}, Hash: strings.Repeat("ab", 32)}
			token.Spec.ExpiresAt = api.Now().Add(time.Hour)
			token.Spec.Login = &api.LoginSession{
				Name:       "ci",
				UID:        login.Meta.UID,
				Issuer:     spec.Issuer,
				Audience:   spec.Audience,
				Claims:     api.LoginClaims{"sub": {name}},
				VerifiedAt: api.Now(),
			}
			check(tokens.Create(tc.ctx, token))
		}

		want := func(after time.Duration, count int) {
			t.Helper()
			time.Sleep(after)

			if all, _, err := tokens.List(tc.ctx, "", nil); err != nil || len(all) != count {
				t.Errorf("at %s there are %d tokens (%v), want %d", api.Now(), len(all), err, count)
			}
		}

		want(time.Minute, 2)

		delete(login.Spec.Rules, "bob")
		check(logins.Put(tc.ctx, login))

		want(time.Minute, 1)
		want(117*time.Minute, 1)
		want(2*time.Minute, 0)
	})
}
