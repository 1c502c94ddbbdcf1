package admission

import (
	"cmp"
	"fmt"
	"reflect"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The backup of a namespace is copied into the effective specs of its volumes when either is written. A write of a
// volume reads the namespace and writes backupGuard, so no volume misses a change.

// maxInheritingVolumes keeps a change of a namespace's backup within one transaction.
const maxInheritingVolumes = 400

// backupGuard returns a key without content. A change of the namespace's backup reads it, and so conflicts with the
// concurrent write of a volume.
func backupGuard(namespace string) string { return state.GuardPrefix + "backup/" + namespace }

// admitBackup gives a volume the backup of its namespace, and checks what it declares about backups.
func admitBackup(t *Txn, old *state.Object, v *api.Volume) error {
	namespace, err := readNamespace(t, v.Meta.Namespace)
	if err != nil {
		return err
	}

	previous, err := state.View[*api.Volume](old)
	if err != nil {
		return err
	}

	v.Effective.Backup = v.Spec.ChooseBackup(namespace)
	t.WriteGuard(backupGuard(v.Meta.Namespace))

	was := api.Deref(previous)
	hasNewSource := v.Spec.From != nil && !reflect.DeepEqual(v.Spec.From, was.Spec.From)

	// A volume ignores spec.from once a node has had its data, or a user has chosen other data, which sets DataID.
	if hasNewSource && (was.Status.Data.HasExisted() || was.Status.DataID != "") {
		return state.InvalidField(v.Ref(), "spec.from",
			"applies only to a new volume, and this one has data: declare a volume with another name, or run %s",
			api.VolumeCommand("restore", v))
	}

	if err := authorizeCommands(t, was.Spec, v); err != nil {
		return err
	}

	c := policyCheck{namespace: v.Meta.Namespace, allow: api.Deref(namespace.Allow)}
	if backup := v.Spec.Backup; backup.IsEnabled() {
		c.checkBackup(backup, backup.RepositoryOf(v.Meta.Namespace, v.Meta.Name))
	}

	if hasNewSource {
		c.checkRepository("from.repository", v.Spec.From.Repository)
	}

	// Whether a restore is pending depends on the new spec and the stored status.
	next := *v
	next.Status = was.Status

	// Only a write that chooses the source or the node is checked, so a later taint does not block other changes.
	if from := api.FindPendingRestore(&next); from != nil && (hasNewSource || v.Spec.Node != was.Spec.Node) {
		if err := c.checkRestoreNode(t, from, v.Spec.Node); err != nil {
			return err
		}
	}

	// A plan records a violation of the policy and continues, so that its remaining checks run, too.
	return t.postponeBlocked(c.err(v.Ref()))
}

// checkRestoreNode keeps a restore off the nodes whose taints the namespace may not tolerate. A restore has no pod, so
// the scheduler does not check that. The node of the volume that was backed up is always allowed: it may be the only
// one that has the repository.
func (c *policyCheck) checkRestoreNode(t *Txn, from *api.VolumeFrom, name string) error {
	node, err := state.View[*api.Node](t.Peek(state.Nodes.Key("", name)))
	if err != nil || node == nil {
		return err
	}

	if state.DataNode(t.Peek(state.Volumes.Key(c.namespace, from.BackupOf))) != name {
		taint := api.Untolerated(node.Effective.Taints, c.allow.Tolerate)
		c.require("node", taint == "", "nodes with the taint "+taint, fmt.Sprintf("tolerate = [%q]", taint))
	}

	return nil
}

// authorizeCommands refuses changes that run commands or copy data, unless the caller could do so with a job.
func authorizeCommands(t *Txn, was api.VolumeSpec, v *api.Volume) error {
	selectFields := func(s api.VolumeSpec) api.VolumeSpec {
		return api.VolumeSpec{Backup: s.Backup, BeforeCopy: s.BeforeCopy, From: s.From}
	}

	// Plans are exempt, because the role planner may not write jobs, but must plan all that a deployer can apply.
	if t.isPlan || reflect.DeepEqual(selectFields(was), selectFields(v.Spec)) {
		return nil
	}

	err := auth.Authorize(t.By, auth.Action{Verb: api.VerbWrite, Kind: state.Jobs, Namespace: v.Meta.Namespace})
	if err != nil {
		return state.Conflict(api.Denied, v.Ref(), "backup, before_copy and from need the right to write jobs: %v", err)
	}

	return nil
}

// checkBackup checks a backup whose repositories are at or below a location.
func (c *policyCheck) checkBackup(backup *api.Backup, location string) {
	c.checkRepository("backup.to", location)

	if check := backup.Check; check != nil {
		c.checkRegistry("backup.check.image", check.Image)
		c.require("backup.check.user", !api.IsRootUser(check.User) || !c.allow.ForPods().ForbidsRoot,
			"running as root", "root = true")
	}
}

func (c *policyCheck) checkRepository(field, repository string) {
	c.require(field, AllowsRepository(c.allow, repository),
		"backups in the host directory "+repository, fmt.Sprintf("host_paths = [%q]", repository))
}

// AllowsRepository reports whether a repository is no directory of a node, or one that pods could mount. Nodes check
// the addresses of other repositories.
func AllowsRepository(allow api.Allow, repository string) bool {
	return !api.IsDirectoryRepository(repository) || isWithin(repository, allow.HostPaths)
}

// AllowsSecret reports whether the volumes of a namespace may open a repository with a secret. granted is the backup
// that the namespace declares. A secret of another namespace must be the one in granted, and opens only the
// repositories <to>/<namespace>/<name>.
func AllowsSecret(namespace string, granted *api.Backup, secret api.SecretRef, repository string) bool {
	if secret.Resolve(namespace).Namespace == namespace {
		return true
	}

	if !granted.IsEnabled() || granted.Secret != secret {
		return false
	}

	name, isBelow := strings.CutPrefix(repository, granted.RepositoryOf(namespace, ""))

	return isBelow && api.CheckName(strings.TrimSuffix(name, "/")) == nil
}

// passOnBackup checks the backup of a namespace, and gives it to the volumes that declare none. A volume with backups
// counts twice towards the quota, for the copy that they read. The namespace may exceed its quota by that, as it may
// after the quota was lowered.
func passOnBackup(t *Txn, old *state.Object, ns *api.Namespace) error {
	name := ns.Meta.Name

	if backup := ns.Spec.Backup; backup.IsEnabled() {
		c := policyCheck{namespace: name, allow: api.Deref(ns.Effective.Allow)}
		c.checkBackup(backup, strings.TrimSuffix(backup.RepositoryOf(name, ""), "/"))

		if c.errs != nil {
			return state.Invalid(ns.Ref(), c.errs)
		}
	}

	// A new namespace has no volumes yet.
	previous, err := state.View[*api.Namespace](old)
	if err != nil || previous == nil || reflect.DeepEqual(previous.Spec.Backup, ns.Spec.Backup) {
		return err
	}

	t.Read(backupGuard(name))

	volumes, err := state.ViewStaged(t.Txn, api.Volumes, name)
	changed := 0

	for _, v := range volumes {
		backup := v.Spec.ChooseBackup(ns.Spec)
		if reflect.DeepEqual(backup, v.Effective.Backup) {
			continue
		}

		changed++
		if changed > maxInheritingVolumes {
			return state.InvalidField(ns.Ref(), "spec.backup",
				"applies to more than %d volumes: set backup on the volumes instead", maxInheritingVolumes)
		}

		err = cmp.Or(err, setEffectiveBackup(t, v, backup))
	}

	return err
}

func setEffectiveBackup(t *Txn, v *api.Volume, backup *api.Backup) (err error) {
	o := t.Read(state.Volumes.Key(v.Meta.Namespace, v.Meta.Name)).Copy()
	o.Meta.Generation++ // so that nodes retry a failed backup, or use a new repository, at once

	if o.Effective, err = setField(o.Effective, backup, "backup"); err != nil {
		return err
	}

	changed := *v
	changed.Effective.Backup = backup
	o.SetCharge(&changed)
	t.Put(o)

	return nil
}

// warnLongFreeze adds a warning if a backup is declared, and a node that has or may get a volume with it cannot track
// changes. only is the node of the volume, or "" for any.
func (p *Plan) warnLongFreeze(snap *state.Snapshot, backup *api.Backup, only string) error {
	if !backup.IsEnabled() {
		return nil
	}

	nodes, err := state.ViewAll(snap, api.Nodes)

	for _, n := range nodes {
		cause, lacks := n.Status.Lacks[api.CapabilityChangeTracking]
		if !lacks || (only != "" && only != n.Meta.Name) {
			continue
		}

		p.warn(api.PlanWarning{
			Reason:  api.WarnLongFreeze,
			Path:    "spec.backup",
			Summary: "Node " + n.Meta.Name + " cannot track the changes of volumes",
			Message: fmt.Sprintf("A backup there stops all writes while it compares the whole volume, which takes "+
				"several seconds for each GiB, and fails after backup.max_freeze. "+
				"Raise that, or repair the node: %s", cause),
		})

		break
	}

	return err
}

// warnFewerBackups adds a warning if the retention of a repository is lowered. Both backups may be nil.
func (p *Plan) warnFewerBackups(was, next *api.Backup) {
	if !was.IsEnabled() || !next.IsEnabled() || was.RepositoryOf("", "") != next.RepositoryOf("", "") {
		return
	}

	if lowered := was.Keep.ListLowered(next.Keep); len(lowered) > 0 {
		p.warn(api.PlanWarning{
			Reason:  api.WarnFewerBackups,
			Path:    "spec.backup",
			Summary: "Fewer backups are kept",
			Message: "This lowers backup.keep: " + strings.Join(lowered, ", ") +
				". The next backup permanently removes those that are no longer covered.",
		})
	}
}

// warnReadableKeys adds a warning if the namespace of a team gets an S3 store whose keys the team can read. It warns
// even if no other namespace uses that store yet, because one apply may create both. A secret with a
// namespace is a deliberate choice, and gets no warning. Neither does a preview namespace, whose secret may have
// none. The default namespace does not count as that of a team. was may be nil.
func (p *Plan) warnReadableKeys(was *api.Backup, ns *api.Namespace) {
	next := ns.Spec.Backup
	if !next.IsEnabled() || ns.Meta.Name == api.DefaultNamespace || ns.Spec.PreviewOf != "" {
		return
	}

	isUnchanged := was.IsEnabled() && was.To == next.To && was.Secret == next.Secret
	if isUnchanged || api.IsDirectoryRepository(next.To) || next.Secret.Namespace != "" {
		return
	}

	p.warn(api.PlanWarning{
		Reason:  api.WarnBackupKeys,
		Path:    "spec.backup",
		Summary: "Deployers of namespace " + ns.Meta.Name + " can read the keys of the backup store",
		Message: fmt.Sprintf("They can read and delete all backups that these keys open, also those of other teams. "+
			`Keep the secret in another namespace, as in secret = { namespace = "platform", name = %q }. `+
			`If the keys belong to this team alone, set its namespace to %q.`, next.Secret.Name, ns.Meta.Name),
	})
}
