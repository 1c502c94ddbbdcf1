package compose

import (
	"cmp"
	"fmt"
	"path"
	"strconv"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/hclprint"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// content has the files of containers that stand for a file or directory of the project.
type content struct {
	byPath  map[string]api.File // by path in the directory, or "" for a single file
	config  string              // name of the config that is mounted as the directory, or ""
	secret  string              // likewise
	singles []string            // paths of the files that this mount cannot provide
}

// Modes of files. As in Compose, all users can read secrets, because many programs change their user first.
const (
	readableMode   = "0444"
	executableMode = "0555"
)

// loadContent adds the configs and secrets for a file or directory of the project.
func (c *converter) loadContent(at importer.Position, root string) (*content, error) {
	if c.contents[root] != nil {
		return c.contents[root], nil
	}

	found := c.listFiles(root)
	if found.err != nil {
		return nil, found.err
	}

	name := root
	if root == "." {
		name = "project"
	}

	loaded := &content{byPath: map[string]api.File{}, singles: listSingles(found.bundles)}

	for _, b := range found.bundles {
		store := contentStore{converter: c, at: at, name: name}

		for _, file := range b.files {
			loaded.byPath[file.relative] = store.addFile(cmp.Or(file.relative, path.Base(root)), file)
		}

		if b.isMounted {
			loaded.config = cmp.Or(loaded.config, api.Deref(store.config).Meta.Name)
			loaded.secret = cmp.Or(loaded.secret, api.Deref(store.secret).Meta.Name)
		}
	}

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

	value := s.result.EmbedFile(file.path, len(file.text), file.needsBase64)
	if file.isSecret {
		stored = s.addSecret(key, value, file.needsBase64)
	} else {
		stored = s.addConfig(key, value, file.needsBase64)
	}

	if file.isExecutable {
		stored.Mode = executableMode
	}

	return stored
}

func (s *contentStore) addConfig(key, value string, isBinary bool) api.File {
	if s.config == nil {
		s.config = api.Configs.Make()
		s.config.Meta = s.chooseMeta(api.Configs.Name, s.name)
		s.result.Add(s.at, s.config)
	}

	if isBinary {
		importer.Put(&s.config.Spec.BinaryData, key, value)
	} else {
		importer.Put(&s.config.Spec.Data, key, value)
	}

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

		file, err := c.readProjectFile(name)
		if err == nil {
			file.isSecret = file.isSecret || isSecret
			return store.addFile(path.Base(name), file)
		}

		source.Report("is replaced by a variable, because %v", err)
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

	// The spec of an app has little room, and no field for the bytes that Terraform would change.
	if len(text) > api.MaxWorkloadBytes/8 || !hclprint.KeepsText(text) {
		return store.addConfig("value", text, false)
	}

	return api.File{Content: text}
}
