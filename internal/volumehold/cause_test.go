package volumehold

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestRetryOfACopyTakesTheSameBackup(t *testing.T) {
	for at, want := range map[string]string{
		api.AtLatest: "clusterd volume refresh db -n staging",
		"11111111":   "clusterd volume refresh db -n staging --at 11111111",
	} {
		v := &api.Volume{Meta: api.Meta{Namespace: "staging", Name: "db"}}
		v.Effective.From = &api.VolumeFrom{BackupOf: "prod/db", At: at}
		v.Status.Attempt.Step = api.CopyStepFailed

		if got := Find(v, nil).Message; !strings.HasSuffix(got, want) {
			t.Errorf("got %q, want the advice %q", got, want)
		}
	}
}
