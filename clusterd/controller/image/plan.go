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

// These images were loaded into the cluster without a registry, so they exist only on the disks of nodes. The status of
// an image lists its holders (Nodes), the nodes that have yet to get a copy (Targets), and those that must remove
// theirs because the image's namespace may not tolerate their taints (Evicted).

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
// ns owns the images, and is nil for shared ones.
func computePlan(
	images []*api.Image, users map[*api.Image][]imageuse.User, nodes map[string]*api.Node, ns *api.Namespace,
	now time.Time,
) (p plan) {
	hasRecentTag := findRecentlyTagged(images)

	for _, image := range images {
		status := describeUse(image, users[image])
		status.Nodes, status.Evicted = evictCopies(image, ns, nodes)

		if status.Use != "" || hasRecentTag[image] {
			status.Targets = chooseTargets(image, ns, status.Nodes, nodes)
			if len(status.Nodes) == 0 {
				status.LastNodes = listLastPoolNodes(image, nodes)
			}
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

// listLastPoolNodes returns the nodes of pools that had an image before it was lost.
func listLastPoolNodes(image *api.Image, nodes map[string]*api.Node) (last []string) {
	for _, name := range slices.Concat(image.Status.LastNodes, image.Status.Nodes) {
		if n := nodes[name]; n != nil && api.PoolOf(n) != "" && !slices.Contains(last, name) {
			last = append(last, name)
		}
	}

	return last
}

func isUnused(image *api.Image) bool { return !image.Status.UnusedSince.IsZero() }

// isMisplaced reports whether a plan would change the nodes of an image whose use is the same.
func isMisplaced(image *api.Image, ns *api.Namespace, nodes map[string]*api.Node) bool {
	holders, evicted := evictCopies(image, ns, nodes)
	if !slices.Equal(holders, image.Status.Nodes) || !slices.Equal(evicted, image.Status.Evicted) {
		return true
	}

	return !isUnused(image) && !slices.Equal(chooseTargets(image, ns, holders, nodes), image.Status.Targets)
}

// describeUse returns a status with the use of an image. The status of a shared image does not name its users, because
// they belong to other namespaces.
func describeUse(image *api.Image, users []imageuse.User) (status api.ImageStatus) {
	for _, user := range users {
		// A current use wins over one for a rollback.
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

// keepsCopies reports whether the cluster can count on a node for the images of a namespace.
func keepsCopies(n *api.Node, ns *api.Namespace) bool {
	return !n.Status.Health.Gone() && n.Effective.Drain == nil && n.Effective.FindImageTaint(ns) == ""
}

// evictCopies returns the live nodes that keep an image, and those that must remove it because of a taint. A copy goes
// only after another node of its architecture has one: a taint must not lose the image.
func evictCopies(image *api.Image, ns *api.Namespace, nodes map[string]*api.Node) (holders, evicted []string) {
	isTainted := func(name string) bool { return nodes[name] != nil && nodes[name].Effective.FindImageTaint(ns) != "" }

	live := listLiveNodes(image.Status.Nodes, nodes)
	isSafe := map[string]bool{} // architectures with a copy on a node that keeps it

	for _, name := range live {
		if keepsCopies(nodes[name], ns) {
			isSafe[nodes[name].Status.Arch] = true
		}
	}

	// A node stays evicted while it has the taint. Otherwise it would report its copy again, or keep it.
	for _, name := range slices.Concat(image.Status.Evicted, live) {
		if isTainted(name) && isSafe[nodes[name].Status.Arch] && !slices.Contains(evicted, name) {
			evicted = append(evicted, name)
		}
	}

	return slices.DeleteFunc(live, func(name string) bool { return slices.Contains(evicted, name) }), evicted
}

// chooseTargets returns the nodes that must get an image. A pool can lose all its nodes at once, so those only make up
// for a lack of others.
func chooseTargets(image *api.Image, ns *api.Namespace, holders []string, nodes map[string]*api.Node) []string {
	permanent := chooseAmong(image, ns, holders, nodes, func(n *api.Node) bool { return api.PoolOf(n) == "" })
	others := chooseAmong(image, ns, slices.Concat(holders, permanent), nodes, func(*api.Node) bool { return true })

	return append(permanent, others...)
}

// chooseAmong returns the nodes that must get an image, so that api.ImageCopies nodes of each of its architectures
// have it. Copies on nodes that cannot be reached, or that are drained or tainted, do not count.
func chooseAmong(
	image *api.Image, ns *api.Namespace, holders []string, nodes map[string]*api.Node, counts func(*api.Node) bool,
) (targets []string) {
	copies := map[string]int{} // by architecture

	for _, name := range holders {
		if n := nodes[name]; counts(n) && keepsCopies(n, ns) {
			copies[n.Status.Arch]++
		}
	}

	lacksCopies := func(architecture string) bool { return copies[architecture] < api.ImageCopies }
	if !slices.ContainsFunc(image.Spec.Architectures, lacksCopies) {
		return nil
	}

	// Rendezvous hashing spreads the names over the nodes, and keeps the releases of one name together.
	ranks := map[string]uint32{}

	for name, n := range nodes {
		isNeeded := counts(n) && slices.Contains(image.Spec.Architectures, n.Status.Arch) && lacksCopies(n.Status.Arch)
		if isNeeded && n.Status.Health.Schedulable() && keepsCopies(n, ns) && !slices.Contains(holders, name) {
			hash := fnv.New32a()
			hash.Write([]byte(name + " " + image.Meta.Namespace + " " + image.Spec.Repository))
			ranks[name] = hash.Sum32()
		}
	}

	byRank := func(a, b string) int { return cmp.Or(cmp.Compare(ranks[a], ranks[b]), strings.Compare(a, b)) }

	for _, name := range slices.SortedFunc(maps.Keys(ranks), byRank) {
		if architecture := nodes[name].Status.Arch; lacksCopies(architecture) {
			copies[architecture]++
			targets = append(targets, name)
		}
	}

	return targets
}
