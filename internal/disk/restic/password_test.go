package restic

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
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

func TestPasswordFromFile(t *testing.T) {
	testkit.Require(t, testkit.Program("restic"))
	testkit.SkipIfRacing(t, "restic does the work")

	const content = "\uFEFFfrom a file \r\n"

	open := func(dir string) *Repository {
		return &Repository{Location: dir, Secret: map[string]string{PasswordKey: content}}
	}

	t.Run("restic opens a new repository with the file", func(t *testing.T) {
		r := open(t.TempDir())
		_, err := r.FindPassword(t.Context(), nil)
		mustSucceed(t, err)

		_, _, err = upload(t, r, newBackupOptions(t))
		mustSucceed(t, err)

		file := filepath.Join(t.TempDir(), "password")
		mustSucceed(t, os.WriteFile(file, []byte(content), 0o600))

		restic := exec.CommandContext(t.Context(), "restic", "--no-cache", "-r", r.Location, "-p", file, "snapshots")
		if out, err := restic.CombinedOutput(); err != nil {
			t.Errorf("got %v: %s, want the backups", err, out)
		}
	})

	t.Run("a repository with the verbatim key opens, and keeps it", func(t *testing.T) {
		dir := t.TempDir()
		_, _, err := upload(t, open(dir), newBackupOptions(t))
		mustSucceed(t, err)

		r := open(dir)
		if isEarlier, err := r.FindPassword(t.Context(), nil); isEarlier || err != nil {
			t.Fatalf("got an earlier password: %t (%v), want its own", isEarlier, err)
		}

		if all, err := r.Snapshots(t.Context()); len(all) != 1 || err != nil {
			t.Errorf("got %v (%v), want the backup", all, err)
		}
	})
}
