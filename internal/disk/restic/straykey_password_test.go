package restic

import (
	"os"
	"testing"
)

func TestStrayKeyWithTheNewPasswordDoesNotHideTheEarlierOne(t *testing.T) {
	r, _ := newUploaded(t)

	interrupted := &Repository{Location: t.TempDir(), Secret: map[string]string{PasswordKey: "new"}}
	mustSucceed(t, interrupted.create(t.Context()))
	mustSucceed(t, os.CopyFS(r.Location+"/keys", os.DirFS(interrupted.Location+"/keys")))

	r.Secret = interrupted.Secret
	if isEarlier, err := r.FindPassword(t.Context(), []string{password}); !isEarlier {
		t.Errorf("got %v, want the earlier password", err)
	}
}
