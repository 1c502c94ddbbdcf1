package volume

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestFailedCopyWaitsForTheUser(t *testing.T) {
	v := &api.Volume{Meta: api.Meta{Namespace: "staging", Name: "db"}}
	v.Effective.From = &api.VolumeFrom{BackupOf: "prod/db"}
	v.Status.Attempt = api.CopyAttempt{Step: api.CopyStepFailed, Message: "the command has failed"}

	_, err := checkRestore(v, "refresh")
	if err == nil || !strings.HasSuffix(err.Error(), "to try again, run clusterd volume refresh db -n staging") {
		t.Errorf("got %v, want the command that tries again", err)
	}
}
