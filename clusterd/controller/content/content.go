// Package content removes versions of configs and secrets that nobody needs any more, reports which
// apps and jobs use each config and secret, and ends the holds of secrets (decision 6).
//
// Invariants: a version is kept while it is current or released, while a pod or run that has not ended uses it,
// while an app or job names it, and while an app may roll back to it. The last version of a deleted config or
// secret is kept while an app or job refers to it. Because a snapshot may be old, a version is removed only some
// time after the last change, and only if the config or secret and the version have not changed since.
package content

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
)

const (
	// retention is how long an unused version is kept after the last change.
	retention = time.Minute
	// deletedRetention is how long the last version of a deleted config or secret is kept.
	deletedRetention = 5 * time.Second
)

// plan has the versions of one config or secret to remove, and its new status.
type plan struct {
	remove       []*api.Content
	status       api.VersionedStatus
	requeueAfter time.Duration
}

// String returns the plan like a Terraform plan, for golden files and the debug log.
func (p plan) String() string {
	var b strings.Builder
	for _, c := range p.remove {
		fmt.Fprintf(&b, "- %s %s\n", c.Spec.Of, c.Spec.Hash)
	}

	if st := p.status; st.Hash != "" {
		fmt.Fprintf(&b, "= %s keys=%s used_by=%s\n", st.Hash, strings.Join(st.Keys, ","), strings.Join(st.UsedBy, ","))

		if st.Reason != "" {
			fmt.Fprintf(&b, "= %s\n", st.Reason)
		}
	}

	if p.requeueAfter > 0 {
		fmt.Fprintf(&b, "requeue after %s\n", p.requeueAfter)
	}

	return b.String()
}

// state is the observed state of one config or secret.
type state struct {
	Of        string    // such as config/web
	Hash      string    // current version, or "" if it is deleted
	WrittenAt time.Time // of the current version
	Status    api.VersionedStatus
	Versions  []*api.Content
	Needed    map[string]bool // versions that specs name, and that pods, rollouts and runs use
	UsedBy    []string        // such as app/web
	// Installers has the workloads that get the versions of a secret first, by key.
	Installers map[string][]installer
	// PutStatus returns the write of a new status. It is nil if the config or secret is deleted.
	PutStatus func(api.VersionedStatus) batch.Write
}

// computePlan removes the versions that nobody needs.
func computePlan(s state, now time.Time) (p plan) {
	if s.Hash != "" {
		p.status = api.VersionedStatus{Hash: s.Hash, UsedBy: s.UsedBy, Released: computeReleased(s)}
		if s.Status.Hash == s.Hash {
			p.status.Reason = s.Status.Reason
			p.status.Message = s.Status.Message // why this version was restored
		}
	}

	for _, version := range s.Versions {
		if version.Spec.Hash == s.Hash {
			p.status.Keys = version.Spec.Keys
			p.status.BinaryKeys = version.Spec.BinaryKeys
			continue
		}

		if s.Needed[version.Spec.Hash] {
			continue
		}

		if left := retentionLeft(s, version, now); left > 0 {
			p.requeueAfter = workload.Earlier(p.requeueAfter, left)
			continue
		}

		p.remove = append(p.remove, version)
	}

	return p
}

// retentionLeft returns how long an unused version must still be kept.
func retentionLeft(s state, version *api.Content, now time.Time) time.Duration {
	if s.Hash == "" {
		// Only a version that was current at a deletion has DeletedAt. For the others it is zero, so they go at once.
		return deletedRetention - clock.Since(version.Status.DeletedAt, now)
	}

	changedAt := version.Meta.CreatedAt
	if s.WrittenAt.After(changedAt) {
		changedAt = s.WrittenAt
	}

	return retention - clock.Since(changedAt, now)
}

// NewLoop returns the controller of versions.
func NewLoop() reconcile.Loop {
	return reconcile.Loop{
		Name: "content",
		Watch: []reconcile.Source{
			reconcile.Each(api.Configs),
			reconcile.Each(api.Secrets),
			reconcile.On(api.Contents, toRefs(func(c *api.Content) []string { return []string{c.Spec.Of} })),
			reconcile.OnChange(api.Pods, workload.SelectEnd, toRefs(workload.ListPodContents)).Coalesced(),
			reconcile.OnChange(api.Apps, selectOfApp, toRefs(workload.ListAppContents)).Coalesced(),
			reconcile.On(api.Routes, toRefs(workload.ListRouteContents)),
			reconcile.On(api.Volumes, toRefs(workload.ListVolumeContents)),
			reconcile.On(api.Jobs, toRefs(workload.ListJobContents)).Coalesced(),
			reconcile.OnChange(api.Jobs, selectOfJob, toRefs(listConfigsOfHistory)).Coalesced(),
			// Installers do not wait. If the secret were written again meanwhile, the password that the database now
			// has would never be released.
			reconcile.OnChange(api.Apps, selectOfInstallerApp, toRefs(listInstalledByApp)),
			reconcile.OnChange(api.Jobs, selectOfInstallerJob, toRefs(listInstalledByJob)),
		},
		Reconcile: reconcileVersions,
	}
}

// selectOfApp returns what decides the versions that an app needs.
// Other writes of the status, such as each step of a rollout, cause no plan (decision 125).
func selectOfApp(a *api.App) any {
	st := &a.Status

	return []any{a.Effective.UsedContents(), st.Rollout.Number, st.Rollout.Contents, len(st.History)}
}

// selectOfJob returns what changes when a generation enters or leaves the history of a job.
func selectOfJob(j *api.Job) any { return j.Status.ObservedGeneration }

// toRefs returns a function that lists the configs and secrets of an object as references.
func toRefs[O api.Any](listContents func(O) []string) func(*reconcile.Snapshot, O) []api.Ref {
	return func(_ *reconcile.Snapshot, o O) (refs []api.Ref) {
		for _, of := range listContents(o) {
			refs = append(refs, api.ContentRef(o.GetMeta().Namespace, of))
		}

		return refs
	}
}

func reconcileVersions(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	s := observe(r.Snapshot, r.Ref)
	p := computePlan(s, api.Now())

	var writes []batch.Write
	var unchanged []api.BatchPrecondition
	for _, version := range p.remove {
		// A user may have written the same content again since the snapshot.
		unchanged = append(unchanged, r.Snapshot.RequireUnchanged(version.Ref()))
		writes = append(writes, batch.Delete(version.Ref(), version.Meta.UID))
	}

	if s.Hash != "" && !reflect.DeepEqual(p.status, s.Status) {
		writes = append(writes, s.PutStatus(p.status))
	}

	if len(writes) == 0 {
		return p.requeueAfter, nil
	}

	r.LogPlan(p)

	return p.requeueAfter, batch.Apply(ctx, r, writes, unchanged...)
}

// observe returns the state of a config or secret.
func observe(snap *reconcile.Snapshot, ref api.Ref) state {
	s := state{
		Of:     strings.ToLower(ref.Kind) + "/" + ref.Name,
		Needed: map[string]bool{},
	}
	s.Versions = reconcile.By(snap, api.Contents, "of", ref.Namespace, s.Of)

	if ref.Kind == api.Secrets.Name {
		if secret := reconcile.Get(snap, api.Secrets, ref.Namespace, ref.Name); secret != nil {
			s.WrittenAt = secret.Meta.WrittenAt
			s.Hash = secret.Spec.Hash
			s.Status = secret.Status
			s.PutStatus = newStatusWriter(api.Secrets, secret)
			s.Installers = findInstallers(snap, ref.Namespace, s)
		}
	} else if config := reconcile.Get(snap, api.Configs, ref.Namespace, ref.Name); config != nil {
		s.WrittenAt = config.Meta.WrittenAt

		// Unlike a secret, a config has its data in its spec, so the hash comes from that data.
		s.Hash = config.Spec.FindContent(s.Of, s.Versions).Hash
		s.Status = config.Status
		s.PutStatus = newStatusWriter(api.Configs, config)
	}

	for _, r := range s.Status.Released {
		s.Needed[r.Version], s.Needed[r.FailedVersion] = true, true
	}

	findHeldVersions(&s)

	if s.Hash != "" || len(s.Versions) > 0 {
		findUsers(snap, ref.Namespace, &s)
	}

	return s
}

// These indexes find apps and jobs by the results of listUses.
var (
	appsByUse = reconcile.NewIndex(api.Apps, func(app *api.App) []string { return listUses(app.Effective.PodTemplate) })
	jobsByUse = reconcile.NewIndex(api.Jobs, func(job *api.Job) []string { return listUses(listTemplates(job)...) })
)

// jobsByHistory finds the scheduled jobs that need a config to go back to an earlier generation.
var jobsByHistory = reconcile.NewIndex(api.Jobs, listConfigsOfHistory)

// listConfigsOfHistory returns the configs that the generations in the history of a job have used, each once.
func listConfigsOfHistory(job *api.Job) (configs []string) {
	for _, earlier := range job.Status.History {
		configs = slices.AppendSeq(configs, maps.Keys(earlier.Contents))
	}

	slices.Sort(configs)

	return slices.Compact(configs)
}

// listUses returns the configs and secrets that templates use, such as config/web. Those of which they name a version
// are also listed with an @ at the end.
func listUses(templates ...api.PodTemplate) []string {
	isUsed := map[string]bool{}

	for _, t := range templates {
		for of, isNamed := range t.UsedContents() {
			isUsed[of] = true

			if isNamed {
				isUsed[of+"@"] = true
			}
		}
	}

	return slices.Collect(maps.Keys(isUsed))
}

// listTemplates returns the templates of a job and of its runs.
func listTemplates(job *api.Job) []api.PodTemplate {
	templates := []api.PodTemplate{job.Effective.PodTemplate}
	for _, used := range job.Status.Specs {
		templates = append(templates, used.Spec.PodTemplate)
	}

	return templates
}

// findNamedVersions adds one version for each template that names versions of keys. To keep all that have one of them
// would keep every version of a config in which one key never changes.
func findNamedVersions(snap *reconcile.Snapshot, namespace string, s *state) {
	// Reading a spec again for each of its configs is quadratic, so it must be rare.
	isUnused := func(v *api.Content) bool { return v.Spec.Hash != s.Hash && !s.Needed[v.Spec.Hash] }
	if !slices.ContainsFunc(s.Versions, isUnused) {
		return
	}

	var templates []api.PodTemplate

	for _, app := range appsByUse.List(snap, namespace, s.Of+"@") {
		if rollout := &app.Status.Rollout; rollout.Generation != app.Meta.Generation || rollout.Contents[s.Of] == "" {
			templates = append(templates, app.Effective.PodTemplate) // otherwise, its rollout has the version
		}
	}

	for _, job := range jobsByUse.List(snap, namespace, s.Of+"@") {
		templates = append(templates, listTemplates(job)...)
	}

	for _, t := range templates {
		if uses := t.UsesOf(s.Of); api.FindNamedUse(uses) != nil {
			s.Needed[findNewest(s.Versions, uses).Hash] = true
		}
	}
}

// findNewest returns the newest version that has the versions that uses name, or the zero value.
func findNewest(versions []*api.Content, uses []api.ContentUse) (none api.ContentCandidate) {
	for _, version := range api.ListNewestFirst(versions) {
		if version.HasVersions(uses...) {
			return version
		}
	}

	return none
}

// findVersion returns the version with a hash. If it does not exist, the result has only the hash.
func (s state) findVersion(hash string) api.ContentCandidate {
	for _, v := range s.Versions {
		if v.Spec.Hash == hash {
			return v.Spec.Candidate()
		}
	}

	return api.ContentCandidate{Hash: hash}
}

// findUsers adds the objects that use a config or secret, and the versions that they need.
func findUsers(snap *reconcile.Snapshot, namespace string, s *state) {
	// Indexes answer what the specs say. Reading a spec again for each of its configs would be quadratic.
	for _, app := range appsByUse.List(snap, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "app/"+app.Meta.Name)
	}

	// Unlike appsByUse, this also finds apps that used it only in an earlier rollout, to which they may roll back.
	for _, app := range workload.AppsByContent.List(snap, namespace, s.Of) {
		s.Needed[app.Status.Rollout.Contents[s.Of]] = true

		for _, ro := range app.Status.History {
			s.Needed[ro.Contents[s.Of]] = true
		}
	}

	for _, job := range workload.JobsByContent.List(snap, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "job/"+job.Meta.Name)

		for _, run := range job.Status.Runs {
			if hash := run.Contents[s.Of]; hash != "" {
				s.Needed[hash] = true
			}
		}
	}

	for _, job := range jobsByHistory.List(snap, namespace, s.Of) {
		for _, earlier := range job.Status.History {
			s.Needed[earlier.Contents[s.Of]] = true
		}
	}

	// A deleted config or secret keeps its last version for apps and jobs. So far, UsedBy has only those.
	if last := api.DeletedVersion(s.Versions); last != nil && s.Hash == "" && len(s.UsedBy) > 0 {
		s.Needed[last.Spec.Hash] = true
	}

	// A route uses only the current version.
	for _, route := range workload.RoutesByContent.List(snap, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "route/"+route.Meta.Name)
	}

	for _, volume := range workload.VolumesByContent.List(snap, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "volume/"+volume.Meta.Name)
	}

	for _, pod := range workload.PodsByContent.List(snap, namespace, s.Of) {
		hash := pod.Spec.Contents[s.Of]
		if hash != "" && !pod.Status.Phase.HasEnded() {
			s.Needed[hash] = true
			s.UsedBy = append(s.UsedBy, nameOwner(pod))
		}
	}

	findNamedVersions(snap, namespace, s)

	slices.Sort(s.UsedBy)
	s.UsedBy = slices.Compact(s.UsedBy)
}

// nameOwner returns the app or job of a pod, such as app/web, or the pod itself if it has none.
func nameOwner(pod *api.Pod) string {
	switch {
	case pod.Spec.Job != "":
		return "job/" + pod.Spec.Job
	case pod.Spec.App != "":
		return "app/" + pod.Spec.App
	}

	return "pod/" + pod.Meta.Name
}

// newStatusWriter returns a function that returns the write of a status of the observed config or secret.
func newStatusWriter[O api.Any](kind *api.Kind[O], observed O) func(api.VersionedStatus) batch.Write {
	return func(status api.VersionedStatus) batch.Write {
		// WithKind serves to make a copy, because the objects of a snapshot are shared.
		next := observed.WithKind(kind.Name).(O)
		*next.GetStatus().(*api.VersionedStatus) = status

		return batch.PutStatus(kind, next)
	}
}
