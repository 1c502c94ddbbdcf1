package compose

import (
	"bytes"
	"cmp"
	"fmt"
	"io/fs"
	"path"
	"regexp"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// content has the files of containers that stand for a file or directory of the project.
type content struct {
	byPath map[string]api.File // by path in the directory, or "" for a single file
	config string              // name of the config with the files that are not secret, or ""
	secret string              // name of the secret with the others, or ""
}

// Modes of files. As in Compose, all users can read secrets, because many programs change their user first.
const (
	readableMode   = "0444"
	executableMode = "0555"
)

// projectFile is a regular file of the project.
type projectFile struct {
	path         string
	isBinary     bool
	isSecret     bool
	isExecutable bool
	text         string
}

// Limits of a directory that becomes files of a container.
const (
	maxFiles   = 50
	maxEntries = 500                     // with directories
	maxBytes   = api.MaxContent - 16<<10 // leaves room for the keys
)

var (
	errTooLarge = fmt.Errorf("it has more than %d files or %d KiB", maxFiles, maxBytes>>10)
	secretFile  = regexp.MustCompile(
		`(?i)(\.(key|p12|pfx|jks|keytab|env|kdbx)|id_(rsa|ecdsa|ed25519)|netrc|pgpass)$|passw|secret|credential|token`)
)

// listFiles returns the files in a directory of the project, or the file itself.
func (c *converter) listFiles(root string) (files []projectFile, err error) {
	size := 0
	entries := 0

	err = fs.WalkDir(c.Dir, root, func(name string, entry fs.DirEntry, err error) error {
		entries++

		switch {
		case err != nil:
			return fmt.Errorf("it cannot be read (%w)", removePath(err))
		case entries > maxEntries:
			return errTooLarge
		// These files only keep a directory in git. It must count as empty, to become a volume.
		case entry.IsDir(), entry.Name() == ".gitkeep", entry.Name() == ".gitignore", entry.Name() == ".keep":
			return nil
		}

		if info, err := entry.Info(); err == nil && info.Size() > maxBytes {
			return errTooLarge
		}

		data, err := c.readFile(name)
		if err != nil {
			return fmt.Errorf("a file cannot be read (%w)", err)
		}

		size += len(data)
		if size > maxBytes || len(files) == maxFiles {
			return errTooLarge
		}

		files = append(files, c.classify(name, data))

		return nil
	})

	return files, err
}

// classify decides how a file is stored. Binary files count as secret, because they cannot be searched for one.
func (c *converter) classify(name string, data []byte) projectFile {
	info, err := fs.Stat(c.Dir, name)
	isBinary := !utf8.Valid(data) || bytes.IndexByte(data, 0) >= 0
	hasSecretName := secretFile.MatchString(name) || importer.IsSecretName(path.Base(name))

	return projectFile{
		path:         name,
		isBinary:     isBinary,
		isSecret:     isBinary || hasSecretName || importer.ContainsSecret(string(data)),
		isExecutable: err == nil && info.Mode()&0o111 != 0,
		text:         string(data),
	}
}

// loadContent adds a config and a secret, as needed, for a file or directory of the project.
func (c *converter) loadContent(at importer.Position, root string) (*content, error) {
	if c.contents[root] != nil {
		return c.contents[root], nil
	}

	files, err := c.listFiles(root)
	if err != nil {
		return nil, err
	}

	name := root
	if root == "." {
		name = "project"
	}

	loaded := &content{byPath: map[string]api.File{}}
	store := contentStore{converter: c, at: at, name: name}

	for _, file := range files {
		relative := file.path
		if root != "." {
			relative = strings.TrimPrefix(relative[len(root):], "/")
		}

		loaded.byPath[relative] = store.addFile(cmp.Or(relative, path.Base(root)), file)
	}

	loaded.config = api.Deref(store.config).Meta.Name
	loaded.secret = api.Deref(store.secret).Meta.Name
	c.contents[root] = loaded

	return loaded, nil
}

// contentStore adds values to a config and a secret, which it creates when they are needed.
type contentStore struct {
	*converter
	at     importer.Position
	name   string
	config *api.Config
	secret *api.Secret
	keys   map[string]bool
}

// addFile adds a file of the project, and returns the file of a container that has it.
func (s *contentStore) addFile(name string, file projectFile) api.File {
	key := name
	if !api.IsValidKey(key) {
		key = importer.ToKey(name)
	}

	for s.keys[key] {
		key += "_"
	}

	importer.Put(&s.keys, key, true)

	// Warn if the file names Docker's DNS server, which pods cannot reach.
	s.reportResolver(importer.Position{File: s.formatPath(file.path)}, file.text)

	var stored api.File

	value := s.result.EmbedFile(file.path, file.isBinary)
	if file.isSecret {
		stored = s.addSecret(key, value, file.isBinary)
	} else {
		stored = s.addConfig(key, value)
	}

	if file.isExecutable {
		stored.Mode = executableMode
	}

	return stored
}

func (s *contentStore) addConfig(key, value string) api.File {
	if s.config == nil {
		s.config = api.Configs.Make()
		s.config.Meta = s.chooseMeta(api.Configs.Name, s.name)
		s.result.Add(s.at, s.config)
	}

	importer.Put(&s.config.Spec.Data, key, value)

	return api.File{Config: s.config.Meta.Name + "/" + key}
}

func (s *contentStore) addSecret(key, value string, isBinary bool) api.File {
	if s.secret == nil {
		s.secret = api.Secrets.Make()
		s.secret.Meta = s.chooseMeta(api.Secrets.Name, s.name)
		s.result.Add(s.at, s.secret)
	}

	if isBinary {
		importer.Put(&s.secret.Spec.BinaryData, key, value)
	} else {
		importer.Put(&s.secret.Spec.Data, key, value)
	}

	return api.File{Secret: s.secret.Meta.Name + "/" + key, Mode: readableMode}
}

// mountDeclared adds the file for an item of a service's configs or secrets.
func (s *service) mountDeclared(section string, n *node) {
	source := n
	target := ""
	mode := ""

	if n.Kind == importer.Mapping {
		source = n.Get("source")
		target = s.readFixed(n.Get("target"))
		mode = s.readMode(n.Get("mode"))
	}

	name := s.readFixed(source)

	declared := s.root.Get(section, name)
	if declared == nil {
		n.Fail("names nothing in the section %s: declare it there", section)
		return
	}

	target = cmp.Or(target, name)
	if section == "secrets" && !path.IsAbs(target) {
		target = "/run/secrets/" + target
	}

	file := s.loadDeclared(section, declared)
	file.Mode = cmp.Or(mode, file.Mode)

	s.result.Locate(s.ref(), "files", declared.Position)
	s.setFile(n, path.Join("/", target), file)
}

// readMode reads permissions: a text is octal, and so is a number with a leading 0.
func (s *service) readMode(n *node) string {
	n = s.fix(n)
	if n == nil {
		return ""
	}

	if mode, err := strconv.ParseUint(n.Value, 8, 32); err == nil && n.Tag == "!!str" {
		return fmt.Sprintf("%04o", mode)
	}

	return fmt.Sprintf("%04o", n.Int())
}

// loadDeclared returns the file for an entry of the section configs or secrets.
func (c *converter) loadDeclared(section string, n *node) api.File {
	key := section + ":" + n.Name // no path has a colon
	if c.contents[key] == nil {
		c.contents[key] = &content{byPath: map[string]api.File{"": c.addDeclared(n, section == "secrets")}}
	}

	return c.contents[key].byPath[""]
}

// addDeclared converts an entry of the section configs or secrets. Its contents come from the first of: a usable file,
// content, environment, and a new variable that the user must set.
func (c *converter) addDeclared(n *node, isSecret bool) api.File {
	n.Get("name").Use() // only Docker needs it
	n.Get("external").Use()

	store := contentStore{converter: c, at: n.Position, name: n.Name}
	variable := importer.Variable{Name: n.Name, Description: "Contents of the file " + n.Name + ".", IsSecret: isSecret}

	if source := n.Get("file"); source.IsSet() {
		name := c.findInProject(source, c.readFixed(source))

		data, err := c.readFile(name)
		if err == nil && len(data) <= maxBytes {
			file := c.classify(name, data)
			file.isSecret = file.isSecret || isSecret

			return store.addFile(path.Base(name), file)
		}

		source.Report("is replaced by a variable (%v)", cmp.Or(err, errTooLarge))
	}

	var text string

	switch name := c.readFixed(n.Get("environment")); {
	case n.Get("content").IsSet():
		text = n.Get("content").Text()
	case name != "":
		// Treat the variable like a plain ${NAME}: without an operator such as :-, its argument, or nesting.
		text = c.substitute(n, name, "", "", 0)
	default:
		text = c.result.Declare(n.Position, variable)
	}

	// Warn if the text names Docker's DNS server, which pods cannot reach.
	c.reportResolver(n.Position, text)

	if isSecret {
		return store.addSecret("value", text, false)
	}

	return api.File{Content: text}
}
