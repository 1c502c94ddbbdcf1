package pod

import (
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/content"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// keyFile is a key of a config or secret in a mount.
type keyFile struct {
	contents []byte
	mode     fs.FileMode
}

// prepareDirectories writes the configs and secrets that a container mounts, and sets their sources among all its
// mounts. It also creates the mount points in them and in read-only scratch space, because the runtime cannot.
func (w *worker) prepareDirectories(container string, values content.Values, all []runtime.Mount) error {
	// The agent is configured to write no files, so containers see only those of their image.
	if w.cfg.Files == nil {
		return nil
	}

	declared := w.pod.Spec.All()[container].Mounts

	// Inner mounts come first: a mount point needs the type of their source.
	for i, target := range slices.Backward(slices.Sorted(maps.Keys(declared))) {
		m := declared[target]
		mount := &all[slices.IndexFunc(all, func(other runtime.Mount) bool { return other.Target == target })]
		inner := listInnerMounts(all, target)

		var err error

		switch {
		case m.IsContent():
			// A mount with a secret gets a directory in memory, so that its values never reach the disk.
			dir := w.cfg.Files.findContentDir(w.pod.Meta.UID, m.Secret != "")
			mount.Source = filepath.Join(dir, container+".mount-"+strconv.Itoa(i))
			err = writeDirectory(mount.Source, m, values, inner)
		case mount.Private:
			// This is scratch space that all containers mount read-only. Only the agent writes to it.
			err = createMountPoints(mount.Source, inner)
		case m.Scratch != "" && mount.ReadOnly:
			// Another container can write to this scratch space, and may have put a symbolic link in the path.
			// createMountPoints may refuse a link that the runtime can follow, so its error must not fail the start.
			_ = createMountPoints(mount.Source, inner)
		}

		if err != nil {
			return fmt.Errorf("prepare the mount at %s: %w", target, err)
		}
	}

	return nil
}

// listInnerMounts returns the sources of the mounts that have their mount points in the one at target, by their path
// in it.
func listInnerMounts(all []runtime.Mount, target string) map[string]string {
	inner := map[string]string{}

	for _, m := range all {
		if name, isBelow := strings.CutPrefix(m.Target, target+"/"); isBelow {
			inner[name] = m.Source
		}
	}

	// Of /a/b and /a/b/c, only the first has its mount point in /a. The second has it in /a/b.
	maps.DeleteFunc(inner, func(name, _ string) bool { return isCovered(path.Dir(name), inner) })

	return inner
}

// isCovered reports whether one of the inner mounts is at a relative path or above it.
func isCovered(name string, inner map[string]string) bool {
	for ; name != "." && name != "/"; name = path.Dir(name) {
		if _, isMount := inner[name]; isMount {
			return true
		}
	}

	return false
}

// listKeyFiles returns the files of a mount by their paths, without those that inner mounts replace.
func listKeyFiles(m api.Mount, values content.Values, inner map[string]string) (map[string]keyFile, error) {
	files := map[string]keyFile{}

	// A mount may merge a config and a secret. Each File below names only one, and an empty name has no keys.
	for kind, file := range map[string]api.File{
		content.KindConfig: {Config: m.Config, Mode: m.Mode},
		content.KindSecret: {Secret: m.Secret, Mode: m.Mode},
	} {
		name, _, _ := api.ContentKey(file.Config + file.Secret) // without its @version

		mode, err := parseMode(file)
		if err != nil {
			return nil, err
		}

		for _, key := range slices.Sorted(maps.Keys(values[kind+"/"+name])) {
			_, isDuplicate := files[key]

			switch {
			case !api.IsValidKey(key):
				return nil, fmt.Errorf("%w: key %.253q of %s %s cannot be a file: rename it",
					errInvalidReference, key, kind, name)
			case isDuplicate:
				return nil, fmt.Errorf("%w: config %s and secret %s both have key %s: remove one of them",
					errInvalidReference, m.Config, m.Secret, key)
			case !isCovered(key, inner):
				files[key] = keyFile{contents: values[kind+"/"+name][key].Bytes(), mode: mode}
			}
		}
	}

	for _, name := range slices.Concat(slices.Sorted(maps.Keys(files)), slices.Sorted(maps.Keys(inner))) {
		for dir := path.Dir(name); dir != "."; dir = path.Dir(dir) {
			if _, isFile := files[dir]; isFile {
				return nil, fmt.Errorf("%w: key %s is a file, but %s needs it as a directory: rename one of them",
					errInvalidReference, dir, name)
			}
		}
	}

	return files, nil
}

// writeDirectory writes the files and mount points of a config or secret. It is idempotent.
func writeDirectory(dir string, m api.Mount, values content.Values, inner map[string]string) error {
	files, err := listKeyFiles(m, values, inner)
	if err != nil {
		return err
	}

	// Missing parents of dir get mode 0700, which keeps the users of the node out, whatever modes the files have. Only
	// dir itself, which the container sees, is made readable below.
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	if err := root.Chmod(".", directoryMode); err != nil {
		return err
	}

	for name, file := range files {
		// An earlier call may have left the file, and createFile refuses an existing one.
		if err := root.RemoveAll(name); err != nil {
			return err
		}

		if err := createFile(root, name, file); err != nil {
			return err
		}
	}

	return createMountPoints(dir, inner)
}

// createMountPoints creates a file or a directory in dir for each inner mount, unless something is there. Other
// containers may write to dir, so it follows no link out of it, and opens no existing file.
func createMountPoints(dir string, inner map[string]string) error {
	if len(inner) == 0 {
		return nil
	}

	root, err := os.OpenRoot(dir)
	if err != nil {
		return err
	}
	defer root.Close()

	for name, source := range inner {
		info, err := os.Stat(source)
		if err == nil && !info.IsDir() {
			err = createFile(root, name, keyFile{mode: 0o444})
		} else {
			err = createDirectories(root, name) // the runtime reports a missing source
		}

		if err != nil && !errors.Is(err, fs.ErrExist) {
			return err
		}
	}

	return nil
}

const directoryMode = 0o755

// createDirectories is like MkdirAll, whatever the umask is.
func createDirectories(root *os.Root, name string) error {
	if name == "." {
		return nil
	}

	if err := createDirectories(root, path.Dir(name)); err != nil {
		return err
	}

	switch err := root.Mkdir(name, directoryMode); {
	case errors.Is(err, fs.ErrExist):
		return nil
	case err != nil:
		return err
	}

	return root.Chmod(name, directoryMode)
}

// createFile creates a new file with its directories.
func createFile(root *os.Root, name string, file keyFile) error {
	if err := createDirectories(root, path.Dir(name)); err != nil {
		return err
	}

	f, err := root.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}

	_, err = f.Write(file.contents)

	return errors.Join(err, f.Chmod(file.mode), f.Close())
}
