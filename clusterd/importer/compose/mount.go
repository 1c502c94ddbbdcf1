package compose

import (
	"cmp"
	"path"
	"strings"

	"github.com/compose-spec/compose-go/v2/format"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Mounts are converted in two passes: parseMounts runs for all services, and then addMounts writes their specs.
//
// The type node is a YAML node of the input. It is nil for a missing key, and Report and Use then do nothing. Use marks
// a key that needs no counterpart, so that it gets no finding. A placeholder stands for a variable in a text. Resolve,
// readFixed and fix replace it by the variable's default, where the import needs the value itself.

// mount is an item of volumes or tmpfs, in either syntax.
type mount struct {
	node       *node
	kind       string // volume, bind or tmpfs
	source     string
	target     string
	subPath    string
	dirKey     string     // key of a bind mount's source in isDataDir; "" for absolute paths and other mounts
	size       api.Memory // of a tmpfs
	isReadOnly bool
	isEmpty    bool // a new volume does not get the files of the image
}

// parseMounts sets s.mounts. It also records in isDataDir which sources of bind mounts hold data, not configuration.
func (s *service) parseMounts() {
	mounts := map[string]mount{} // the last one of a target wins, as in Compose

	for _, n := range s.node.Get("volumes").Items() {
		if m, isKnown := s.parseMount(n); isKnown {
			mounts[m.target] = m
		}
	}

	for _, n := range s.node.Get("tmpfs").Items() {
		// The target is "." if its variable has no value, which readFixed has reported.
		if m := s.parseTmpfs(n); m.target != "." {
			mounts[m.target] = m
		}
	}

	if n := s.node.Get("shm_size"); n.IsSet() {
		mounts["/dev/shm"] = mount{node: n, kind: "tmpfs", target: "/dev/shm", size: s.readSize(n)}
	}

	for _, target := range importer.SortedKeys(mounts) {
		m := mounts[target]
		m.dirKey = s.findDirKey(m)
		mounts[target] = m

		if m.dirKey != "" && s.suggestsDataDir(m) {
			s.isDataDir[m.dirKey] = true
		}
	}

	s.mounts = mounts
}

func (s *service) addMounts() {
	s.node.Get("volumes_from").ReportRisk(importer.RiskData,
		"left out, so what the program writes there ends with its container: mount the same volumes by name")

	// Outer paths come first, so that inner ones replace their files.
	for _, target := range importer.SortedKeys(s.mounts) {
		s.addMount(s.mounts[target])
	}

	for _, section := range []string{"configs", "secrets"} {
		for _, n := range s.node.Get(section).Items() {
			s.mountDeclared(section, n)
		}
	}

	// Docker gives each VOLUME of the image an anonymous volume. A job ends with its container, and needs none.
	if !s.isJob {
		for _, dir := range s.result.ListUnmountedVolumes(s.spec.Container) {
			s.addMount(mount{node: s.node.Get("image"), kind: "volume", target: dir})
		}
	}
}

const (
	unknownMode   = "is read-only, because a variable without a value decides that: set it in .env, and import again"
	unknownTarget = "left out, because its path has a variable without a value: set that in .env, and import again"
)

// parseMount parses an item of volumes. isKnown is false if the item is left out, which has then been reported.
func (s *service) parseMount(n *node) (m mount, isKnown bool) {
	if n.Kind == importer.Mapping {
		return s.parseLongMount(n)
	}

	text, isResolved := s.result.Resolve(n.Text())
	if isResolved {
		s.resolve(n, n.Value) // only for its finding that the values of variables are now fixed
	}

	config, err := format.ParseVolume(text)
	if err != nil {
		n.Fail("must be [SOURCE:]TARGET[:OPTIONS], such as data:/var/lib/data")
		return m, false
	}

	if s.result.HasPlaceholder(config.Target) {
		n.ReportRisk(importer.RiskData, unknownTarget)
		return m, false
	}

	// The source is cut off and the target has no placeholder, so one that remains is in the options, and may be "ro".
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
	if _, isResolved := s.result.Resolve(n.Get("target").Text()); !isResolved {
		n.ReportRisk(importer.RiskData, unknownTarget)
		return m, false
	}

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
		s.mountTmpfs(m)
	case m.kind != "volume" && m.kind != "bind":
		m.node.Report("left out: only volumes, binds and tmpfs have a counterpart")
	// A source with an unresolved variable looks like the name of a volume, but may be a path. addBind decides.
	case m.kind == "bind" || s.result.HasPlaceholder(m.source):
		s.addBind(m)
	case m.source != "":
		s.mountVolume(m, s.findVolume(m))
	case s.hasReplicas(): // without a source, this and the next case are anonymous volumes
		m.node.ReportRisk(importer.RiskData, "%s is scratch space, which starts empty and ends with its pod: "+
			"for a volume of each replica, set stateful, and volume and size in the mount", importer.Subject(m.target))
		s.setMount(m, api.Mount{Scratch: defaultSize})
	default:
		s.mountVolume(m, s.addVolume(m.node.Position, s.name+":"+m.target, s.name+m.target))
	}
}

func (s *service) mountTmpfs(m mount) {
	s.result.Report(m.node.Position, "unlike on Docker, the tmpfs at %s keeps its files when the container restarts, "+
		"and has %s unless it sets a size: let the program remove stale PID files, and set scratch",
		importer.Subject(m.target), defaultScratch)

	scratch := api.Mount{Scratch: cmp.Or(m.size, defaultScratch), InMemory: new(true)}
	if !m.isReadOnly {
		scratch.Mode = "1777" // some programs refuse a shared directory without the sticky bit
	}

	s.setMount(m, scratch)
}

// setMount adds a mount, and reports whether the API accepts it.
func (s *service) setMount(m mount, value api.Mount) bool {
	// Mounts of configs and secrets are always read-only.
	if m.isReadOnly && !value.IsContent() {
		value.ReadOnly = new(true)
	}

	isSet := s.clearPath(m.node, m.target) &&
		s.apply(m.node, func(spec *api.AppSpec) { importer.Put(&spec.Mounts, m.target, value) })

	if isStorage := value.Volume != "" || value.Host != ""; isStorage && !isSet && !m.isReadOnly {
		m.node.ReportRisk(importer.RiskData, "nothing keeps the data at %s: correct the mount, and import again",
			importer.Subject(m.target))
	}

	return isSet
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
	writers  map[*service]bool
	unfilled *node // a read-only mount that Docker would fill from the image, or nil
}

// addVolume adds a volume. Its name depends on nothing else in the project, so that the next import cannot give its
// data to another mount.
func (c *converter) addVolume(at importer.Position, key, name string) *volume {
	v := &volume{Volume: api.Volumes.Make(), writers: map[*service]bool{}}
	v.Meta = api.Meta{Namespace: c.Namespace, Name: importer.ToName(name)}
	v.Spec.Size = defaultSize

	c.volumes[key] = v
	c.result.Add(at, v.Volume)
	c.result.ReportRisk(importer.RiskData, at,
		"the new volumes (%s) have %s each and none of your data: set size, and copy the data with clusterd cp, "+
			"or restore a dump", importer.Subject(v.Meta.Name), defaultSize)

	return v
}

// findVolume returns the volume of the section volumes that a mount names, or nil after a failure.
func (s *service) findVolume(m mount) *volume {
	n := s.root.Get("volumes", m.source)
	if n == nil {
		m.node.Fail("names no volume of the section volumes: declare it there, or start a path with ./")
		return nil
	}

	// Entries with the same name are one volume of Docker.
	key := m.source
	if name := n.Get("name").Text(); name != "" {
		key = "name=" + name
	}

	n.Get("external").Use()

	if s.volumes[key] != nil {
		return s.volumes[key]
	}

	if driver := n.Get("driver"); driver.IsSet() && driver.Value == "local" {
		driver.Use()
	} else {
		driver.ReportRisk(importer.RiskData, otherStorage)
	}

	n.Get("driver_opts").ReportRisk(importer.RiskData, otherStorage)

	return s.addVolume(n.Position, key, n.Name)
}

const otherStorage = "left out, so the data is on the disk of one node: for other storage, set driver of the volume"

func (s *service) mountVolume(m mount, v *volume) {
	if v == nil {
		return
	}

	// Docker fills a new volume from the image, even through a read-only mount. from_image needs a writable one, so
	// reportUnfilledVolumes warns if no service has one.
	value := api.Mount{Volume: v.Meta.Name, Path: m.subPath}
	if !m.isEmpty && !m.isReadOnly {
		value.FromImage = new(true)
	}

	if !m.isEmpty && m.isReadOnly {
		v.unfilled = m.node
	}

	if !s.setMount(m, value) || m.isReadOnly {
		return
	}

	v.writers[s] = true

	// A volume has one writer by default, so the second pod would wait forever.
	if len(v.writers) > 1 || api.Deref(s.spec.Replicas) > 1 {
		v.Spec.Writers = api.WritersNode
	}

	if api.Deref(s.spec.PerNode) {
		s.result.Report(m.node.Position, `pods on all nodes write to it: set a driver and writers = "cluster" `+
			"for the volume, or mount a directory of each node with host")
	}
}

// reportUnfilledVolumes reports the volumes that services only read.
func (c *converter) reportUnfilledVolumes() {
	for _, key := range importer.SortedKeys(c.volumes) {
		if v := c.volumes[key]; len(v.writers) == 0 {
			v.unfilled.ReportRisk(importer.RiskData,
				"no service writes to volume %s, so it gets no files of the image: to fill it, remove :ro",
				importer.Subject(v.Meta.Name))
		}
	}
}

func (s *service) setFile(n *node, target string, file api.File) {
	if s.clearPath(n, target) {
		s.apply(n, func(spec *api.AppSpec) { importer.Put(&spec.Files, target, file) })
	}
}
