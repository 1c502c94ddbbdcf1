package app

import (
	"encoding/json"
	"maps"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// revision has everything that the pods of a rollout are created from.
type revision struct {
	template api.PodTemplate
	name     string
	contents map[string]string // versions of the configs and secrets

	lacksContent  bool         // a config or secret that it uses does not exist
	isOversized   bool         // its files exceed the budget of a pod
	staysWithHost bool         // its pods must return to the nodes of their host directories
	rollout       *api.Rollout // has the nodes of the host directories
}

func newRevision(spec api.AppSpec, ro *api.Rollout) revision {
	isMissing := func(of string) bool { return ro.Contents[of] == "" }

	return revision{
		template:      spec.PodTemplate,
		name:          ro.Revision,
		contents:      ro.Contents,
		lacksContent:  slices.ContainsFunc(workload.ListContents(spec.PodTemplate), isMissing),
		staysWithHost: spec.StaysWithHost(),
		rollout:       ro,
	}
}

// readRevision returns the revision of an earlier rollout. Its name is "" if the rollout is nil or has no spec.
func readRevision(app *api.App, ro *api.Rollout) revision {
	spec, ok := app.ReadSpec(ro)
	if !ok {
		return revision{}
	}

	return newRevision(spec, ro)
}

// nameRevision returns the name of the revision that an app declares, with these versions of its configs and secrets.
//
// That is a hash, unless running pods have the same template and values under another name. A migration that renames a
// field changes the hash, and the next change of replicas would then replace all pods.
func nameRevision(app *api.App, contents map[string]string, s workload.State) string {
	hash := func(spec api.AppSpec, contents map[string]string, restarted time.Time) string {
		return spec.Revision(s.ListUsedKeys(spec.PodTemplate, contents), restarted)
	}

	declared := hash(app.Effective, contents, app.Status.Intent.Restart)

	for _, ro := range []*api.Rollout{&app.Status.Rollout, app.Status.LastHealthy()} {
		if !declaresTemplateOf(app, ro) {
			continue
		}

		if spec, _ := app.ReadSpec(ro); hash(spec, ro.Contents, ro.Restarted) == declared {
			return ro.Revision
		}
	}

	return declared
}

// declaresTemplateOf reports whether an app declares the template that a rollout had. Equal templates with defaults are
// not enough: the pods may have the default of an earlier version, which a user replaces by declaring today's.
func declaresTemplateOf(app *api.App, ro *api.Rollout) bool {
	var spec api.AppSpec
	if ro == nil || json.Unmarshal(ro.Spec, &spec) != nil {
		return false
	}

	return spec.TemplateRevision() == app.Spec.TemplateRevision()
}

// isComplete reports whether all configs and secrets that the pods of the revision use exist, and fit.
func (r revision) isComplete() bool { return !r.lacksContent && !r.isOversized }

// isUseful reports whether a pod is ready or may become ready. Pods of other revisions belong to a
// failed rollout.
func (r revision) isUseful(pod *api.Pod) bool { return pod.Status.Ready || pod.Spec.Revision == r.name }

// revisions has what a rollout leads to, and what it replaces.
type revisions struct {
	rollout  api.Rollout
	target   revision
	healthy  revision // of the last complete rollout; its name is "" if there is none
	isFirst  bool     // no rollout has completed
	isResize bool     // target equals healthy, so the rollout only changes the number of pods

	initialGrace time.Duration // update.initial_grace_period, or 0 if a rollout has completed

	unreached []api.FailedConnection // by pods of healthy revisions
}

func newRevisions(app *api.App, status *api.AppStatus, s workload.State) revisions {
	ro := &status.Rollout
	last := status.LastHealthy()

	r := revisions{
		rollout:  *ro,
		target:   newRevision(app.Effective, ro),
		healthy:  readRevision(app, last),
		isFirst:  last == nil,
		isResize: last != nil && last.Revision == ro.Revision,

		unreached: status.Unreached,
	}

	// The app may name the versions of secrets that have failed, which the pods of its rollback do not have.
	if ro.IsRollback() && len(ro.OutdatedSecrets) > 0 {
		r.target = readRevision(app, ro)
	}

	// Nodes would refuse pods whose files are too large, so no running pod must stop for them. status.Missing is about
	// the declared versions of configs and secrets, so it does not apply to a rollback that uses earlier ones.
	r.target.isOversized = api.Deref(status.Missing).Reason == api.ReasonFilesTooLarge &&
		maps.Equal(ro.Contents, s.ResolveContents(r.target.template).Contents)

	if r.isFirst {
		r.initialGrace = api.Deref(app.Effective.Update).InitialGracePeriod.D()
	}

	if r.isResize {
		r.healthy.rollout = ro // it knows the nodes of new ordinals
	}

	return r
}

// awaitsPromotion reports whether the rollout would be limited to a canary now, if the app has one.
func (r *revisions) awaitsPromotion() bool {
	// A canary tries a new revision beside a healthy one. A first rollout has no healthy one, and a resize or a
	// rollback has nothing new to try.
	replacesHealthy := r.healthy.name != "" && !r.isResize && !r.rollout.IsRollback()
	return replacesHealthy && r.rollout.Phase == api.RolloutInProgress && !r.rollout.Promoted
}

// isServing reports whether a pod is ready, and does not count as a failure of the rollout.
func (r *revisions) isServing(pod *api.Pod) bool {
	hasFailed := pod.Status.Fatal != nil && r.isRolloutFailure(pod)
	return pod.Status.Ready && !hasFailed
}

// isFailure reports whether an ended pod is evidence against the target revision. It is not if the
// pod was stopped, or if its node failed or was isolated.
func (r *revisions) isFailure(pod *api.Pod) bool {
	return pod.Spec.Revision == r.target.name && !pod.Meta.IsDeleting() && pod.Status.Phase != api.PhaseLost &&
		pod.Status.Reason != api.ReasonIsolated
}

// isRolloutFailure reports whether a failure of the pod counts against the rollout in progress. If the
// revision was healthy before, only the failures of new pods count.
func (r *revisions) isRolloutFailure(pod *api.Pod) bool {
	isRelevant := !r.isResize || r.isNew(pod)
	return r.rollout.Phase == api.RolloutInProgress && r.isFailure(pod) && isRelevant && !r.isTolerated(pod)
}

// isTolerated reports whether the last exit of a pod in a crash loop was within initial_grace_period. Only a later
// exit fails the rollout, so that the program has tried once more after the period.
func (r *revisions) isTolerated(pod *api.Pod) bool {
	exitedAt := findCrash(pod)
	if r.initialGrace == 0 || r.rollout.Phase != api.RolloutInProgress || exitedAt.IsZero() {
		return false
	}

	// The period counts from CrashedAt, when the first pod of the rollout was in a crash loop.
	return exitedAt.Sub(r.rollout.CrashedAt) < r.initialGrace
}

// findCrash returns the time of the last exit of a pod in a crash loop, by the clock of its node. It is zero for
// other pods, also for those that lack memory, cannot start or have finished their work: waiting does not help them.
func findCrash(pod *api.Pod) time.Time {
	fatal := api.Deref(pod.Status.Fatal)
	if fatal.Reason != api.ReasonCrashLoop || api.Deref(fatal.ExitCode) == 0 {
		return time.Time{}
	}

	return api.Deref(pod.Status.Containers[fatal.Container].Last).At
}

// isStable reports whether a pod has the last healthy revision.
func (r *revisions) isStable(pod *api.Pod) bool { return pod.Spec.Revision == r.healthy.name }

// isNew reports whether a pod was created by the current rollout.
func (r *revisions) isNew(pod *api.Pod) bool {
	return !pod.Meta.CreatedAt.Before(r.rollout.StartedAt)
}

// hasFailed reports whether the rollout has ended without completing.
func (r *revisions) hasFailed() bool {
	return r.rollout.Phase != api.RolloutInProgress && r.rollout.Phase != api.RolloutComplete
}

// hasFailedRollback reports whether a rollout of the last healthy revision has failed.
func (r *revisions) hasFailedRollback() bool {
	return r.isResize && r.rollout.Phase == api.RolloutFailed
}
