package kubernetes

import (
	"cmp"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// In this file, the type node is a YAML node of the input. Use marks one as handled although it has no counterpart, and
// Report tells the user about it.

// minVolume is the smallest volume that the API accepts, in bytes.
const minVolume = 16 << 20

func (c *converter) convertClaim(o *object) {
	volume := api.Volumes.Make()
	volume.Spec.Size = c.readClaim(o.root)

	c.add(o, volume)
}

// readClaim returns the size of a PersistentVolumeClaim, or of a template for one.
func (c *converter) readClaim(claim *node) api.Memory {
	spec := require(claim, "spec")
	spec.Get("accessModes").Use()

	size := require(spec, "resources", "requests", "storage")
	size.ReportRisk(importer.RiskData, "the volume starts empty: copy your data with clusterd cp, or restore a dump")

	return cmp.Or(readSize(size, minVolume), api.Memory(api.Size(minVolume)))
}

// chooseWriters shares a volume to which several pods write.
func (c *converter) chooseWriters(o *object) {
	writers := 0

	for _, w := range c.workloads {
		w.template.EachWrittenVolume(func(_, volume string) {
			if w.namespace == o.namespace && volume == o.ref.Name {
				writers += countPods(w)
			}
		})
	}

	if volume, isVolume := o.counterpart.(*api.Volume); isVolume && writers > 1 {
		volume.Spec.Writers = api.WritersNode

		c.result.Report(o.position(), "several pods write to this volume, so they all run on its node: "+
			`to spread them, use a driver for shared files and writers = "cluster"`)
	}
}

// countPods returns how many pods of a workload can run at once. For a DaemonSet, 2 stands for "several".
func countPods(w *workload) int {
	if job, isJob := w.counterpart.(*api.Job); isJob {
		return job.Spec.Width()
	}

	if w.app().PerNode != nil {
		return 2
	}

	// The spec has no defaults yet, so MostReplicas is 0 for an app that leaves replicas out.
	return max(1, w.app().MostReplicas())
}

// findVolumes indexes what the containers of a workload can mount. A volume that none mounts has no effect.
func (c *converter) findVolumes(w *workload) {
	for _, volume := range w.pod.Get("spec", "volumes").Items() {
		importer.Put(&w.volumes, require(volume, "name").Text(), volume)
	}

	if w.kind == kindStatefulSet {
		for _, template := range w.root.Get("spec", "volumeClaimTemplates").Items() {
			c.skipMetadata(template.Get("metadata"))
			c.skipKeys(template, "apiVersion", "kind", "status")
			importer.Put(&w.volumes, require(template, "metadata", "name").Text(), template)
		}
	}
}

// skipUnmounted skips the volumes that no container mounts.
func (c *converter) skipUnmounted(w *workload) {
	for _, name := range importer.SortedKeys(w.volumes) {
		if !w.isMounted[name] {
			c.skip(w.volumes[name])
		}
	}
}

func (c *converter) convertMounts(w *workload, n *node, container *api.Container) {
	// Outer paths come first, so that inner ones replace their files.
	mounts := slices.Clone(n.Get("volumeMounts").Items())
	slices.SortStableFunc(mounts, func(a, b *node) int { return strings.Compare(readMountPath(a), readMountPath(b)) })

	for _, mount := range mounts {
		name := require(mount, "name").Text()
		target := readMountPath(mount)
		volume := w.volumes[name]

		// The mount hides what an outer one has there.
		maps.DeleteFunc(container.Files, func(file string, _ api.File) bool {
			return strings.HasPrefix(file+"/", target+"/")
		})

		switch {
		case volume == nil:
			mount.Fail("must name one of the volumes of the pod")
		case isKernelPath(target):
			mount.Report("left out: the kernel has this path; mount it elsewhere, or set security.devices")
		case isFileVolume(volume):
			c.convertFiles(w, mount, volume, container)
		default:
			if storage := c.convertStorage(w, mount, volume); storage != nil {
				importer.Put(&container.Mounts, target, *storage)
			}
		}

		importer.Put(&w.isMounted, name, true)
	}
}

// mountImageVolumes gives scratch space to each VOLUME of the image without a mount. Kubernetes keeps no data there.
func (c *converter) mountImageVolumes(w *workload, n *node, container *api.Container) {
	for _, dir := range c.result.ListUnmountedVolumes(*container) {
		// The name keeps two containers with the same path from sharing the directory.
		name := w.nameScratch("image-"+n.Get("name").Text(), dir, n)
		importer.Put(&container.Mounts, dir, api.Mount{Scratch: diskScratch, Name: name})

		n.Get("image").ReportRisk(importer.RiskData, "the VOLUME %s of the image gets %s of scratch space, "+
			"which ends with the pod: to keep the data, mount a volume", importer.Subject(dir), diskScratch)
	}
}

// isKernelPath reports whether the API refuses mounts at a clean, absolute path.
func isKernelPath(target string) bool { return !(api.Container{}).CanMount(target) }

func readMountPath(mount *node) string { return path.Join("/", require(mount, "mountPath").Text()) }

func readSubPath(mount *node) string {
	return strings.TrimPrefix(path.Join("/", mount.Get("subPath").Text()), "/")
}

// convertStorage translates the mount of any volume but a configMap, secret or projected one. It returns nil if the
// mount is left out.
func (c *converter) convertStorage(w *workload, mount, volume *node) *api.Mount {
	var m api.Mount

	name := mount.Get("name").Text()
	subPath := readSubPath(mount)
	claim := volume.Get("persistentVolumeClaim")
	m.ReadOnly = omitZero(mount.Get("readOnly").Bool())

	switch {
	// Only the volume templates of a StatefulSet have metadata.
	case volume.Peek("metadata") != nil:
		m.Volume = c.findName(kindClaim, w.namespace, name+"-"+w.name)
		m.Size = c.readClaim(volume)
	case claim.IsSet():
		m.Volume = c.findClaim(w, require(claim, "claimName"))
		m.ReadOnly = cmp.Or(omitZero(claim.Get("readOnly").Bool()), m.ReadOnly)
	case volume.Get("hostPath").IsSet():
		m.Host = convertHostPath(volume.Get("hostPath"), subPath)
		if m.Host == "" {
			mount.Use()
			return nil
		}

	// A volume with only a name is an emptyDir in Kubernetes.
	case volume.Peek("emptyDir") != nil || volume.Get("ephemeral").IsSet() || len(volume.Children) == 1:
		convertScratch(volume, &m)

		m.Name = w.nameScratch(name, subPath, mount)
	default:
		volume.Report("left out with its mounts: use a clusterd_volume with a CSI driver, a file or a variable")
		mount.Use()

		return nil
	}

	// Host paths and scratch spaces already have the subPath in their path or name.
	if m.Volume != "" {
		m.Path = subPath
	}

	// An extension suggests that the subPath is a file. Of these mounts, only a host path can be one.
	if m.Host == "" && path.Ext(subPath) != "" {
		mount.Get("subPath").Report("is mounted as a directory: if it is a file, mount the directory that has it")
	}

	return &m
}

func (c *converter) findClaim(w *workload, name *node) string {
	volume := c.findName(kindClaim, w.namespace, name.Text())
	if c.byID[id{kindClaim, w.namespace, name.Text()}] == nil {
		name.Report("the input does not have this claim, so pods wait: add the clusterd_volume %s",
			volume)
	}

	return volume
}

// convertHostPath returns the path on the node, or "" for one that cannot be mounted.
func convertHostPath(hostPath *node, subPath string) string {
	source := path.Join("/", require(hostPath, "path").Text(), subPath)

	switch kind := hostPath.Get("type").Text(); {
	case kind == "Socket" || strings.HasSuffix(source, ".sock"):
		hostPath.Report("left out: sockets of nodes cannot be mounted; run the program outside the cluster")
		return ""
	case strings.HasSuffix(kind, "Device"):
		hostPath.Report("left out: list the device in security.devices")
		return ""
	case strings.HasSuffix(kind, "OrCreate"):
		hostPath.Get("type").Report("left out: create the path on the nodes")
	}

	return source
}

// Sizes of scratch space that the input does not limit.
const (
	diskScratch   api.Memory = "1Gi"
	memoryScratch api.Memory = "64Mi"
	emptyScratch  api.Memory = "1Mi" // the minimum, for a directory that stays empty
)

func convertScratch(volume *node, m *api.Mount) {
	size := volume.Get("emptyDir", "sizeLimit")
	fallback := diskScratch

	if ephemeral := volume.Get("ephemeral"); ephemeral.IsSet() {
		size = ephemeral.Get("volumeClaimTemplate", "spec", "resources", "requests", "storage")
		ephemeral.Report("is scratch space on the disk of the node: for other storage, use a clusterd_volume")
	}

	if volume.Get("emptyDir", "medium").Text() != "" {
		m.InMemory = new(true)
		fallback = memoryScratch
	}

	m.Scratch = readSize(size, emptyScratch.Bytes())
	if m.Scratch == "" {
		m.Scratch = fallback
		volume.Get("name").Report("the emptyDir has no size, and gets %s: set scratch to what it needs", fallback)
	}
}

// nameScratch returns the name of the scratch space for a directory in an emptyDir.
func (w *workload) nameScratch(volume, subPath string, mount *node) string {
	source := path.Join(volume, subPath)

	for other := range w.scratchNames {
		if strings.HasPrefix(source, other+"/") || strings.HasPrefix(other, source+"/") {
			mount.Get("name").Report("has scratch space of its own, because a subPath cannot be shared with its " +
				"parent: if containers exchange files there, mount the same directory in both")
		}
	}

	if w.scratchNames[source] == "" {
		taken := map[string]bool{}
		for _, name := range w.scratchNames {
			taken[name] = true
		}

		importer.Put(&w.scratchNames, source, chooseKey(taken, source))
	}

	return w.scratchNames[source]
}

// simplifyScratch removes needless names of scratch spaces. Without a name, the mount path identifies the space. So a
// name is needed only if the space is mounted at two paths, or if another space has the same path.
func simplifyScratch(template *api.PodTemplate) {
	isNeeded := map[string]bool{}
	targets := map[string]string{} // by name
	names := map[string]string{}   // by target

	template.EachMount(func(_, target string, m api.Mount) {
		if m.Scratch == "" {
			return
		}

		otherTarget, hasTarget := targets[m.Name]
		otherName, hasName := names[target]
		isAtTwoPaths := hasTarget && otherTarget != target
		sharesPath := hasName && otherName != m.Name

		isNeeded[m.Name] = isNeeded[m.Name] || isAtTwoPaths || sharesPath
		targets[m.Name] = target
		names[target] = cmp.Or(otherName, m.Name) // the first space at a path can stay unnamed
	})

	for _, mounts := range template.AllMounts() {
		for target, m := range mounts {
			if !isNeeded[m.Name] {
				m.Name = ""
				mounts[target] = m
			}
		}
	}
}
