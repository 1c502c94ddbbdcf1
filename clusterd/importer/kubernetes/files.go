package kubernetes

import (
	"cmp"
	"fmt"
	"path"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// isFileVolume reports whether a volume has the keys of ConfigMaps or Secrets as its files.
func isFileVolume(volume *node) bool {
	return volume.Get("configMap").IsSet() || volume.Get("secret").IsSet() || volume.Get("projected").IsSet()
}

// convertFiles translates the mount of a configMap, secret or projected volume. clusterd has two ways to provide files:
//   - A mount is a directory with all keys of at most one config and one secret.
//   - A single file has one key. It overrides a key of a mount at the same path.
//
// If subPath names a file, the container gets only that file. Otherwise it gets a mount, and single files for the keys
// that the mount cannot provide.
func (c *converter) convertFiles(w *workload, mount, volume *node, container *api.Container) {
	mount.Get("readOnly").Use() // files always are

	target := readMountPath(mount)
	subPath := readSubPath(mount)
	directory, files := c.listFiles(w, volume, subPath)

	for name, file := range files {
		if file.Secret != "" {
			file.Mode = chooseSecretMode(file.Mode, container)
		}

		importer.Put(&container.Files, path.Join(target, strings.TrimPrefix(name, subPath)), file)
	}

	if directory.Secret != "" {
		directory.Mode = chooseSecretMode(directory.Mode, container)
	}

	_, isFile := files[subPath]

	switch {
	case isFile: // it needs no directory
	case len(files) == 0 && subPath != "":
		mount.Report("left out: the volume has no file at this subPath; add it to files")
	case directory.IsContent():
		importer.Put(&container.Mounts, target, directory)
	default:
		// There are only single files, so their directory is empty scratch space. Its name has no slashes, or
		// nameScratch would warn that containers cannot exchange files through it, although it is read-only.
		name := strings.ReplaceAll(path.Join(mount.Get("name").Text(), subPath), "/", ".")

		importer.Put(&container.Mounts, target, api.Mount{
			Scratch:  emptyScratch,
			Name:     w.nameScratch(name, "", mount),
			InMemory: new(true),
			ReadOnly: new(true),
		})
	}
}

// chooseSecretMode returns the mode for files of a secret. They belong to root in Kubernetes, and here to the user of
// the container.
func chooseSecretMode(mode string, container *api.Container) string {
	user, _, _ := strings.Cut(api.Deref(container.Security).User, ":")

	if user == "" || user == "0" {
		return mode // a program that starts as root may read its files as another user
	}

	// The container has no other user, and PostgreSQL and ssh refuse a key of their user that others can read. So the
	// owner gets what anybody has had.
	bits, _ := strconv.ParseUint(mode, 8, 32)

	return fmt.Sprintf("%04o", (bits|bits<<3|bits<<6)&0o700|0o400)
}

// listFiles returns what a volume has at or below subPath: the config and the secret that it has as a whole, and the
// other files by their path in the volume.
func (c *converter) listFiles(
	w *workload, volume *node, subPath string,
) (directory api.Mount, files map[string]api.File) {
	sources := []*node{volume}

	projected := volume.Get("projected")
	if projected.IsSet() {
		sources = projected.Get("sources").Items()
	}

	files = map[string]api.File{}
	isTaken := map[string]bool{} // by path

	for _, source := range sources {
		kind, reference := findReference(source, "configMap", "secret")
		if reference == nil {
			continue
		}

		from := c.findContent(w, kind, reference)
		defaultMode := cmp.Or(reference.Get("defaultMode"), projected.Get("defaultMode"))

		mountedName := &directory.Config
		if kind == kindSecret {
			mountedName = &directory.Secret
		}

		// In Kubernetes, a later source overrides the files of an earlier one. Here only single files can do that.
		overridesFiles := slices.ContainsFunc(from.keys, func(key string) bool { return isTaken[key] })
		isMountFree := *mountedName == ""

		if subPath == "" && isMountFree && !overridesFiles && from.isMountedWhole(reference) {
			*mountedName = from.name
			directory.Mode = formatMode(defaultMode)

			for _, key := range from.keys {
				from.useKey(w, key, reference)
				isTaken[key] = true
			}

			continue
		}

		for _, item := range from.listItems(w, reference, subPath) {
			mode := formatMode(cmp.Or(item.mode, defaultMode))

			isMounted := subPath == "" || strings.HasPrefix(item.path+"/", subPath+"/")
			if !isMounted {
				continue
			}

			switch key := from.useKey(w, item.key, item.at); {
			// The object lacks the key, or may lack it. useKey has noted that for the report.
			case key == "":
			case kind == kindSecret:
				files[item.path] = api.File{Secret: key, Mode: mode}
			default:
				files[item.path] = api.File{Config: key, Mode: mode}
			}

			isTaken[item.path] = true
		}
	}

	return directory, files
}

// isMountedWhole reports whether a source of a volume can become the mount of a whole config or secret. Such a mount
// has all keys, and makes pods wait until its object exists.
func (s content) isMountedWhole(reference *node) bool {
	if len(reference.Get("items").Items()) > 0 {
		return false
	}

	// The input lacks the object. Waiting for it is correct only if Kubernetes would wait too.
	if s.object == nil {
		return !s.isOptional
	}

	return s.object.counterpart != nil // the object was imported
}

// item is a key with its path in a volume.
type item struct {
	key  string
	path string
	mode *node
	at   *node
}

func (s content) listItems(w *workload, reference *node, subPath string) (items []item) {
	for _, n := range reference.Get("items").Items() {
		items = append(items, item{
			key:  require(n, "key").Text(),
			path: strings.TrimPrefix(path.Join("/", require(n, "path").Text()), "/"),
			mode: n.Get("mode"),
			at:   n,
		})
	}

	switch {
	case len(items) > 0:
		return items
	// The keys are unknown, but subPath names the only one that is needed.
	case s.object == nil && subPath != "":
		return []item{{key: subPath, path: subPath, at: reference}}
	}

	for _, key := range s.listKeys(w, reference) {
		items = append(items, item{key: key, path: key, at: reference})
	}

	return items
}

// formatMode returns permissions in octal. The default of Kubernetes is printed, too: start scripts copy a mounted
// file and append to the copy, which keeps the mode.
func formatMode(n *node) string {
	const defaultMode = 0o644

	mode := readCount(n, defaultMode)
	if mode > 0o777 {
		n.Fail("must be at most 0777, which is 511 without a leading 0")
	}

	return fmt.Sprintf("%04o", mode)
}
