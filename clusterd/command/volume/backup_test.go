package volume

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRestoreTestNeedsABackup(t *testing.T) {
	var v api.Volume
	if err := requestRestoreTest(&v); err == nil || v.Status.Intent.RestoreTest != "" {
		t.Errorf("without a backup: got %v and %+v, want an error and no request", err, v.Status.Intent)
	}

	v.Status.Backup.LastGood.ID = "aaaaaaaa"
	if err := requestRestoreTest(&v); err != nil || v.Status.Intent.RestoreTest == "" {
		t.Errorf("with a backup: got %v and %+v, want a request", err, v.Status.Intent)
	}
}
