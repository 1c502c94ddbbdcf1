//go:build linux

package process

import (
	"errors"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenSecretFiles(t *testing.T) {
	frozen.Each(t, "node/edge/keys.json", func(t *testing.T, a *frozen.Archive) {
		frozen.DecodeJournal[*keyPair](t, a, "node/edge/keys.json")
		frozen.DecodeJournal[*trust](t, a, "node/edge/trust.json")

		cfg := Config{DataDir: a.Extract(t, "node/edge")}
		keys, trusted := cfg.keyFile(), cfg.trustFile()

		if err := errors.Join(keys.load(), trusted.load()); err != nil {
			t.Fatal(err)
		}

		if a.IsComplete && (len(keys.saved) == 0 || len(trusted.saved) == 0) {
			t.Errorf("got %d certificates, and the trust of %d routes, want both", len(keys.saved), len(trusted.saved))
		}
	})
}

func TestFrozenDomains(t *testing.T) {
	a := frozen.Of(t, "7277ece2") // the first build with domains
	stored := frozen.DecodeFiles[domain](t, a, "node/edge/domains/*")

	loaded, err := loadDomains(a.Extract(t, "node/edge/domains"))
	if err != nil || len(loaded) != len(stored) {
		t.Errorf("got %d domains (error %v), want %d", len(loaded), err, len(stored))
	}
}
