package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"path"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The source of a bind mount is one of three things. An absolute path stays a path of the node. A file or small
// directory of the project becomes a config. Any other directory is a data directory, and becomes a volume.

// findDataDir returns the key of a bind mount's source, and whether the mount shows that it is a data directory.
func (s *service) findDataDir(m mount) (key string, isData bool) {
	looksLikeFile := path.Ext(m.source) != "" && path.Ext(m.target) != "" && path.Ext(m.target) != ".d"

	if s.result.HasPlaceholder(m.source) {
		return "./" + path.Clean(m.source), !m.isSocket() && !looksLikeFile
	}

	if m.kind != "bind" || path.IsAbs(m.source) || m.isSocket() {
		return "", false
	}

	key = "./" + path.Join(s.dirs[m.node.File], m.source) // no name of a volume starts like this

	name := s.findInProject(m.node, m.source)
	if name == "" {
		return key, !looksLikeFile && !m.isReadOnly
	}

	info, err := fs.Stat(s.Dir, name)
	if errors.Is(err, fs.ErrNotExist) && !looksLikeFile {
		return key, true
	}

	if err != nil || !info.IsDir() || s.isBuiltFrom(name) {
		return key, false
	}

	files, err := s.listFiles(name)
	if err != nil { // too large for a config, or unreadable
		return key, !m.isReadOnly
	}

	return key, len(files) == 0
}

func (m mount) isSocket() bool {
	return strings.HasSuffix(m.source, ".sock") || strings.HasSuffix(m.target, ".sock")
}

// addBind adds a file or directory of the machine or of the project.
func (s *service) addBind(m mount) {
	key, _ := s.findDataDir(m)
	name := s.findInProject(m.node, m.source)

	switch {
	case m.isSocket():
		m.node.Report("left out: pods get no sockets of their node, so programs that control Docker do not work")
	case s.isDataDir[key]:
		s.mountDataDir(m, key)
	case s.result.HasPlaceholder(m.source):
		m.reportLeftOut("left out, because its source has a variable without a value: set that in .env, and import again")
	case path.IsAbs(m.source):
		s.mountHost(m)
	case name == "":
		m.reportLeftOut("left out, because %v, and import again", errOutside)
	default:
		s.addProjectBind(m, name)
	}
}

// reportLeftOut reports a bind mount without a counterpart. The program may keep data in a writable one.
func (m mount) reportLeftOut(format string, args ...any) {
	if m.isReadOnly {
		m.node.Report(format, args...)
	} else {
		m.node.ReportRisk(importer.RiskData, format+"; if the program writes there, use a volume", args...)
	}
}

// mountDataDir mounts a volume in place of a directory. One within another data directory is a path in its volume,
// so that services still share the files.
func (s *service) mountDataDir(m mount, key string) {
	root := key
	for dir := key; strings.Contains(dir, "/"); dir = dir[:strings.LastIndex(dir, "/")] {
		if s.isDataDir[dir] && path.Base(dir) != ".." {
			root = dir
		}
	}

	v := s.volumes[root]
	if v == nil {
		v = s.addVolume(m.node.Position, root, s.nameDataDir(root, m))
	}

	m.subPath = strings.TrimPrefix(key[len(root):], "/")
	m.isEmpty = true // a bind mount hides the files of the image
	s.mountVolume(m, v)
}

func (s *service) nameDataDir(key string, m mount) string {
	if s.result.HasPlaceholder(key) {
		return s.name + "-" + path.Base(m.target)
	}

	return cmp.Or(strings.Trim(key, "./~"), "project")
}

// clockFiles are often mounted without :ro, although no program writes to them.
var clockFiles = []string{"/etc/localtime", "/etc/timezone"}

func (s *service) mountHost(m mount) {
	source := path.Clean(m.source)
	m.isReadOnly = m.isReadOnly || slices.Contains(clockFiles, source)

	switch {
	case !s.setMount(m, api.Mount{Host: source}):
	case m.isReadOnly:
		s.result.Report(m.node.Position, "create %s on each node that lacks it: Docker would create a missing directory",
			importer.Subject(source))
	default:
		s.result.ReportRisk(importer.RiskData, m.node.Position, "the app writes to %s on whichever node it first runs: "+
			"create the directory, and choose the node with your data in placement, or use a volume",
			importer.Subject(source))
	}
}

func (s *service) addProjectBind(m mount, name string) {
	info, err := fs.Stat(s.Dir, name)

	switch {
	case errors.Is(err, fs.ErrNotExist):
		m.reportLeftOut("left out, because the file does not exist: create it, and import again")
		return
	case err != nil:
		m.reportLeftOut("left out (%v): copy it into the project, and import again", removePath(err))
		return
	case info.IsDir() && s.isBuiltFrom(name):
		m.reportLeftOut("left out, because it is the source of the image: a change of the code is a new image")
		return
	}

	files, err := s.loadContent(m.node.Position, name)
	if err != nil {
		m.reportLeftOut("left out, because %v: put it into the image", err)
		return
	}

	if info.IsDir() {
		s.mountDirectory(m, files)
	} else {
		s.setFile(m.node, m.target, files.byPath[""])
	}

	if !m.isReadOnly {
		s.result.ReportRisk(importer.RiskData, m.node.Position, "the mount at %s becomes read-only: "+
			"if the program writes there, use a volume; otherwise add :ro", importer.Subject(m.target))
	}
}

// mountDirectory mounts a directory of the project, which hides what the image has there.
func (s *service) mountDirectory(m mount, files *content) {
	paths := importer.SortedKeys(files.byPath)
	isKeyed := !slices.ContainsFunc(paths, func(relative string) bool { return !api.IsValidKey(relative) })

	directory := api.Mount{Config: files.config, Secret: files.secret}
	if files.secret != "" {
		directory.Mode = readableMode
	}

	if !isKeyed { // the keys would appear as files with other names
		directory = api.Mount{Scratch: "1Mi", ReadOnly: new(true)}
	}

	if !s.setMount(m, directory) {
		return
	}

	for _, relative := range paths {
		if file := files.byPath[relative]; !isKeyed || file.Mode == executableMode {
			s.setFile(m.node, path.Join(m.target, relative), file)
		}
	}
}

// isBuiltFrom reports whether a directory of the project has the source code of the service's image.
func (s *service) isBuiltFrom(dir string) bool {
	build := s.node.Peek("build")
	if !build.IsSet() {
		return false
	}

	context, _ := s.result.Resolve(api.Deref(build.Peek("context")).Value)
	context = s.findInProject(build, cmp.Or(context, "."))

	return dir == context || dir == "." || dir == path.Join(context, "src")
}
