package image

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/imageuse"
)

const (
	// keptTags is how many tagged images of one name stay although nothing uses them. Without a limit, a tag for
	// each commit would fill the disks.
	keptTags = 10
	// maxUsedBy limits how many objects the status names.
	maxUsedBy = 10
)

// plan has the images to remove, and those with a new status.
type plan struct{ remove, update []*api.Image }

// String returns the plan like a Terraform plan.
func (p plan) String() string {
	var b strings.Builder
	for _, i := range p.remove {
		fmt.Fprintf(&b, "- %s/%s\n", i.Meta.Namespace, api.ShortImage(i.Spec.Reference()))
	}

	for _, i := range p.update {
		fmt.Fprintf(&b, "~ %s/%s %s, on %v, to %v\n", i.Meta.Namespace, api.ShortImage(i.Spec.Reference()),
			i.Status.Describe(), i.Status.Nodes, i.Status.Targets)
	}

	return b.String()
}

// computePlan keeps the images that are needed on enough nodes, and removes the others after api.ImageRetention.
func computePlan(images []*api.Image, w imageuse.Workloads, nodes map[string]*api.Node, now time.Time) (p plan) {
	users := imageuse.Find(images, w)
	hasRecentTag := findRecentlyTagged(images)

	for _, image := range images {
		status := describeUse(image, users[image])
		status.Nodes = listLiveNodes(image.Status.Nodes, nodes)

		if status.Use != "" || hasRecentTag[image] {
			status.Targets = chooseTargets(image, status.Nodes, nodes)
		} else {
			status.UnusedSince = cmp.Or(image.Status.UnusedSince, now)
		}

		switch {
		case !status.UnusedSince.IsZero() && now.Sub(status.UnusedSince) >= api.ImageRetention:
			p.remove = append(p.remove, image)
		case !reflect.DeepEqual(status, image.Status):
			updated := *image
			updated.Status = status
			p.update = append(p.update, &updated)
		}
	}

	return p
}

// describeUse returns a status with the use of an image. That of a shared image names no objects, because they
// belong to other namespaces.
func describeUse(image *api.Image, users []imageuse.User) (status api.ImageStatus) {
	for _, user := range users {
		if status.Use != api.ImageInUse {
			status.Use = user.Use
		}
	}

	if refs := imageuse.ListRefs(users); !image.Spec.Shared {
		for _, ref := range refs[:min(len(refs), maxUsedBy)] {
			status.UsedBy = append(status.UsedBy, api.Ref{Kind: ref.Kind, Name: ref.Name}.String())
		}
	}

	return status
}

// findRecentlyTagged returns the keptTags images of each name that have a tag and were loaded last.
func findRecentlyTagged(images []*api.Image) map[*api.Image]bool {
	type name struct {
		namespace, repository string
		isShared              bool
	}

	newestFirst := slices.Clone(images)
	slices.SortStableFunc(newestFirst, func(a, b *api.Image) int { return b.Spec.LoadedAt.Compare(a.Spec.LoadedAt) })

	counts := map[name]int{}
	recent := map[*api.Image]bool{}

	for _, image := range newestFirst {
		key := name{image.Meta.Namespace, image.Spec.Repository, image.Spec.Shared}
		if len(image.Spec.Tags) > 0 && counts[key] < keptTags {
			counts[key]++
			recent[image] = true
		}
	}

	return recent
}

// listLiveNodes leaves out the nodes that are dead or deleted. One that returns reports its images again.
func listLiveNodes(names []string, nodes map[string]*api.Node) (live []string) {
	for _, name := range names {
		if n := nodes[name]; n != nil && n.Status.Health.IsLive() {
			live = append(live, name)
		}
	}

	return live
}

// chooseTargets returns the nodes that must get an image, so that api.ImageCopies nodes of each of its architectures
// have it. Copies on nodes that cannot be reached, or that are drained, do not count.
func chooseTargets(image *api.Image, holders []string, nodes map[string]*api.Node) (targets []string) {
	copies := map[string]int{} // by architecture

	for _, name := range holders {
		if n := nodes[name]; !n.Status.Health.Gone() && n.Effective.Drain == nil {
			copies[n.Status.Arch]++
		}
	}

	lacksCopies := func(architecture string) bool { return copies[architecture] < api.ImageCopies }
	if !slices.ContainsFunc(image.Spec.Architectures, lacksCopies) {
		return nil
	}

	// Rendezvous hashing spreads the names over the nodes, and keeps the releases of one name together.
	rank := func(node string) uint32 {
		hash := fnv.New32a()
		hash.Write([]byte(node + " " + image.Meta.Namespace + " " + image.Spec.Repository))

		return hash.Sum32()
	}

	byRank := func(a, b string) int { return cmp.Or(cmp.Compare(rank(a), rank(b)), strings.Compare(a, b)) }

	for _, name := range slices.SortedFunc(maps.Keys(nodes), byRank) {
		n := nodes[name]
		canKeep := n.Status.Health.Schedulable() && n.Effective.Drain == nil
		isNeeded := slices.Contains(image.Spec.Architectures, n.Status.Arch) && lacksCopies(n.Status.Arch)

		if canKeep && isNeeded && !slices.Contains(holders, name) {
			copies[n.Status.Arch]++
			targets = append(targets, name)
		}
	}

	return targets
}
