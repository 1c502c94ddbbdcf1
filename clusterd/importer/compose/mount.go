package compose

import (
	"cmp"
	"errors"
	"io/fs"
	"path"
	"strings"

	"github.com/compose-spec/compose-go/v2/format"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// mount is an item of volumes or tmpfs, in either syntax.
type mount struct {
	node       *node
	kind       string // volume, bind or tmpfs
	source     string
	target     string
	subPath    string
	size       api.Memory // of a tmpfs
	isReadOnly bool
	isEmpty    bool // a new volume does not get the files of the image
}

func (s *service) readMounts() {
	mounts := map[string]mount{} // by target; the last one wins, as in Compose

	for _, n := range s.node.Get("volumes").Items() {
		if m, isKnown := s.parseMount(n); isKnown {
			mounts[m.target] = m
		}
	}

	for _, n := range s.node.Get("tmpfs").Items() {
		if m := s.parseTmpfs(n); m.target != "." {
			mounts[m.target] = m
		}
	}

	if n := s.node.Get("shm_size"); n.IsSet() {
		mounts["/dev/shm"] = mount{node: n, kind: "tmpfs", target: "/dev/shm", size: s.readSize(n)}
	}

	// Outer paths come first, so that inner ones replace their files.
	for _, target := range importer.SortedKeys(mounts) {
		s.addMount(mounts[target])
	}

	for _, section := range []string{"configs", "secrets"} {
		for _, n := range s.node.Get(section).Items() {
			s.mountDeclared(section, n)
		}
	}
}

const unknownMode = "is read-only, because a variable without a value decides that: set it in .env, and import again"

func (s *service) parseMount(n *node) (m mount, isKnown bool) {
	if n.Kind == importer.Mapping {
		return s.parseLongMount(n)
	}

	text, isResolved := s.result.Resolve(n.Text())
	if isResolved {
		s.resolve(n, n.Value)
	}

	config, err := format.ParseVolume(text)
	if err != nil {
		n.Fail("must be [SOURCE:]TARGET[:OPTIONS], such as data:/var/lib/data")
		return m, false
	}

	if s.result.HasPlaceholder(config.Target) {
		s.resolve(n, config.Target)
		return m, false
	}

	if options := strings.TrimPrefix(text, config.Source); s.result.HasPlaceholder(options) {
		n.Report(unknownMode)

		config.ReadOnly = true
	}

	// Labels of SELinux and hints for Docker Desktop need no counterpart.
	if config.Bind != nil && config.Bind.Propagation != "" {
		n.Report("its propagation is left out: the container does not see later mounts of the node")
	}

	return mount{
		node:       n,
		kind:       config.Type,
		source:     config.Source,
		target:     path.Clean(config.Target),
		isReadOnly: config.ReadOnly,
		isEmpty:    config.Volume != nil && config.Volume.NoCopy,
	}, true
}

func (s *service) parseLongMount(n *node) (m mount, isKnown bool) {
	n.Get("consistency").Use()
	n.Get("bind", "selinux").Use()
	n.Get("bind", "create_host_path").Use()

	m = mount{
		node:       n,
		kind:       s.readFixed(n.Get("type")),
		source:     n.Get("source").Text(),
		target:     path.Clean(s.readFixed(n.Get("target"))),
		isReadOnly: true,
	}

	if _, isResolved := s.result.Resolve(n.Get("read_only").Text()); isResolved {
		m.isReadOnly = s.fix(n.Get("read_only")).Bool()
	} else {
		n.Get("read_only").Report(unknownMode)
	}

	if _, isResolved := s.result.Resolve(m.source); isResolved {
		m.source = s.readFixed(n.Get("source"))
	}

	switch m.kind {
	case "volume":
		m.subPath = s.readFixed(n.Get("volume", "subpath"))
		m.isEmpty = s.fix(n.Get("volume", "nocopy")).Bool()
	case "tmpfs":
		m.size = s.readSize(n.Get("tmpfs", "size"))
	}

	return m, true
}

// parseTmpfs parses an item such as /run:size=64m,noexec.
func (s *service) parseTmpfs(n *node) mount {
	target, options, _ := strings.Cut(s.readFixed(n), ":")
	m := mount{node: n, kind: "tmpfs", target: path.Clean(target)}

	for option := range strings.SplitSeq(options, ",") {
		if size, isSize := strings.CutPrefix(option, "size="); isSize && !strings.HasSuffix(size, "%") {
			m.size = parseSize(n, size)
		} else if option != "" && option != "rw" {
			n.Report("its options other than a size in bytes are left out: set owner and mode in the mount")
		}
	}

	return m
}

func (s *service) addMount(m mount) {
	switch {
	case m.kind == "tmpfs":
		if m.size == "" {
			s.result.Report(m.node.Position, "has no size, and gets %s of the container's memory: set scratch",
				defaultScratch)
		}

		s.setMount(m, api.Mount{Scratch: cmp.Or(m.size, defaultScratch), Memory: new(true)})
	case m.kind != "volume" && m.kind != "bind":
		m.node.Report("left out: only volumes, binds and tmpfs have a counterpart")
	case s.result.HasPlaceholder(m.source):
		s.mountNewVolume(m, m.source, s.name+"-"+path.Base(m.target), "its source is a variable without a value")
	case m.kind == "bind":
		s.addBind(m)
	case m.source == "":
		m.node.Report("left out, so the data ends with the container: to keep it, name a volume")
	default:
		s.mountVolume(m, s.findVolume(m))
	}
}

// setMount adds a mount, and reports whether the API accepts it.
func (s *service) setMount(m mount, value api.Mount) bool {
	if m.isReadOnly {
		value.ReadOnly = new(true)
	}

	return s.clearPath(m.node, m.target) &&
		s.apply(m.node, func(spec *api.AppSpec) { importer.Put(&spec.Mounts, m.target, value) })
}

// clearPath removes what the container has at a path and below it. It reports n if the path is below a file.
func (s *service) clearPath(n *node, target string) (isFree bool) {
	for other := range s.spec.Files {
		if strings.HasPrefix(target, other+"/") {
			n.Report("left out: its path is below that of a file")
			return false
		}

		if other == target || strings.HasPrefix(other, target+"/") {
			delete(s.spec.Files, other)
		}
	}

	delete(s.spec.Mounts, target)

	return true
}

// volume is a volume with the services that write to it.
type volume struct {
	*api.Volume
	writers map[*service]bool
}

func (c *converter) addVolume(at importer.Position, key, name string) *volume {
	v := &volume{Volume: api.Volumes.Make(), writers: map[*service]bool{}}
	v.Meta = c.chooseMeta(api.Volumes.Name, name)
	v.Spec.Size = defaultSize

	c.volumes[key] = v
	c.result.Add(at, v.Volume)

	return v
}

// findVolume returns the volume of the section volumes that a mount names, or nil after a failure.
func (s *service) findVolume(m mount) *volume {
	n := s.root.Get("volumes", m.source)
	if n == nil {
		m.node.Fail("names no volume of the section volumes: declare it there, or start a path with ./")
		return nil
	}

	if s.volumes[m.source] != nil {
		return s.volumes[m.source]
	}

	v := s.addVolume(n.Position, m.source, n.Name)
	n.Get("name").Use() // only Docker needs it
	n.Get("external").Use()

	if driver := n.Get("driver"); driver.IsSet() && driver.Value == "local" {
		driver.Use()
	}

	s.result.Report(n.Position, "becomes the new volume %s with %s: set size, and copy existing data with clusterd cp",
		v.Meta.Name, defaultSize)

	return v
}

// mountNewVolume mounts a volume in place of a directory. All mounts with the same key share it.
func (s *service) mountNewVolume(m mount, key, name, cause string) {
	v := s.volumes[key]
	if v == nil {
		if name == "." {
			name = "project"
		}

		v = s.addVolume(m.node.Position, key, name)
	}

	s.result.Report(m.node.Position,
		"becomes the new volume %s with %s, because %s: set size, and copy existing data with clusterd cp",
		v.Meta.Name, defaultSize, cause)

	m.isEmpty = true
	s.mountVolume(m, v)
}

func (s *service) mountVolume(m mount, v *volume) {
	if v == nil {
		return
	}

	value := api.Mount{Volume: v.Meta.Name, Path: m.subPath}
	if !m.isEmpty && !m.isReadOnly {
		value.FromImage = new(true)
	}

	if !s.setMount(m, value) || m.isReadOnly {
		return
	}

	v.writers[s] = true

	if len(v.writers) > 1 || api.Deref(s.spec.Replicas) > 1 {
		v.Spec.Writers = api.WritersNode
	}

	if api.Deref(s.spec.PerNode) {
		s.result.Report(m.node.Position, `pods on all nodes write to it: set a driver and writers = "cluster" `+
			"for the volume, or mount a directory of each node with host")
	}
}

// addBind adds a file or directory of the machine or of the project.
func (s *service) addBind(m mount) {
	name := s.findInProject(m.node, m.source)

	switch {
	case strings.HasSuffix(m.source, ".sock"), strings.HasSuffix(m.target, ".sock"):
		m.node.Report("left out: pods get no sockets of their node, so programs that control Docker do not work")
	case path.IsAbs(m.source):
		if s.setMount(m, api.Mount{Host: path.Clean(m.source)}) {
			s.result.Report(m.node.Position, "must exist on each node: for data of the app, use a volume")
		}
	case name == "":
		m.node.Report("left out: %v, or use a volume", errOutside)
	default:
		s.addProjectBind(m, name)
	}
}

func (s *service) addProjectBind(m mount, name string) {
	info, err := fs.Stat(s.Dir, name)
	isMissing := errors.Is(err, fs.ErrNotExist)
	looksLikeFile := path.Ext(name) != "" && path.Ext(m.target) != "" && path.Ext(m.target) != ".d"

	switch {
	case isMissing && looksLikeFile:
		m.node.Report("left out, because the file does not exist: create it, and import again")
	case isMissing:
		s.mountNewVolume(m, "./"+name, name, "the directory does not exist")
	case err != nil:
		m.node.Report("left out (%v): copy it into the project, and import again", removePath(err))
	case info.IsDir() && s.isBuiltFrom(name):
		m.node.Report("left out, because it is the source of the image: a change of the code is a new image")
	default:
		s.addProjectFiles(m, name, info.IsDir())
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

func (s *service) addProjectFiles(m mount, name string, isDir bool) {
	files, err := s.loadContent(m.node.Position, name)

	switch {
	case isDir && err == nil && len(files.byPath) == 0:
		s.mountNewVolume(m, "./"+name, name, "the directory is empty")
	case isDir && err != nil && !m.isReadOnly:
		s.mountNewVolume(m, "./"+name, name, err.Error())
	case err != nil:
		m.node.Report("left out, because %v: put it into the image, or into a volume", err)
	default:
		for _, relative := range importer.SortedKeys(files.byPath) {
			s.setFile(m.node, path.Join(m.target, relative), files.byPath[relative])
		}

		if !m.isReadOnly {
			s.result.Report(m.node.Position, "becomes read-only: if the program keeps data there, use a volume")
		}
	}
}

func (s *service) setFile(n *node, target string, file api.File) {
	if s.clearPath(n, target) {
		s.apply(n, func(spec *api.AppSpec) { importer.Put(&spec.Files, target, file) })
	}
}
