package api

import (
	"cmp"
	"slices"
	"strings"
)

// Values of VolumeSpec.Writers.
const (
	WritersPod     = "pod"     // one pod at a time
	WritersNode    = "node"    // any number of pods on the node of the volume
	WritersCluster = "cluster" // any number of pods on any nodes
)

// IsShared reports whether several pods may write to the volume at the same time.
func (s VolumeSpec) IsShared() bool { return s.Writers != "" && s.Writers != WritersPod }

// WritersNeed is a setting with which several pods of an app would write to its volumes at the same time.
type WritersNeed struct {
	Field   string // such as replicas
	Writers string // the least that the volumes must allow
}

// IsMetBy reports whether a volume allows the writers.
func (n WritersNeed) IsMetBy(s VolumeSpec) bool {
	return s.Writers == n.Writers || s.Writers == WritersCluster
}

// ListWritersNeeds returns the settings that need more than one writer, on the volumes of EachWrittenVolume.
func (s AppSpec) ListWritersNeeds() (needs []WritersNeed) {
	add := func(isSet bool, field, writers string) {
		if isSet {
			needs = append(needs, WritersNeed{Field: field, Writers: writers})
		}
	}

	update := Deref(s.Update)

	add(Deref(s.Replicas) > 1, "replicas", WritersNode)
	add(Deref(s.Scale).Max > 1, "scale", WritersNode)
	add(Deref(s.PerNode), "per_node", WritersCluster)
	add(!update.Surge.IsNone(), "update.surge", WritersNode)
	add(update.Canary != nil, "update.canary", WritersNode)

	return needs
}

// ImageCopy is a directory of a volume that starts with files of an image.
type ImageCopy struct {
	Container string
	Image     string
	Field     string // such as mounts["/data"].from_image
	Target    string // directory in the image
	Mount     Mount
}

// ListImageCopies returns the mounts with from_image. Outer directories of a volume come before those inside them.
func (t PodTemplate) ListImageCopies() (copies []ImageCopy) {
	for name, c := range t.All() {
		for target, m := range c.Mounts {
			if Deref(m.FromImage) {
				copies = append(copies, ImageCopy{
					Container: name,
					Image:     c.Image,
					Field:     FieldPath("mounts", target) + ".from_image",
					Target:    target,
					Mount:     m,
				})
			}
		}
	}

	slices.SortFunc(copies, func(a, b ImageCopy) int {
		return cmp.Or(
			strings.Compare(a.Mount.Source(a.Target), b.Mount.Source(b.Target)),
			strings.Compare(a.Target, b.Target),
		)
	})

	return copies
}
