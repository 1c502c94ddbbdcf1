package compose

import (
	"errors"
	"fmt"
	"io/fs"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
)

// load merges all files into c.root, and validates the result. In a conflict, a service wins over the one that it
// extends, a file over those that it includes, and a later file or YAML document over an earlier one.
//
// Problems collect in c.result: Fail rejects the input, and Report adds a finding, which warns the user of a
// difference. Keys that the import never uses become findings, too. Get, Items and Text take part in that tracking;
// Peek and Children do not. All methods of a node do nothing on nil, which stands for a missing key.
func (c *converter) load() {
	c.loadDotEnv()

	for _, file := range c.Files {
		c.root = merge(c.root, c.loadFile(file, ".", true))
	}

	if c.result.Err() != nil {
		return
	}

	if c.root == nil {
		c.result.Fail(importer.Position{File: c.Files[0].Name, Line: 1}, "is empty: name a Compose file with services")
		return
	}

	removeResets(c.root)

	// This comes before the schema, which takes seconds for far too many.
	if services := c.root.Peek("services"); len(listChildren(services)) > MaxServices {
		services.Fail("must have at most %d services, got %d: split them", MaxServices, len(services.Children))
		return
	}

	c.validate()
	c.reportImplicitFiles()
}

// reportImplicitFiles reports the files that docker compose would read without being asked.
func (c *converter) reportImplicitFiles() {
	c.env["COMPOSE_FILE"].Report("has no effect: name each of its files in the command, in the same order")
	c.env["COMPOSE_ENV_FILES"].Report("has no effect: join its files, and name the result with --env-file")

	first := filepath.Base(c.Files[0].Name)

	for _, extension := range []string{".yaml", ".yml"} {
		name := strings.TrimSuffix(first, path.Ext(first)) + ".override" + extension
		isGiven := func(f File) bool { return filepath.Base(f.Name) == name }

		if _, err := fs.Stat(c.Dir, name); err == nil && !slices.ContainsFunc(c.Files, isGiven) {
			c.result.Report(importer.Position{File: c.formatPath(name)}, "was not read: to apply it, name it as well")
		}
	}
}

// loadFile returns the merged documents of a file, with its variables and in the long syntax. dir is the directory of
// its relative paths. With isWhole, it also follows the keys include and extends. isWhole is false for a file that is
// only read because a service extends one of its services.
func (c *converter) loadFile(file File, dir string, isWhole bool) (root *node) {
	c.dirs[file.Name] = dir

	for _, document := range c.result.ParseYAML(file.Name, file.Data) {
		if document.Kind != importer.Mapping {
			document.Fail("must be a mapping with the key services")
			continue
		}

		// An x- key with an anchor is a template, of which each alias has a copy. Remove it, or it would be reported as
		// unused.
		document.Children = slices.DeleteFunc(document.Children, func(n *node) bool {
			return isExtension(n) && hasAnchor(n)
		})

		c.interpolateAll(document)

		for _, service := range listChildren(document.Peek("services")) {
			c.normalize(service)
		}

		root = merge(root, document)
	}

	if root == nil || !isWhole {
		return root
	}

	c.loading = append(c.loading, file.Name)
	defer func() { c.loading = c.loading[:len(c.loading)-1] }()

	for _, service := range listChildren(root.Peek("services")) {
		c.extend(root, service, 0)
	}

	return merge(c.loadIncludes(remove(root, "include")), root)
}

func hasAnchor(n *node) bool { return n.HasAnchor || slices.ContainsFunc(n.Children, hasAnchor) }

// listChildren returns the children of a YAML node that may be nil. Unlike Items and Entries, it does not check the
// node's type, and has no effect on the findings that the user gets about unused keys.
func listChildren(n *node) []*node {
	if n == nil {
		return nil
	}

	return n.Children
}

// remove removes a key from a mapping, and returns its value or nil.
func remove(n *node, key string) *node {
	value := n.Peek(key)
	if value != nil {
		n.Children = slices.DeleteFunc(n.Children, func(child *node) bool { return child == value })
	}

	return value
}

// loadIncludes returns the merged files of the list include, or nil.
func (c *converter) loadIncludes(include *node) (root *node) {
	for _, item := range include.Items() {
		paths := []*node{item}
		if item.Kind == importer.Mapping {
			paths = listOneOrMore(item.Get("path"))
		}

		for _, n := range paths {
			root = merge(root, c.loadReferenced(n, true))
		}

		c.result.ReportUnused(item, func(*node) string {
			return "included files have the variables of the project, and paths relative to themselves"
		})
	}

	return root
}

// listOneOrMore returns the items of a list, or else the node itself.
func listOneOrMore(n *node) []*node {
	switch {
	case !n.IsSet():
		return nil
	case n.Kind == importer.List:
		return n.Items()
	}

	return []*node{n}
}

// loadReferenced loads the file whose path is in n. It returns nil after a failure.
func (c *converter) loadReferenced(n *node, isWhole bool) *node {
	c.loads++

	// findInProject refuses a path in which a variable has stayed unresolved.
	name, _ := c.result.Resolve(n.Text())
	name = c.findInProject(n, name)

	data, err := c.readFile(name)

	switch {
	case err != nil:
		n.Fail("cannot read the file: %v", err)
	case isWhole && slices.Contains(c.loading, c.formatPath(name)):
		n.Fail("the file includes itself: remove this line")
	case c.loads > MaxLoads:
		n.Fail("the project includes and extends files more than %d times: merge some", MaxLoads)
	default:
		c.reportOtherDotEnv(n, path.Dir(name), isWhole)
		return c.loadFile(File{Name: c.formatPath(name), Data: data}, path.Dir(name), isWhole)
	}

	return nil
}

// reportOtherDotEnv reports the .env in the directory of an included file. Compose reads that for include, but not for
// extends. The directory "." is that of the project itself.
func (c *converter) reportOtherDotEnv(n *node, dir string, isIncluded bool) {
	if _, err := fs.Stat(c.Dir, path.Join(dir, ".env")); err == nil && isIncluded && dir != "." {
		n.Report("the .env beside this file was not read: copy its variables to that of the project")
	}
}

// extend merges a service of a file with its base.
func (c *converter) extend(root, service *node, depth int) {
	const maxDepth = 20

	extends := service.Peek("extends")
	if extends == nil {
		return
	}

	if depth > maxDepth {
		remove(service, "extends").Fail("leads back to this service, or through more than %d: remove it", maxDepth)
		return
	}

	name := extends
	if extends.Kind == importer.Mapping {
		name = extends.Get("service")

		if file := extends.Get("file"); file.IsSet() {
			root = c.loadReferenced(file, false)
		}
	}

	baseName, _ := c.result.Resolve(name.Text())
	c.result.ReportUnused(extends, advise)

	base := root.Peek("services").Peek(baseName)
	if base == nil {
		remove(service, "extends").Fail("names no service of the file: correct it")
		return
	}

	// The key extends stays during the recursion, so that a cycle reaches maxDepth and is reported.
	c.extend(root, base, depth+1)
	remove(service, "extends")

	service.Children = merge(base.Clone(), service).Children
}

// merge returns base with the values of override, by the rules of Compose. Both can be nil, and are changed.
func merge(base, override *node) *node {
	switch {
	case base == nil:
		return override
	case override == nil:
		return base
	}

	hasTag := override.Tag == "!override" || override.Tag == "!reset" || base.Tag == "!reset"
	isReplaced := hasTag || base.Kind != override.Kind || isCommand(override)

	switch {
	// A key without a value does not clear a mapping or a list, except for a command.
	case override.Tag == "!!null" && base.Kind != importer.Scalar && !isCommand(base):
		return base
	case isReplaced || base.Kind == importer.Scalar:
		return override
	case base.Kind == importer.List:
		base.Children = append(base.Children, override.Children...)
		return base
	}

	indexes := map[string]int{}
	for i, child := range base.Children {
		indexes[child.Name] = i
	}

	for _, child := range override.Children {
		if i, exists := indexes[child.Name]; exists {
			base.Children[i] = merge(base.Children[i], child)
		} else {
			base.Children = append(base.Children, child)
		}
	}

	return base
}

// isCommand reports whether a node is a list of words, which is never merged.
func isCommand(n *node) bool {
	return n.Kind == importer.List && slices.Contains([]string{"command", "entrypoint", "test"}, n.Name)
}

// removeResets removes the keys with the tag !reset, and scalars that a list has twice after a merge.
func removeResets(n *node) {
	seen := map[string]bool{}

	n.Children = slices.DeleteFunc(n.Children, func(child *node) bool {
		isItem := n.Kind == importer.List && child.Kind == importer.Scalar && !isCommand(n)
		isRepeated := isItem && seen[child.Value]
		seen[child.Value] = isItem

		return child.Tag == "!reset" || isRepeated
	})

	for _, child := range n.Children {
		removeResets(child)
	}
}

// normalize turns the keys of a service that have two forms into the one that can be merged.
func (c *converter) normalize(service *node) {
	for _, n := range service.Children {
		switch n.Name {
		case "environment", "sysctls", "labels", "annotations", "networks", "depends_on":
			c.listToMapping(n)
		case "env_file", "tmpfs", "dns", "dns_search":
			wrapScalar(n, importer.List, "")
		case "extra_hosts":
			hostsToList(n)
		case "build":
			wrapScalar(n, importer.Mapping, "context")
		}
	}

	// In the list form of depends_on, a name means the condition service_started. Only the entries that listToMapping
	// has made have no tag: a null in the file has !!null.
	for _, n := range listChildren(service.Peek("depends_on")) {
		if n.Kind == importer.Null && n.Tag == "" {
			n.Kind = importer.Mapping
			n.Children = []*node{n.NewChild(importer.Scalar, "condition", "service_started")}
		}
	}
}

// hostsToList turns a mapping of host names to one or more addresses into a list of NAME=ADDRESS.
func hostsToList(n *node) {
	if n.Kind != importer.Mapping {
		return
	}

	entries := n.Children
	n.Kind = importer.List
	n.Children = nil

	for _, entry := range entries {
		wrapScalar(entry, importer.List, "")

		for _, address := range entry.Children {
			n.Children = append(n.Children, address.NewChild(importer.Scalar, "", entry.Name+"="+address.Value))
		}
	}
}

// wrapScalar turns a scalar into a list or mapping with that one value. A scalar with !reset only removes its key.
func wrapScalar(n *node, kind importer.Kind, key string) {
	if n.Kind == importer.Scalar && n.Tag != "!reset" {
		n.Kind = kind
		n.Children = []*node{n.NewChild(importer.Scalar, key, n.Value)}
	}
}

var plainName = regexp.MustCompile(`^[\w./-]+$`)

// listToMapping turns a list of NAME=VALUE or NAME into a mapping.
func (c *converter) listToMapping(n *node) {
	if n.Kind != importer.List {
		return
	}

	items := n.Children
	n.Kind = importer.Mapping
	n.Children = nil
	entries := map[string]*node{}

	for _, item := range items {
		name, value, hasValue := strings.Cut(item.Text(), "=")

		name, isKnown := c.resolve(item, name)
		if !isKnown {
			continue
		}

		entry := item.NewChild(importer.Null, name, value)
		if hasValue {
			entry.Kind = importer.Scalar
		}

		// Messages print Key. An unusual name may be a misplaced value, such as a password, so it stays out of them.
		if plainName.MatchString(name) {
			entry.Key = n.Key + "." + name
		}

		// The last item of a name wins.
		if first := entries[name]; first != nil {
			*first = *entry
		} else {
			entries[name] = entry
			n.Children = append(n.Children, entry)
		}
	}
}

// findInProject returns the path in the project of a path in the file of n, or "" if it is outside.
func (c *converter) findInProject(n *node, name string) string {
	name = toSlashes(name)

	// A colon indicates a drive of Windows, or a URL.
	isElsewhere := name == "" || path.IsAbs(name) || name[0] == '~' || strings.Contains(name, ":")

	name = path.Join(c.dirs[n.File], name)
	if isElsewhere || !fs.ValidPath(name) || c.result.HasPlaceholder(name) {
		return ""
	}

	return name
}

// toSlashes returns a path such as .\app.env with slashes. A project from Windows gives the same result everywhere.
func toSlashes(name string) string { return strings.ReplaceAll(name, `\`, "/") }

func (c *converter) formatPath(name string) string {
	return filepath.Join(c.DirName, filepath.FromSlash(name))
}

var errOutside = errors.New("it is not in the directory of the first Compose file: copy it there")

// readFile reads a regular file by a result of findInProject. Errors do not repeat the path.
func (c *converter) readFile(name string) ([]byte, error) {
	if name == "" {
		return nil, errOutside
	}

	info, err := fs.Stat(c.Dir, name)

	switch {
	case err != nil:
		return nil, removePath(err)
	case !info.Mode().IsRegular():
		return nil, errors.New("it is not a regular file")
	case info.Size() > importer.MaxFileSize:
		return nil, fmt.Errorf("it is larger than %d MiB", importer.MaxFileSize>>20)
	case !c.reserve(importer.Position{File: c.formatPath(name)}, int(info.Size())):
		return nil, errors.New("the project is too large")
	}

	data, err := fs.ReadFile(c.Dir, name)

	return data, removePath(err)
}

func removePath(err error) error {
	if pathErr, ok := errors.AsType[*fs.PathError](err); ok {
		return pathErr.Err
	}

	return err
}
