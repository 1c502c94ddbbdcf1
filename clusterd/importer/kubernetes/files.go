package kubernetes

import (
	"cmp"
	"fmt"
	"path"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// isFileVolume reports whether a volume has the keys of ConfigMaps or Secrets as its files.
func isFileVolume(volume *node) bool {
	return volume.Get("configMap").IsSet() || volume.Get("secret").IsSet() || volume.Get("projected").IsSet()
}

// convertFiles adds the files of a mount to a container.
func (c *converter) convertFiles(w *workload, mount, volume *node, container *api.Container) {
	mount.Get("readOnly").Use() // files always are

	target := readMountPath(mount)
	subPath := readSubPath(mount)
	files := c.listFiles(w, volume, subPath)

	for name, file := range files {
		// A program that starts as root may read its files as another user.
		if file.Secret != "" && file.Mode == "" && api.Deref(container.Security).User == "" {
			file.Mode = "0444"
		}

		importer.Put(&container.Files, path.Join(target, strings.TrimPrefix(name, subPath)), file)
	}

	switch {
	case len(files) == 0 && subPath == "":
		name := w.nameScratch(mount.Get("name").Text(), "", mount)
		importer.Put(&container.Mounts, target, api.Mount{Scratch: emptyScratch, Name: name, ReadOnly: new(true)})
	case len(files) == 0:
		mount.Report("left out: the volume has no file at this subPath; add it to files")
	case subPath == "":
		mount.Get("mountPath").Report("files of the image in this directory stay visible: " +
			"check that the program ignores them")
	}
}

// listFiles returns the files of a volume that are at or below subPath, by their path in the volume.
func (c *converter) listFiles(w *workload, volume *node, subPath string) map[string]api.File {
	sources := []*node{volume}

	projected := volume.Get("projected")
	if projected.IsSet() {
		sources = projected.Get("sources").Items()
	}

	files := map[string]api.File{}

	for _, source := range sources {
		kind, reference := findReference(source, "configMap", "secret")
		if reference == nil {
			continue
		}

		from := c.findContent(w, kind, reference)
		defaultMode := cmp.Or(reference.Get("defaultMode"), projected.Get("defaultMode"))

		for _, item := range from.listItems(w, reference, subPath) {
			mode := formatMode(cmp.Or(item.mode, defaultMode))

			isMounted := subPath == "" || strings.HasPrefix(item.path+"/", subPath+"/")
			if !isMounted {
				continue
			}

			switch key := from.useKey(w, item.key, item.at); {
			case key == "":
			case kind == kindSecret:
				files[item.path] = api.File{Secret: key, Mode: mode}
			default:
				files[item.path] = api.File{Config: key, Mode: mode}
			}
		}
	}

	return files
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
	case s.object == nil && subPath != "":
		return []item{{key: subPath, path: subPath, at: reference}}
	}

	for _, key := range s.listKeys(w, reference) {
		items = append(items, item{key: key, path: key, at: reference})
	}

	return items
}

// formatMode returns permissions in octal. It is empty for the default of Kubernetes.
func formatMode(n *node) string {
	const defaultMode = 0o644

	mode := readCount(n, defaultMode)
	if mode > 0o777 {
		n.Fail("must be at most 0777, which is 511 without a leading 0")
	}

	if mode == defaultMode {
		return ""
	}

	return fmt.Sprintf("%04o", mode)
}
