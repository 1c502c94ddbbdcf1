package api

import (
	"strings"
	"testing"
)

func TestRepositoriesThatRunProgramsOrHoldPasswordsAreRefused(t *testing.T) {
	for repository, isValid := range map[string]bool{
		"s3:https://s3.example.com/backups/prod":    true,
		"s3:http://10.0.0.1:9000/backups/":          true,
		"/srv/backups":                              true,
		"s3:https://s3.example.com":                 false,
		"s3:s3.example.com/backups":                 false,
		"s3:https://me:hunter2@s3.example.com/b":    false,
		"s3:https://s3.example.com/backups/../bank": false,
		"s3:https://s3.example.com/backups?x":       false,
		"rclone:remote:backups":                     false,
		"sftp:host:/backups":                        false,
		"local:/etc":                                false,
		"backups":                                   false,
		"/srv/../etc":                               false,
	} {
		for _, spec := range []VolumeSpec{
			{Size: "1Gi", Backup: &Backup{To: repository, Secret: SecretRef{Name: "s"}}},
			{Size: "1Gi", From: &VolumeFrom{Repository: repository, Secret: SecretRef{Name: "s"}}},
		} {
			err := spec.Validate()
			if (err == nil) != isValid || (err != nil && strings.Contains(err.Error(), "hunter2")) {
				t.Errorf("%s: got %v, want it valid: %t", repository, err, isValid)
			}
		}
	}
}

// Otherwise the next scheduled backup would replace one that was made before a risky change.
func TestDefaultRetentionKeepsSeveralBackupsOfOneHour(t *testing.T) {
	if keep := (&Backup{To: "/backups", Secret: SecretRef{Name: "backup"}}).withDefaults().Keep; Deref(keep.Last) < 2 {
		t.Errorf("got last = %d, want several", Deref(keep.Last))
	}
}

func TestRestoreOnADeclaredNodeWaitsForNoPod(t *testing.T) {
	v := &Volume{Effective: VolumeSpec{Node: "w1", From: &VolumeFrom{BackupOf: "data"}}}
	if got, want := DescribeRestore(v).Message, "is being restored from a backup: queued"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
