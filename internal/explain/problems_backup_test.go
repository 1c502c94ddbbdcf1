package explain

import (
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestDoubtsAboutBackupsAreProblems(t *testing.T) {
	changed := api.BackupStatus{ChangedAfter: api.BackupInfo{ID: "11111111"}}

	for name, tc := range map[string]struct {
		backup api.BackupStatus
		keep   string
		want   string // in the problem; "" for none
	}{
		"changed":       {changed, "", "clusterd volume restore data -n shop --at 11111111"},
		"changed again": {changed, "00000000", "clusterd volume keep data -n shop"},
		"kept":          {changed, "11111111", ""},
		"not read back": {api.BackupStatus{ReadBack: api.ReadBack{Error: "denied"}}, "", "not be verified: denied"},
	} {
		v := &api.Volume{Meta: api.Meta{Namespace: "shop", Name: "data"}}
		v.Effective.Backup = &api.Backup{To: "/backups"}
		v.Status.Backup = tc.backup
		v.Status.Intent.Keep = tc.keep

		got := ""
		for _, problem := range listProblems(newCluster(time.Time{}, v)) {
			got += problem.Detail
		}

		if !strings.Contains(got, tc.want) || (got == "") != (tc.want == "") {
			t.Errorf("%s: got %q, want %q", name, got, tc.want)
		}
	}
}
