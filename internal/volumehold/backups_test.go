package volumehold

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func TestHoldForBackupsEndsWithItsCause(t *testing.T) {
	for size, want := range map[api.Memory]api.Reason{"": api.ReasonDataUnclaimed, "1Gi": api.ReasonDataAmbiguous} {
		v := &api.Volume{Effective: api.VolumeSpec{Backup: &api.Backup{To: "/backups"}}}
		v.Status.Data.Size = size
		v.Status.Hold = api.VolumeHold{State: api.HoldAwaitingBackups, CheckID: "restored"}
		v.Status.Backup.Check = api.BackupCheck{Request: "restored", EndedAt: api.Now(), Error: "down"}

		if hold := Find(v, nil); !api.Deref(hold).Reason.IsTemporaryHold() {
			t.Errorf("size %q: got %+v while the store is down, want a temporary hold", size, hold)
		}

		v.Status.Backup.Check = api.BackupCheck{
			Request: "restored",
			EndedAt: api.Now(),
			Newer:   api.BackupInfo{ID: "1"},
		}

		v.Status.Hold = Observe(v, nil, nil)

		v.Status.Reason = api.Deref(Find(v, nil)).Reason
		if v.Status.Reason != want {
			t.Errorf("size %q: got the hold %q, want %q", size, v.Status.Reason, want)
		}

		v.Status.Backup.Check.Newer = api.BackupInfo{}
		if hold := Find(v, nil); hold != nil {
			t.Errorf("size %q: got %+v after the check has passed, want no hold", size, hold)
		}
	}
}
