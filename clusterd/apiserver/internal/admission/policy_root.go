package admission

import (
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ImageUsers has whether images run as root. Only nodes read the user of an image, so admission cannot enforce
// allow.root for it. Plans rely on what the nodes have reported for earlier pods.
type ImageUsers map[namespacedImage]bool

// namespacedImage is an image of an effective spec. Another team may have another image with the same name.
type namespacedImage struct{ namespace, image string }

// ReadImageUsers returns what the started containers of pods show about their images.
func ReadImageUsers(pods []*api.Pod) ImageUsers {
	users := ImageUsers{}

	for _, pod := range pods {
		for name, c := range pod.Spec.All() {
			// A node sets RootImage only once the container has started, and keeps it while it waits for a restart. So
			// true always counts, but false says nothing about a waiting container.
			if st, exists := pod.Status.Containers[name]; exists && (st.RootImage || st.State != api.ContainerWaiting) {
				image := namespacedImage{pod.Meta.Namespace, c.Image}
				users[image] = users[image] || st.RootImage
			}
		}
	}

	return users
}

// RootContainer is a container that takes its user from an image that runs as root, or may.
type RootContainer struct {
	Name    string
	IsKnown bool // a pod has run the image
}

// String returns why the container does not start without allow.root.
func (c RootContainer) String() string {
	runs := " may run"
	if c.IsKnown {
		runs = " runs"
	}

	return "the image of container " + c.Name + runs + " as root, which allow.root of the namespace forbids: " +
		"set security.user to another user, such as 10001"
}

// FindRootContainers returns those of an effective template, sorted by name.
func (u ImageUsers) FindRootContainers(namespace string, t api.PodTemplate) (found []RootContainer) {
	containers := t.All()

	for _, name := range slices.Sorted(maps.Keys(containers)) {
		c := containers[name]
		isRoot, isKnown := u[namespacedImage{namespace, c.Image}]

		if mayBeRoot := isRoot || !isKnown; mayBeRoot && api.Deref(c.Security).User == "" {
			found = append(found, RootContainer{Name: name, IsKnown: isKnown})
		}
	}

	return found
}
