package restic

import (
	"errors"
	"os"
	"path/filepath"
	"testing"
)

// TestLateKeyOfAnInterruptedInit adds the key of another init with the same password to a repository with a backup.
func TestLateKeyOfAnInterruptedInit(t *testing.T) {
	r, opts := newUploaded(t)

	interrupted := &Repository{Location: t.TempDir(), Secret: r.Secret}
	mustSucceed(t, interrupted.create(t.Context()))

	listKeys := func(r *Repository) []string {
		names, err := r.openFiles().list(t.Context(), "keys/")
		mustSucceed(t, err)

		return names
	}
	arrive := func(name string) {
		content, err := os.ReadFile(filepath.Join(interrupted.Location, name))
		mustSucceed(t, err)
		mustSucceed(t, os.Remove(filepath.Join(interrupted.Location, name)))
		mustSucceed(t, os.RemoveAll(filepath.Join(r.Location, name)))
		mustSucceed(t, os.WriteFile(filepath.Join(r.Location, name), content, 0o600))
	}

	// The order in which restic tries keys is a matter of chance. The hint decides it.
	meetFirst := func(key string) *Repository {
		fresh := *r
		fresh.Env = []string{"RESTIC_KEY_HINT=" + filepath.Base(key)}

		return &fresh
	}

	own, stray := listKeys(r)[0], listKeys(interrupted)[0]
	arrive(stray)

	if got, err := meetFirst(stray).Snapshots(t.Context()); err != nil || len(got) != 1 {
		t.Fatalf("got %v and %v, want the snapshot", got, err)
	}

	// If the config arrives late, too, it is the key of the backup that looks stray.
	whole := r.Location
	r.Location = t.TempDir()
	mustSucceed(t, os.CopyFS(r.Location, os.DirFS(whole)))
	arrive("config")

	if _, _, err := upload(t, meetFirst(own), opts); !errors.Is(err, ErrUnreadable) || len(listKeys(r)) != 2 {
		t.Errorf("with a late config: got %v and the keys %q, want %v and both keys", err, listKeys(r), ErrUnreadable)
	}

	for _, first := range []string{stray, own} {
		r.Location = t.TempDir()
		mustSucceed(t, os.CopyFS(r.Location, os.DirFS(whole)))

		_, _, err := upload(t, meetFirst(first), opts)
		mustSucceed(t, err)

		if got := listKeys(r); len(got) != 1 || got[0] != own {
			t.Errorf("with %s first: got the keys %q, want only %s", first, got, own)
		}
	}
}
