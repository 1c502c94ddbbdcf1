package restic

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
)

// `restic init` writes a key file, and then the config, which it encrypts with that key. After an interruption between
// the two, a newer restic refuses to go on. An older one adds a second key, and calls the repository damaged whenever it
// tries the first. No command of restic repairs that, so this package deletes such keys itself.

// interruptedInitFix is the way out where that fails.
const interruptedInitFix = "if it has no files in data/, its creation was interrupted: delete the repository"

// files are those of a repository. Names are relative to it, with slashes. An error that may pass matches
// ErrUnreachable.
type files interface {
	// list returns some of the files with a name or below it: none only if there is none.
	list(ctx context.Context, name string) ([]string, error)
	remove(ctx context.Context, name string) error
	move(ctx context.Context, from, to string) error
}

func (r *Repository) openFiles() files {
	if filepath.IsAbs(r.Location) {
		return directory(cmp.Or(r.Dir, r.Location))
	}

	return newBucket(r)
}

// create creates a repository that has no config.
func (r *Repository) create(ctx context.Context) error {
	if err := r.removeStrayKeys(ctx); err != nil {
		return err
	}

	err := r.runOnce(ctx, command{args: []string{"init"}, timeout: shortTimeout})
	if errors.Is(err, ErrDamaged) {
		return fmt.Errorf("%w; %s", err, interruptedInitFix)
	}

	return err
}

// removeStrayKeys deletes the keys of a repository that has nothing else.
func (r *Repository) removeStrayKeys(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, shortTimeout)
	defer cancel()

	store := r.openFiles()

	keys, err := store.list(ctx, "keys/")
	if errors.Is(err, ErrUnreachable) { // going on could add a second key
		return err
	}

	// Other errors would last. restic may get further, such as with the role of its machine, or by creating the bucket.
	if len(keys) == 0 {
		return nil
	}

	// The key is the only way to the backups of a store that has lost the config.
	for _, name := range []string{"config", "snapshots/", "data/"} {
		found, err := store.list(ctx, name)
		if err != nil {
			return err
		}

		if len(found) > 0 {
			return newNoConfigError(name)
		}
	}

	for _, key := range keys {
		if err := store.remove(ctx, key); err != nil {
			return fmt.Errorf("remove a key of the repository: %w; %s", err, interruptedInitFix)
		}
	}

	return nil
}

func newNoConfigError(dir string) error {
	return fmt.Errorf("%w: restic finds no config, but there are files in %s: "+
		"bring the config back, or back up to another repository", ErrDamaged, dir)
}

// maxListedFiles bounds the result of files.list. restic itself tries no more keys than these.
const maxListedFiles = 20

// directory is the path of a repository on this machine. A team may control it, so no link leads out of it.
type directory string

func (d directory) list(_ context.Context, name string) (found []string, _ error) {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return nil, err
	}
	defer root.Close()

	err = fs.WalkDir(root.FS(), path.Clean(name), func(name string, entry fs.DirEntry, err error) error {
		switch {
		case errors.Is(err, fs.ErrNotExist):
			return nil
		case len(found) == maxListedFiles:
			return fs.SkipAll
		case err == nil && !entry.IsDir():
			found = append(found, name)
		}

		return err
	})

	return found, err
}

func (d directory) remove(_ context.Context, name string) error {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return err
	}
	defer root.Close()

	return root.Remove(name)
}

func (d directory) move(_ context.Context, from, to string) error {
	root, err := os.OpenRoot(string(d))
	if err != nil {
		return err
	}
	defer root.Close()

	return cmp.Or(root.MkdirAll(path.Dir(to), 0o700), root.Rename(from, to))
}
