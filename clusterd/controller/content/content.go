// Package content removes versions of configs and secrets that nobody needs any more, and reports which
// apps and jobs use each config and secret.
//
// Invariants: a version is kept while it is the current one, while a pod or run that has not ended uses it,
// while an app or job names it, and while an app may roll back to it. The last version of a deleted config or
// secret is kept while an app or job refers to it. Because caches may be outdated, a version is removed only some
// time after the last change, and only if the config or secret and the version are still as the caches show them.
package content

import (
	"context"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/reconcile"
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
	// Unchanged requires that the config or secret is still as observed.
	Unchanged api.BatchPrecondition
	// PutStatus returns the write of a new status. It is nil if the config or secret is deleted. It does not
	// read the cache again, which may have lost the object by then.
	PutStatus func(api.VersionedStatus) batch.Write
}

// computePlan removes the versions that nobody needs.
func computePlan(s state, now time.Time) (p plan) {
	if s.Hash != "" {
		p.status = api.VersionedStatus{Hash: s.Hash, UsedBy: s.UsedBy}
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
		return deletedRetention - now.Sub(version.Status.DeletedAt)
	}

	changedAt := version.Meta.CreatedAt
	if s.WrittenAt.After(changedAt) {
		changedAt = s.WrittenAt
	}

	return retention - now.Sub(changedAt)
}

type controller struct {
	client *client.Client
	caches *reconcile.Caches
	log    hclog.Logger
}

// NewLoop returns the controller of versions. It adds the index workload.ByContent to the caches of apps,
// jobs, routes, volumes and pods.
func NewLoop(c *client.Client, caches *reconcile.Caches, log hclog.Logger) reconcile.Loop {
	caches.Apps.AddIndex(workload.ByContent, func(a *api.App) []string {
		return slices.Collect(maps.Keys(listVersions(a)))
	})
	caches.Jobs.AddIndex(workload.ByContent, listContentsOfJob)
	caches.Pods.AddIndex(workload.ByContent, func(p *api.Pod) []string {
		return slices.Collect(maps.Keys(p.Spec.Contents))
	})
	caches.Routes.AddIndex(workload.ByContent, workload.ListRouteContents)
	caches.Volumes.AddIndex(workload.ByContent, listContentsOfVolume)

	refs := func(namespace string, contents []string) (refs []api.Ref) {
		for _, of := range contents {
			refs = append(refs, api.ContentRef(namespace, of))
		}

		return refs
	}

	return reconcile.Loop{
		Name: "content",
		Watch: []reconcile.Source{
			caches.Configs.Each(),
			caches.Secrets.Each(),
			caches.Contents.Refs(func(c *api.Content) []api.Ref { return refs(c.Meta.Namespace, []string{c.Spec.Of}) }),
			caches.Pods.Refs(func(p *api.Pod) []api.Ref {
				return refs(p.Meta.Namespace, slices.Collect(maps.Keys(p.Spec.Contents)))
			}),
			caches.Apps.Refs(func(a *api.App) []api.Ref {
				return refs(a.Meta.Namespace, slices.Collect(maps.Keys(listVersions(a))))
			}),
			caches.Routes.Refs(func(r *api.Route) []api.Ref {
				return refs(r.Meta.Namespace, workload.ListRouteContents(r))
			}),
			caches.Volumes.Refs(func(v *api.Volume) []api.Ref {
				return refs(v.Meta.Namespace, listContentsOfVolume(v))
			}),
			caches.Jobs.Refs(func(j *api.Job) []api.Ref {
				return refs(j.Meta.Namespace, listContentsOfJob(j))
			}),
		},
		Reconcile: (&controller{client: c, caches: caches, log: log.Named("content")}).reconcile,
	}
}

// listContents returns the configs and secrets that a template uses, each once.
func listContents(t api.PodTemplate) (contents []string) {
	for _, u := range t.ContentUses() {
		if !slices.Contains(contents, u.Of) {
			contents = append(contents, u.Of)
		}
	}

	return contents
}

// listContentsOfVolume returns the secrets for the backups and the restore of a volume, each once.
func listContentsOfVolume(v *api.Volume) (contents []string) {
	for _, name := range slices.Compact(v.Effective.SecretNames()) {
		contents = append(contents, "secret/"+name)
	}

	return contents
}

// listContentsOfJob returns the configs and secrets that a job or one of its runs in progress uses, each once.
func listContentsOfJob(job *api.Job) []string {
	contents := listContents(job.Effective.PodTemplate)
	for _, used := range job.Status.Specs {
		contents = append(contents, listContents(used.Spec.PodTemplate)...)
	}

	slices.Sort(contents)

	return slices.Compact(contents)
}

// listVersions returns the configs and secrets that an app or one of its rollouts uses, with the versions
// that its spec names and that the rollouts use.
func listVersions(app *api.App) map[string][]string {
	versions := map[string][]string{}
	for _, use := range app.Effective.ContentUses() {
		versions[use.Of] = []string{use.Version}
	}

	for _, r := range append([]api.Rollout{app.Status.Rollout}, app.Status.History...) {
		for of, hash := range r.Contents {
			versions[of] = append(versions[of], hash)
		}
	}

	return versions
}

func (c *controller) reconcile(ctx context.Context, ref api.Ref) (time.Duration, error) {
	s := c.observe(ref)
	p := computePlan(s, api.Now())

	var writes []batch.Write
	preconditions := []api.BatchPrecondition{s.Unchanged}
	for _, version := range p.remove {
		preconditions = append(preconditions, api.BatchPrecondition{
			Ref:      version.Ref(),
			UID:      version.Meta.UID,
			Revision: version.Meta.Revision,
		})
		writes = append(writes, batch.Delete(version.Ref(), version.Meta.UID))
	}

	if s.Hash != "" && !reflect.DeepEqual(p.status, s.Status) {
		writes = append(writes, s.PutStatus(p.status))
	}

	if len(writes) == 0 {
		return p.requeueAfter, nil
	}

	if c.log.IsDebug() {
		c.log.Debug("plan", "ref", ref, "plan", p.String())
	}

	return p.requeueAfter, batch.Apply(ctx, c.client, preconditions, writes, nil)
}

// observe returns the state of a config or secret, as the caches show it.
func (c *controller) observe(ref api.Ref) state {
	s := state{
		Of:        strings.ToLower(ref.Kind) + "/" + ref.Name,
		Needed:    map[string]bool{},
		Unchanged: api.BatchPrecondition{Ref: ref, Absent: true},
	}

	var meta *api.Meta
	if ref.Kind == api.Secrets.Name {
		if secret := c.caches.Secrets.Get(ref.Namespace, ref.Name); secret != nil {
			meta = &secret.Meta
			s.Hash = secret.Spec.Hash
			s.Status = secret.Status
			s.PutStatus = newStatusWriter(api.Secrets, secret)
		}
	} else if config := c.caches.Configs.Get(ref.Namespace, ref.Name); config != nil {
		meta = &config.Meta
		s.Hash = config.Spec.Hash(s.Of)
		s.Status = config.Status
		s.PutStatus = newStatusWriter(api.Configs, config)
	}

	if meta != nil {
		s.WrittenAt = meta.WrittenAt
		s.Unchanged = api.BatchPrecondition{Ref: ref, UID: meta.UID, Generation: meta.Generation}
	}

	s.Versions = c.caches.Contents.By("of", ref.Namespace, s.Of)
	if s.Hash != "" || len(s.Versions) > 0 {
		c.findUsers(ref.Namespace, &s)
	}

	return s
}

// findUsers adds the objects that use a config or secret, and the versions that they need.
func (c *controller) findUsers(namespace string, s *state) {
	for _, app := range c.caches.Apps.By(workload.ByContent, namespace, s.Of) {
		for _, hash := range listVersions(app)[s.Of] {
			s.Needed[hash] = true
		}

		if slices.Contains(listContents(app.Effective.PodTemplate), s.Of) {
			s.UsedBy = append(s.UsedBy, "app/"+app.Meta.Name)
		}
	}

	for _, job := range c.caches.Jobs.By(workload.ByContent, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "job/"+job.Meta.Name)
		s.Needed[job.Effective.NamedVersion(s.Of)] = true

		for _, used := range job.Status.Specs {
			s.Needed[used.Spec.NamedVersion(s.Of)] = true
		}

		for _, run := range job.Status.Runs {
			if hash := run.Contents[s.Of]; hash != "" {
				s.Needed[hash] = true
			}
		}
	}

	if last := workload.DeletedVersion(s.Versions); last != nil && s.Hash == "" && len(s.UsedBy) > 0 {
		s.Needed[last.Spec.Hash] = true
	}

	// A route uses only the current version.
	for _, route := range c.caches.Routes.By(workload.ByContent, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "route/"+route.Meta.Name)
	}

	for _, volume := range c.caches.Volumes.By(workload.ByContent, namespace, s.Of) {
		s.UsedBy = append(s.UsedBy, "volume/"+volume.Meta.Name)
	}

	for pod := range c.caches.Pods.AllBy(workload.ByContent, s.Of) {
		hash := pod.Spec.Contents[s.Of]
		if pod.Meta.Namespace == namespace && hash != "" && !pod.Status.Phase.HasEnded() {
			s.Needed[hash] = true
			s.UsedBy = append(s.UsedBy, nameOwner(pod))
		}
	}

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
func newStatusWriter[S api.Spec[S]](
	kind *api.Kind[*api.Declared[S, api.VersionedStatus]], observed *api.Declared[S, api.VersionedStatus],
) func(api.VersionedStatus) batch.Write {
	return func(status api.VersionedStatus) batch.Write {
		next := *observed
		next.Status = status

		return batch.PutStatus(kind, &next)
	}
}
