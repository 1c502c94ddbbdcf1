package volumes

import (
	"cmp"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/depends"
	"github.com/clusterd/terraform-provider-clusterd/internal/volumehold"
)

// A refresh replaces the data of a volume by a backup of its origin, which spec.from names. Unlike a restore of the
// volume's own backups, it is no emergency, so its replaced data must fit into the quota (decision 136).

// Refresh gives a volume a backup of its origin: the one that at names, or else the newest.
func Refresh(t *admission.Txn, old *state.Object, at string) (*state.Object, error) {
	v := state.Clone[*api.Volume](old)

	// A refresh that has failed can be repeated, even if from was removed since.
	origin := v.Effective.From
	if origin == nil && !hasOwnData(v) {
		origin = api.FindPendingRestore(v)
	}

	if origin == nil {
		return nil, state.Conflict(api.Conflict, old.Ref(),
			"is not a copy, because it has no attribute from. To restore one of its own backups, run %s",
			api.VolumeCommand("restore", v))
	}

	from := *origin
	from.At = cmp.Or(at, api.AtLatest)

	if err := from.Validate(); err != nil {
		return nil, state.Conflict(api.BadRequest, old.Ref(), "%v", err)
	}

	if err := checkCopy(t, v, &from); err != nil {
		return nil, err
	}

	status, err := stageRefresh(t, v, &from, "")
	if err != nil {
		return nil, err
	}

	o, err := replaceVolumeData(t, old, v, status)
	if err != nil {
		return nil, err
	}

	return o, admission.RecheckQuota(t, old, o)
}

// admitFrom refreshes a volume whose spec.from now names another backup. o is the object to store, and v has its spec.
// v gets the status, too, because the quota counts the replaced data.
func admitFrom(t *admission.Txn, old, o *state.Object, v *api.Volume, takeover admission.Takeover) error {
	if old == nil {
		return nil
	}

	previous := state.Clone[*api.Volume](old)

	v.Status = previous.Status

	// Until a volume has had data or a user has chosen some, its node follows spec.from by itself.
	if v.Spec.From == nil || (!v.Status.Data.HasExisted() && v.Status.DataID == "") {
		return nil
	}

	if isSameBackup(previous.Spec.From, v.Spec.From) {
		return correctPendingSecret(o, v)
	}

	if err := checkRefreshIsMeant(t, old, previous, v, takeover); err != nil {
		return err
	}

	// Giving up data takes the permission to delete. Plans are exempt, as in authorizeCommands.
	deletion := auth.Action{Verb: api.VerbDelete, Kind: state.Volumes, Namespace: v.Meta.Namespace, Name: v.Meta.Name}
	if err := auth.Authorize(t.By, deletion); err != nil && !t.IsPlan {
		return err
	}

	// The new data gets the new size and node. The protection of either spec counts.
	isProtected := api.HasDeletionProtection(previous) || api.HasDeletionProtection(v)
	previous.Effective = v.Effective
	previous.Effective.DeletionProtection = &isProtected

	status, err := stageRefresh(t, previous, v.Effective.From, v.Effective.Node)
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Code == api.Conflict {
		return state.InvalidField(v.Ref(), "spec.from",
			"would replace the data, but %s %s; to keep the data, remove from", refusal.Object, refusal.Message)
	} else if err != nil {
		return err
	}

	v.Status = status

	return setVolumeData(t, o, previous, status)
}

// isSameBackup reports whether two values of from differ only in their spelling or their secret. a may be nil.
func isSameBackup(a, b *api.VolumeFrom) bool {
	return a != nil && isSameOrigin(a, b) && normalizeAt(a.At) == normalizeAt(b.At)
}

func isSameOrigin(a, b *api.VolumeFrom) bool {
	return a.BackupOf == b.BackupOf && strings.TrimSuffix(a.Repository, "/") == strings.TrimSuffix(b.Repository, "/")
}

// normalizeAt returns the same text for all spellings of from.at: a time in UTC, the short form of an ID, or latest.
func normalizeAt(at string) string {
	const shortID = 8

	if limit, err := time.Parse(time.RFC3339, at); err == nil {
		return limit.UTC().Format(time.RFC3339Nano)
	}

	return cmp.Or(at[:min(len(at), shortID)], api.AtLatest)
}

// correctPendingSecret gives a refresh that has not succeeded the secret of the new spec, which may repair it.
func correctPendingSecret(o *state.Object, v *api.Volume) (err error) {
	pending := api.FindPendingRestore(v)
	if pending == nil || !isSameOrigin(pending, v.Spec.From) {
		return nil
	}

	pending.Secret = v.Spec.From.Secret
	o.Status, err = admission.SetField(o.Status, pending, "restore_from")

	return err
}

// checkRefreshIsMeant refuses a new spec.from that would replace data by surprise. A from that is added, as by a
// reverted commit, or that differs in an import, is not a change that anybody has made for the sake of new data.
func checkRefreshIsMeant(t *admission.Txn, old *state.Object, previous, v *api.Volume, by admission.Takeover) error {
	// A plan does not announce a takeover, but the provider takes over each object without a claim.
	isTakeover := by.Adopt || (old.Meta.Claim == "" && api.IsProvider(t.By.Program))

	var cause string

	switch {
	case !hasOwnData(previous) || old.Meta.IsUnprotected(t.Now):
		return nil
	case previous.Spec.From == nil:
		cause = "is not a copy yet"
	case isTakeover:
		cause = "is being imported or adopted with another from"
	default:
		return nil
	}

	return state.InvalidField(v.Ref(), "spec.from",
		"would replace the data of a volume that %s: to keep the data, remove from; to replace it, first run %s",
		cause, formatUnprotect(v))
}

// stageRefresh returns the status with which a volume waits for a backup of its origin.
func stageRefresh(t *admission.Txn, v *api.Volume, from *api.VolumeFrom, node string) (api.VolumeStatus, error) {
	// A scheduled refresh must not make the choice that waits for a person.
	if v.Status.Data.HasExisted() && volumehold.MayBeStale(v.Status.Hold) {
		return api.VolumeStatus{}, state.Conflict(api.Conflict, v.Ref(),
			"cannot be refreshed until its data is confirmed, because the cluster was restored: "+
				"clusterd get volumes -o wide says what it waits for")
	}

	return stageRestore(t, v, from, node, hasOwnData(v))
}

// warnRefresh adds what a change of spec.from does to the data and the pods of a volume. previous may be nil.
func warnRefresh(p *admission.Plan, run *admission.DryRun, previous, v *api.Volume) {
	if previous == nil || !previous.Status.Data.HasExisted() || previous.Status.DataID == v.Status.DataID {
		return
	}

	from := v.Effective.From
	message := fmt.Sprintf("It gets the backup of %s with at = %q.",
		cmp.Or(from.BackupOf, from.Repository), cmp.Or(from.At, api.AtLatest))

	if pods := previous.Status.UsedBy; len(pods) > 0 {
		message += " These pods stop, and start again once it is restored: " + strings.Join(pods, ", ") + "."
	}

	if v.Status.Replaced != previous.Status.Replaced {
		if api.IsPendingCopy(v) && isOutdatedCopy(run.Txn, v.Status.Replaced.Origin) {
			message += " The current data is then deleted, because the share of its origin has changed."
		} else {
			message += " The current data is kept until the next refresh."
		}

		if older := previous.Status.Replaced; older.ID != "" {
			message += " The data that was replaced on " + admission.FormatTime(older.At) + " is deleted."
		}
	}

	reruns := describeReruns(run, v)

	p.Warn(api.PlanWarning{
		Reason:  api.WarnVolumeRefresh,
		Path:    "spec.from",
		Summary: "Replaces the data of volume " + v.Meta.Name,
		Message: message + " " + reruns,
	})
}

// describeReruns returns which jobs run again after the planned refresh of a volume.
func describeReruns(run *admission.DryRun, v *api.Volume) string {
	const (
		none   = "The new data has the schema of that backup, and no migration runs again by itself."
		optOut = " To keep a job from running, first apply suspend = true to it."
	)

	if !api.IsPendingCopy(v) {
		return none
	}

	namespace := v.Meta.Namespace

	reading := auth.Action{Verb: api.VerbRead, Kind: state.Jobs, Namespace: namespace}
	if mayRead := auth.Authorize(run.Txn.By, reading) == nil; !mayRead {
		return "Jobs without a schedule that name the host of its app then run again." + optOut
	}

	jobs := state.ViewIn(run.Base, api.Jobs, namespace)
	apps := state.ViewIn(run.Base, api.Apps, namespace)
	services := state.ViewIn(run.Base, api.Services, namespace)

	var names []string

	for _, job := range jobs {
		if len(depends.FindServers(job, v, apps, services)) > 0 {
			names = append(names, job.Meta.Name)
		}
	}

	if len(names) == 0 {
		return none
	}

	return "These jobs then run again: " + strings.Join(names, ", ") + "." + optOut
}
