package modules

import (
	"bytes"
	"errors"
	"os"
	"testing"
)

// Terraform may install a module without its siblings, so each needs its own file.
func TestBothPostgresModulesAnonymizeAlike(t *testing.T) {
	single, singleErr := os.ReadFile("postgres/anonymize.sh")
	replicated, replicatedErr := os.ReadFile("postgres-ha/anonymize.sh")

	if err := errors.Join(singleErr, replicatedErr); err != nil || !bytes.Equal(single, replicated) {
		t.Errorf("got two different files anonymize.sh (%v), want copies", err)
	}
}
