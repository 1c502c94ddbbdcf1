package workloads

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A host directory has the rules of a local volume: one writer, and no app leaves it by accident. It has no object, so
// the mount says who may write, and the app stands in for its protection.

// hostWriterGuard is a key that the admission of each app or job with data in a host directory writes. Of two
// concurrent ones, one therefore conflicts and is checked again.
const hostWriterGuard = state.GuardPrefix + "host-writers"

// protectsHostData reports whether the pods of an app have had host directories that no user has given up.
func protectsHostData(t *admission.Txn, app *api.App) bool {
	hasNode := slices.ContainsFunc(app.Status.Rollout.HostNodes, func(name string) bool { return name != "" })

	return hasNode && !isDisposable(app) && !app.Meta.IsUnprotected(t.Now)
}

// isDisposable reports whether the user has declared that an app may lose its data.
func isDisposable(app *api.App) bool {
	return app.Spec.DeletionProtection != nil && !*app.Spec.DeletionProtection
}

// findLeftHostNodes returns an error for each node whose host directories the app would leave. old may be nil.
func findLeftHostNodes(t *admission.Txn, old, app *api.App) (errs api.Errors) {
	dir := ""
	app.Effective.EachHostData(func(_, _ string, m api.Mount) { dir = m.Host })

	if old == nil || dir == "" || !protectsHostData(t, old) {
		return nil
	}

	// HostNodes has the node of each ordinal's host directories, or "" for an ordinal that has none yet.
	for ordinal, name := range old.Status.Rollout.HostNodes {
		n := state.View[*api.Node](t.Peek(state.Nodes.Key("", name)))

		isScaledDown := ordinal >= max(1, app.Effective.MostReplicas())
		if name == "" || isScaledDown || app.Effective.KeepsHostNode(n) {
			continue
		}

		cause := "which placement.require excludes. To keep using the data, select that node again."
		if n == nil {
			cause = "which was deleted."
		}

		errs.Addf("spec.placement", "the app would start without its data, which is in host directory %s of node %s, "+
			"%s If you have copied the data, or no longer need it, first run:%s",
			dir, name, cause, formatUnprotect(old.Ref()))
	}

	if t.Replaced == nil || len(errs) > 0 {
		return errs
	}

	// The nodes are in the status of the replaced app, and end with it.
	nodes := state.ViewAll(t.Snapshot(), api.Nodes)
	if len(listHostCandidates(nodes, &api.App{Effective: app.Effective})) > 1 {
		had := old.Status.Rollout.HostNodes
		advice := "To keep using the data, run:" +
			formatLines("clusterd node label "+had[0]+" "+app.Meta.Name+"=data") +
			"Then add:" + formatLines(fmt.Sprintf("placement = { require = { %q = \"data\" } }", app.Meta.Name))

		if len(had) > 1 {
			advice = "Its members could swap their nodes, so keep the app as it is. "
		}

		errs.Addf("spec.placement", "the new app could start on any node, but its data is in host directory %s of %s. "+
			"%sIf any node will do, first run:%s", dir, strings.Join(had, ", "), advice, formatUnprotect(old.Ref()))
	}

	return errs
}

// hostMount is a mount of a host directory with data.
type hostMount struct {
	api.Mount
	field, target string
}

// listExclusiveHosts returns by directory the mounts of an app that allow only one writer. The app may be nil.
func listExclusiveHosts(app *api.App) map[string]hostMount {
	mounts := map[string]hostMount{}
	isShared := map[string]bool{}

	api.Deref(app).Effective.EachHostData(func(field, target string, m api.Mount) {
		mounts[m.Host] = hostMount{Mount: m, field: field, target: target}
		isShared[m.Host] = isShared[m.Host] || m.Writers == api.WritersNode
	})

	maps.DeleteFunc(mounts, func(dir string, _ hostMount) bool { return isShared[dir] })

	return mounts
}

// formatSharingAdvice returns how to allow several writers.
func (m hostMount) formatSharingAdvice() string {
	m.Writers = api.WritersNode

	return "If the programs can share the directory, set this element of mounts:" +
		formatLines(formatMount(m.target, m.Mount)) + "If this one only reads, set read_only = true instead."
}

// findSharingReplicas returns an error for each host directory to which several pods of the app would begin to write.
// stored may be nil.
func findSharingReplicas(stored, app *api.App) (errs api.Errors) {
	listShared := func(app *api.App) map[string]hostMount {
		// Each member of a stateful app has its own node.
		if spec := api.Deref(app).Effective; spec.Stateful != nil || spec.MostReplicas() <= 1 {
			return nil
		}

		return listExclusiveHosts(app)
	}

	before, after := listShared(stored), listShared(app)

	for _, dir := range slices.Sorted(maps.Keys(after)) {
		if _, isOld := before[dir]; !isOld {
			errs.Addf("spec."+after[dir].field, "several pods would write to host directory %s of one node, which "+
				"damages a database. Run one pod, or give each its own node with stateful = {}. %s",
				dir, after[dir].formatSharingAdvice())
		}
	}

	return errs
}

// findRoamingData returns an error for each host directory whose pods would begin to move between nodes without their
// files. stored may be nil.
func findRoamingData(stored, app *api.App) (errs api.Errors) {
	listRoaming := func(app *api.App) map[string]string {
		fields := map[string]string{} // by directory
		if app != nil && !isDisposable(app) {
			app.Effective.EachRoamingData(func(field, _ string, m api.Mount) { fields[m.Host] = field })
		}

		return fields
	}

	before, after := listRoaming(stored), listRoaming(app)

	for _, dir := range slices.Sorted(maps.Keys(after)) {
		if before[dir] == "" {
			errs.Addf("spec."+after[dir], "with placement.spread or one_per, a pod can move to another node without "+
				"its files in host directory %s. To keep each pod on its node, add:%s"+
				"If all nodes mount the same share there, or the files may be lost, add:%s"+
				"If this app only reads, set read_only = true instead.",
				dir, formatLines("stateful = {}"), formatLines("deletion_protection = false"))
		}
	}

	return errs
}

// asHostWriter returns an app that has the host directories and the nodes of a job's pods, or nil for a nil job.
func asHostWriter(job *api.Job) *api.App {
	if job == nil {
		return nil
	}

	return &api.App{Effective: api.AppSpec{PodTemplate: job.Effective.PodTemplate}}
}

// checkOtherHostWriters refuses the app or job ref if it would begin to write to the host directory of another one, in
// any namespace. It is enough that one of the two allows that, so the order of their creation does not matter. One that
// is being deleted counts, because its pods may still run. stored may be nil.
func checkOtherHostWriters(t *admission.Txn, ref api.Ref, stored, app *api.App) (err error) {
	before, after := listExclusiveHosts(stored), listExclusiveHosts(app)
	if len(after) == 0 {
		return nil
	}

	t.WriteGuard(hostWriterGuard)

	nodes := state.ViewAll(t.Snapshot(), api.Nodes)

	next := *app
	next.Status = api.Deref(stored).Status

	check := func(otherRef api.Ref, other *api.App) bool {
		for _, dir := range slices.Sorted(maps.Keys(listExclusiveHosts(other))) {
			mount, isWritten := after[dir]
			_, wasWritten := before[dir]
			isOldFault := wasWritten && mayShareNode(nodes, stored, other)

			if isWritten && !isOldFault && mayShareNode(nodes, &next, other) {
				err = newHostWriterError(t, ref, otherRef, mount)
				return false
			}
		}

		return true
	}

	t.Snapshot().Each(state.Apps.Prefix(""), "", func(o *state.Object) bool {
		return o.Ref() == ref || check(o.Ref(), state.View[*api.App](o))
	})

	// Jobs may share a directory with each other: one often writes the files that the next one processes.
	if err == nil && ref.Kind == api.Apps.Name {
		t.Snapshot().Each(state.Jobs.Prefix(""), "", func(o *state.Object) bool {
			return check(o.Ref(), asHostWriter(state.View[*api.Job](o)))
		})
	}

	return err
}

func newHostWriterError(t *admission.Txn, ref, other api.Ref, mount hostMount) error {
	writer, blocker := "an app or job of another namespace", api.Ref{}
	if other.Namespace == ref.Namespace || auth.CanRead(t.By, other) {
		writer, blocker = other.String(), other
	}

	e := state.InvalidField(ref, "spec."+mount.field, "host directory %s already has a writer: %s. "+
		"Two databases on one directory damage it, so give each its own. %s",
		mount.Host, writer, mount.formatSharingAdvice())

	// With a blocker the plan would only warn, and apply would fail after it has deleted the replaced app.
	if t.Replaced != nil {
		return e
	}

	return e.BlockedBy(api.BlockedInUse, blocker)
}

// mayShareNode reports whether two apps with host directories may run on the same node.
func mayShareNode(nodes []*api.Node, a, b *api.App) bool {
	ofA, ofB := listHostCandidates(nodes, a), listHostCandidates(nodes, b)

	// Apps with the same requirement also meet on a node that has yet to join.
	if len(ofA) == 0 && len(ofB) == 0 {
		return maps.Equal(api.Deref(a.Effective.Placement).Require, api.Deref(b.Effective.Placement).Require)
	}

	return slices.ContainsFunc(ofA, func(name string) bool { return slices.Contains(ofB, name) })
}

// listHostCandidates returns the nodes whose host directories the pods of an app have, or may get.
func listHostCandidates(nodes []*api.Node, app *api.App) []string {
	var selected, tied []string

	for _, n := range nodes {
		if !app.Effective.KeepsHostNode(n) {
			continue
		}

		selected = append(selected, n.Meta.Name)

		if slices.Contains(app.Status.Rollout.HostNodes, n.Meta.Name) {
			tied = append(tied, n.Meta.Name)
		}
	}

	// Each member of a stateful app needs a node of its own.
	if len(tied) == 0 || (app.Effective.Stateful != nil && len(tied) < app.Effective.MostReplicas()) {
		return selected
	}

	return tied
}

// warnHostNodes warns if an app gets the node of its host directories by chance.
func warnHostNodes(p *admission.Plan, snap *state.Snapshot, app *api.App) {
	if !app.Effective.StaysWithHost() || len(app.Status.Rollout.HostNodes) > 0 {
		return
	}

	warnAnyHost(p, snap, app.Effective.PodTemplate, app.Effective.MostReplicas())
}

// warnAnyHost warns if pods write to a host directory, and placement selects more nodes than there are pods.
func warnAnyHost(p *admission.Plan, snap *state.Snapshot, template api.PodTemplate, pods int) {
	if template.WritesHost() == "" {
		return
	}

	nodes := state.ViewAll(snap, api.Nodes)
	selected := 0

	for _, n := range nodes {
		if api.SelectsAll(api.Deref(template.Placement).Require, api.PlacementLabels(n)) {
			selected++
		}
	}

	// A single node leaves no choice, so it gets no warning even with 0 pods.
	if selected > max(pods, 1) {
		p.Warn(api.PlanWarning{
			Reason:  api.WarnOtherData,
			Path:    "spec.placement",
			Summary: fmt.Sprintf("Host directory %s can be on any of %d nodes", template.WritesHost(), selected),
			Message: "Each node has its own directory. Select the node with the data in placement.require, " +
				"or use a volume. If the pod only reads, set read_only = true.",
		})
	}
}
