package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"path"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The source of a bind mount is one of three things. An absolute path stays a path of the node. A file of the project,
// or a directory that fits a pod, becomes configs. Any other directory is a data directory, and becomes a volume.
//
// Several mounts can have the same source, so there are two passes. The first enters a source in s.isDataDir if
// suggestsDataDir is true for any of its mounts. In the second, addBind converts each mount.

// findDirKey returns the key of a bind mount's source in s.isDataDir and s.volumes: its cleaned path with the prefix
// ./, which keeps it apart from the names of volumes. It returns "" for other mounts, and for paths of the node.
func (s *service) findDirKey(m mount) string {
	switch {
	case m.isSocket():
		return ""
	case s.result.HasPlaceholder(m.source): // it has a variable without a value, so its real path is unknown
		return "./" + path.Clean(m.source)
	case m.kind != "bind" || path.IsAbs(m.source):
		return ""
	}

	return "./" + path.Join(s.dirs[m.node.File], toSlashes(m.source))
}

// fileName matches the last element of a path that probably is a file: a name with an extension other than .d, the name
// .env, or one like Caddyfile. Names such as .n8n and conf.d count as directories.
var fileName = regexp.MustCompile(`^(.+\.([^d]|..+)|\.env|[A-Z]\w*file)$`)

// suggestsDataDir reports whether a bind mount is evidence that its source is a data directory.
func (s *service) suggestsDataDir(m mount) bool {
	name := s.findInProject(m.node, m.source) // "" if the source is outside the project

	info, err := fs.Stat(s.Dir, name)
	// There is nothing to look at, so the names decide. Docker would create a missing source as a directory.
	if name == "" || errors.Is(err, fs.ErrNotExist) {
		looksLikeFile := fileName.MatchString(path.Base(toSlashes(m.source))) &&
			fileName.MatchString(path.Base(m.target))

		return !looksLikeFile && !m.isReadOnly
	}

	if err != nil || !info.IsDir() || s.isBuiltFrom(name) {
		return false
	}

	found := s.listFiles(name)
	if found.err != nil { // too large for a pod, or unreadable
		return !m.isReadOnly
	}

	return len(found.bundles) == 0 // files become configs; an empty directory waits for data
}

func (m mount) isSocket() bool {
	return strings.HasSuffix(m.source, ".sock") || strings.HasSuffix(m.target, ".sock")
}

// addBind adds a file or directory of the machine or of the project.
func (s *service) addBind(m mount) {
	name := s.findInProject(m.node, m.source) // "" if the source is outside the project

	switch {
	case m.isSocket():
		m.node.Report("left out: pods get no sockets of their node, so programs that control Docker do not work")
	case s.isDataDir[m.dirKey] && !s.isBuiltFrom(name): // another service's data may be this one's source code
		s.mountDataDir(m)

		if err := s.listings[name].err; err != nil {
			s.result.ReportRisk(
				importer.RiskData,
				m.node.Position,
				"the directory becomes a volume without its files, "+
					"because %v: copy them with clusterd cp, or put them into the image",
				err,
			)
		}
	case s.result.HasPlaceholder(m.source):
		m.reportLeftOut(
			"left out, because its source has a variable without a value: set that in .env, and import again",
		)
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
func (s *service) mountDataDir(m mount) {
	// Find the outermost data directory among the prefixes of the key. Skip a prefix that ends in "..", because it need
	// not be a parent: "../../x" is not within "..".
	root := m.dirKey
	for dir := root; strings.Contains(dir, "/"); dir = dir[:strings.LastIndex(dir, "/")] {
		if s.isDataDir[dir] && path.Base(dir) != ".." {
			root = dir
		}
	}

	v := s.volumes[root]
	if v == nil {
		v = s.addVolume(m.node.Position, root, s.nameDataDir(root))
	}

	if root != m.dirKey {
		s.result.ReportRisk(importer.RiskData, m.node.Position, "%s: the directory is within another mounted one, "+
			"and shares its volume: if an earlier import gave it a volume of its own, copy that data",
			importer.Subject(strings.TrimPrefix(m.dirKey, "./")))
	}

	m.subPath = strings.TrimPrefix(m.dirKey[len(root):], "/")
	m.isEmpty = true // a bind mount hides the files of the image
	s.mountVolume(m, v)
}

// nameDataDir returns the name of the volume for a data directory, such as dir-up-data for ../data.
func (s *service) nameDataDir(key string) string {
	return "dir" + strings.NewReplacer("..", "up", "~", "home").Replace(s.result.ShowVariables(key))
}

// clockFiles are often mounted without :ro, although no program writes to them.
var clockFiles = []string{"/etc/localtime", "/etc/timezone"}

func (s *service) mountHost(m mount) {
	source := path.Clean(m.source)
	m.isReadOnly = m.isReadOnly || slices.Contains(clockFiles, source)

	switch {
	case !s.setMount(m, api.Mount{Host: source}): // the mount was refused, so it needs no advice
	case m.isReadOnly:
		s.result.Report(m.node.Position,
			"create %s on each node that lacks it: Docker would create a missing directory",
			importer.Subject(source))
	default:
		s.result.ReportRisk(importer.RiskData, m.node.Position,
			"the app writes to %s on whichever node it first runs: "+
				"create the directory, and choose the node with your data in placement, or use a volume",
			importer.Subject(source))
	}
}

func (s *service) addProjectBind(m mount, name string) {
	info, err := fs.Stat(s.Dir, name)

	switch {
	case errors.Is(err, fs.ErrNotExist):
		m.reportLeftOut("left out, because it does not exist: create it, and import again")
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
		s.setFile(m.node, m.target, files.byPath[""]) // a single file has the empty path
	}

	if !m.isReadOnly {
		s.result.ReportRisk(importer.RiskData, m.node.Position, "the mount at %s becomes read-only: "+
			"if the program writes there, use a volume; otherwise add :ro", importer.Subject(m.target))
	}
}

// mountDirectory mounts a directory of the project, which hides what the image has there.
func (s *service) mountDirectory(m mount, files *content) {
	directory := api.Mount{Config: files.config, Secret: files.secret}
	if !directory.IsContent() {
		directory = api.Mount{Scratch: "1Mi", ReadOnly: new(true)}
	} else if files.secret != "" {
		directory.Mode = readableMode // as in Compose, every user of the container can read it
	}

	if !s.setMount(m, directory) {
		return
	}

	for _, relative := range files.singles {
		s.setFile(m.node, path.Join(m.target, relative), files.byPath[relative])
	}

	// On Docker, the container also sees the data directories within this one, so their volumes are mounted there.
	prefix := strings.TrimSuffix(m.dirKey, "/.") + "/" // the project's own directory has the key "./."

	for _, key := range importer.SortedKeys(s.isDataDir) {
		relative, hasPrefix := strings.CutPrefix(key, prefix)
		target := path.Join(m.target, relative)

		_, hasOwnMount := s.mounts[target]
		if hasPrefix && !hasOwnMount && s.isSubPath(relative) {
			s.mountDataDir(mount{node: m.node, dirKey: key, target: target, isReadOnly: m.isReadOnly})
		}
	}
}

// isSubPath reports whether the rest of a key, after the prefix of a directory, is a path below that directory. The
// prefix does not prove it: that of the project is "./", with which "./../data" and "./~/data" start, too.
func (s *service) isSubPath(name string) bool {
	return fs.ValidPath(name) && name != "." && name[0] != '~' && !s.result.HasPlaceholder(name)
}

// isBuiltFrom reports whether a directory of the project has the source code of the service's image.
// That is a guess: the build context, its directory src and the whole project count as source code.
func (s *service) isBuiltFrom(dir string) bool {
	build := s.node.Peek("build")
	if !build.IsSet() || dir == "" {
		return false
	}

	context, _ := s.result.Resolve(api.Deref(build.Peek("context")).Value)
	context = s.findInProject(build, cmp.Or(context, "."))

	return dir == context || dir == "." || dir == path.Join(context, "src")
}
