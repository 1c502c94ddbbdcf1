package controller

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestExpiredTokensAreRemoved checks that tokens are removed a day after they have expired, unless
// they were renewed.
func TestExpiredTokensAreRemoved(t *testing.T) {
	runCluster(t, 0, nil, func(tc *testCluster) {
		tokens := client.Of(tc.client, api.Tokens)
		for name, life := range map[string]time.Duration{
			"hour":    time.Hour,
			"renewed": time.Hour,
			"days":    48 * time.Hour,
			"never":   0,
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
		want(time.Hour+24*time.Hour-time.Minute, "days", "hour", "never", "renewed")

		tok, err := tokens.Get(tc.ctx, "", "renewed")
		if err != nil {
			t.Fatal(err)
		}

		tok.Spec.ExpiresAt = api.Now().Add(time.Hour)
		if _, err := tokens.Replace(tc.ctx, tok, tok.Meta.Generation); err != nil {
			t.Fatal(err)
		}

		want(2*time.Minute, "days", "never", "renewed")
	})
}
