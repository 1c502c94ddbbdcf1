package helper

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/provision"
)

// insecureOptions are the fields of a source that make apt accept what its key has not signed properly.
var insecureOptions = []string{"Trusted", "Allow-Insecure", "Allow-Weak", "Allow-Downgrade-To-Insecure"}

// checkSourceList returns an error unless each source in a file in deb822 format is pinned to a key, or is a
// directory that only root can write.
func checkSourceList(path string) error {
	text, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("the machine has no repository of clusterd: add it with clusterd install: %w", err)
	}

	sources := parseSources(string(text))
	if len(sources) == 0 {
		return fmt.Errorf("%s has no source: remove it, and run clusterd install", path)
	}

	for _, fields := range sources {
		if err := checkSource(fields); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
	}

	return nil
}

func checkSource(fields map[string]string) error {
	dir, isLocal := strings.CutPrefix(fields["uris"], provision.LocalScheme)
	if isLocal && fields["signed-by"] == "" {
		return checkLocalSource(dir, fields["suites"])
	}

	if fields["signed-by"] == "" {
		return errors.New("a source is not pinned to a key: add Signed-By: /usr/share/keyrings/clusterd.gpg")
	}

	for _, option := range insecureOptions {
		if value, ok := fields[strings.ToLower(option)]; ok && value != "no" {
			return fmt.Errorf("%s: %s weakens the check of signatures: remove it", option, value)
		}
	}

	return nil
}

// plainPath matches one absolute path that means the same to apt, which would decode %2e.
var plainPath = regexp.MustCompile(`^/[\w./-]+$`)

// checkLocalSource returns an error unless only root can change the packages in a directory, or replace it.
func checkLocalSource(dir, suites string) error {
	// apt appends the suite to the directory, so another one could lead out of what is checked here.
	if !plainPath.MatchString(dir) || dir != filepath.Clean(dir) || suites != "./" {
		return fmt.Errorf("a source without a key must be one directory with Suites: ./, got %q and %q", dir, suites)
	}

	for parent := filepath.Dir(dir); ; parent = filepath.Dir(parent) {
		if err := checkOnlyRootWrites(parent, true); err != nil {
			return err
		}

		if parent == "/" {
			break
		}
	}

	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil {
			return err
		}

		return checkOnlyRootWrites(path, false)
	})
}

// checkOnlyRootWrites returns an error if others can change a file, or if it is a symbolic link. They may add files
// to a parent with the sticky bit, because they cannot replace those of root.
func checkOnlyRootWrites(path string, isParent bool) error {
	info, err := os.Lstat(path)
	if err != nil {
		return err
	}

	mode := info.Mode()
	isProtected := mode&0o022 == 0 || (isParent && mode&fs.ModeSticky != 0)

	if !isOwnedByRoot(info) || !isProtected || mode&fs.ModeSymlink != 0 {
		return fmt.Errorf("packages without a signature must be where only root can write, but %s (%s) "+
			"has another owner, is writable for others, or is a link: check the packages, and correct it", path, mode)
	}

	return nil
}

// parseSources returns the fields of each paragraph, with names in lower case. As in apt, the last value counts.
func parseSources(text string) (sources []map[string]string) {
	var (
		fields map[string]string // nil between paragraphs
		name   string
	)

	for line := range strings.Lines(text) {
		content := strings.TrimSpace(line)
		isContinuation := line[0] == ' ' || line[0] == '\t'

		switch {
		case line[0] == '#':
		case content == "":
			fields = nil
		case isContinuation && fields != nil:
			fields[name] = strings.TrimSpace(fields[name] + " " + content)
		default:
			if fields == nil {
				fields = map[string]string{}
				sources = append(sources, fields)
			}

			key, value, _ := strings.Cut(content, ":")
			name = strings.ToLower(strings.TrimSpace(key))
			fields[name] = strings.TrimSpace(value)
		}
	}

	return sources
}
