package compose

import (
	"bytes"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A mount shows one config and one secret as a directory. The files that do not fit into these go into further ones,
// and are placed one by one. So only the limits of a pod bound a directory.

// projectFile is a regular file of the project.
type projectFile struct {
	path         string
	relative     string // to the mounted directory; "" if the file itself is mounted
	text         string
	needsBase64  bool
	isSecret     bool
	isExecutable bool
}

// bundle has the files of one config or secret.
type bundle struct {
	files     []projectFile
	isMounted bool
}

// listing has the files in a directory of the project, or the file itself.
type listing struct {
	bundles []bundle
	err     error // why a pod cannot have them, as a clause
}

// listFiles reads a file or directory of the project, unless it has done so before.
func (c *converter) listFiles(root string) listing {
	if _, isListed := c.listings[root]; !isListed {
		bundles, err := c.readBundles(root)
		c.listings[root] = listing{bundles, err}
	}

	return c.listings[root]
}

func (c *converter) readBundles(root string) ([]bundle, error) {
	sizes, err := c.measureFiles(root)
	if err != nil {
		return nil, err
	}

	if f := api.NewFootprint(sizes); f.Stored+f.Mounted > api.MaxFileBudget {
		return nil, fmt.Errorf("all copies of its files would take %s on a node, and a pod can have %s",
			api.Size(f.Stored+f.Mounted), api.Size(api.MaxFileBudget))
	}

	var files []projectFile

	for _, name := range importer.SortedKeys(sizes) {
		file, err := c.readProjectFile(name)
		if err != nil {
			return nil, err
		}

		file.relative = name
		if root != "." {
			file.relative = strings.TrimPrefix(name[len(root):], "/")
		}

		files = append(files, file)
	}

	bundles := packFiles(files)

	// The mount itself takes an entry, too.
	if singles := len(listSingles(bundles)); singles >= api.MaxFileEntries {
		return nil, fmt.Errorf("%d of its files are executable, have unusual names or do not fit the first config, "+
			"and a pod can have %d single files and mounts", singles, api.MaxFileEntries)
	}

	return bundles, nil
}

// measureFiles returns the sizes of the files at and below a path of the project, by their paths.
func (c *converter) measureFiles(root string) (map[string]int, error) {
	const maxEntries = api.MaxFileBudget / (4 << 10) // each takes a page

	sizes := map[string]int{}
	entries := 0

	err := fs.WalkDir(c.Dir, root, func(name string, entry fs.DirEntry, err error) error {
		entries++

		switch {
		case err != nil:
			return fmt.Errorf("%s cannot be read (%w)", name, removePath(err))
		case entries > maxEntries:
			return fmt.Errorf("it has more than %d files and directories, which fill the %s that a pod can have",
				maxEntries, api.Size(api.MaxFileBudget))
		// These files only keep a directory in git. It must count as empty, to become a volume.
		case entry.IsDir(), entry.Name() == ".gitkeep", entry.Name() == ".gitignore", entry.Name() == ".keep":
			return nil
		}

		info, err := c.statContent(name)
		if err == nil {
			sizes[name] = int(info.Size())
		}

		return err
	})

	return sizes, err
}

// statContent describes a file of the project that fits a config.
func (c *converter) statContent(name string) (fs.FileInfo, error) {
	if name == "" {
		return nil, errOutside
	}

	info, err := fs.Stat(c.Dir, name)

	switch {
	case err != nil:
		return nil, fmt.Errorf("%s cannot be read (%w)", name, removePath(err))
	case info.Size() > api.MaxContent:
		return nil, fmt.Errorf("%s has %d bytes, and a config can have %d", name, info.Size(), api.MaxContent)
	}

	return info, nil
}

var secretFile = regexp.MustCompile(
	`(?i)(\.(key|p12|pfx|jks|keytab|env|kdbx)|id_(rsa|ecdsa|ed25519)|netrc|pgpass)$|passw|secret|credential|token`)

// readProjectFile reads a file, and decides how it is stored. Binary files count as secret, because they cannot be
// searched for one. A wrong guess is harmless, because Terraform reads the whole file in both cases.
func (c *converter) readProjectFile(name string) (projectFile, error) {
	info, err := c.statContent(name)
	if err != nil {
		return projectFile{}, err
	}

	data, err := c.readFile(name)
	if err != nil {
		return projectFile{}, fmt.Errorf("%s cannot be read (%w)", name, err)
	}

	text := string(data)
	isBinary := !utf8.Valid(data) || bytes.IndexByte(data, 0) >= 0
	hasSecretName := secretFile.MatchString(name) || importer.IsSecretName(path.Base(name))

	return projectFile{
		path:         name,
		text:         text,
		needsBase64:  isBinary || !hclprint.KeepsText(text),
		isSecret:     isBinary || hasSecretName || importer.ContainsSecret(text),
		isExecutable: info.Mode()&0o111 != 0,
	}, nil
}

// packFiles spreads files over configs and secrets. The smallest come first, so that the mount provides the most.
func packFiles(files []projectFile) (bundles []bundle) {
	files = slices.Clone(files)
	slices.SortStableFunc(files, func(a, b projectFile) int { return len(a.text) - len(b.text) })

	// A mount shows keys as the names of files, so it cannot have a file whose path is no valid key.
	type class struct{ isSecret, isKey bool }

	for _, wanted := range []class{{false, true}, {false, false}, {true, true}, {true, false}} {
		first := len(bundles)
		size := 0

		for _, file := range files {
			if (class{file.isSecret, api.IsValidKey(file.relative)}) != wanted {
				continue
			}

			size += len(file.text)

			isFirst := len(bundles) == first
			if isFirst || size > api.MaxContent || len(bundles[len(bundles)-1].files) == api.MaxContentKeys {
				bundles = append(bundles, bundle{isMounted: isFirst && wanted.isKey})
				size = len(file.text)
			}

			last := &bundles[len(bundles)-1]
			last.files = append(last.files, file)
		}
	}

	return bundles
}

// listSingles returns the paths of the files that need an entry of their own. A mount has one mode for all its files,
// so those are also the executables.
func listSingles(bundles []bundle) (paths []string) {
	for _, b := range bundles {
		for _, file := range b.files {
			if !b.isMounted || file.isExecutable {
				paths = append(paths, file.relative)
			}
		}
	}

	return paths
}
