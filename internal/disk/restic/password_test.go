package restic

import (
	"errors"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestRepositoryFollowsItsPassword(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	const next = " from a file\n"

	dir := t.TempDir()
	open := func(password string) *Repository {
		return &Repository{Location: dir, Secret: map[string]string{PasswordKey: password}}
	}
	find := func(password string, earlier []string, want bool) *Repository {
		t.Helper()

		r := open(password)
		if got, err := r.FindPassword(t.Context(), earlier); got != want || err != nil {
			t.Fatalf("got an earlier password: %t (%v), want %t", got, err, want)
		}

		return r
	}

	_, _, err := upload(t, find(password, []string{"of a deleted repository"}, false), newBackupOptions(t))
	mustSucceed(t, err)
	mustSucceed(t, find(next, []string{"typo", password}, true).ChangePassword(t.Context(), next))

	if all, err := find(next, nil, false).Snapshots(t.Context()); len(all) != 1 || err != nil {
		t.Errorf("with the new password: got %v (%v), want the earlier backup", all, err)
	}

	if _, err := open(password).Snapshots(t.Context()); !errors.Is(err, ErrWrongPassword) {
		t.Errorf("with the previous password: got %v, want %v", err, ErrWrongPassword)
	}
}
