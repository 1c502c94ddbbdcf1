package app

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// Pods are created from a template and from versions of configs and secrets. A changed config is
// rolled out like any other change. If that rollout fails, the transaction of the rollback also
// declares the previous version of the config again. A version that the template names is part of the
// spec, and is rolled back with it: the config stays as it is.
//
// A secret always stays as it was written, because its previous values may have leaked: see restoration.

// contentRestore is the decision to declare an earlier version of a config again.
type contentRestore struct {
	of       string // such as config/web
	from, to string // versions
	cause    string // why the rollout of from failed
}

func (r contentRestore) String() string { return fmt.Sprintf("< %s %s -> %s", r.of, r.from, r.to) }

// findMissingContent returns which config or secret the target revision lacks, or nil.
func findMissingContent(target revision, state workload.State) *api.Cause {
	if target.isComplete() {
		return nil
	}

	if missing := state.ResolveContents(target.template).Missing; missing != nil {
		return missing
	}

	// It exists by now, but a rollout keeps the versions with which it has started. The next one uses it.
	return &api.Cause{
		Reason:  api.ReasonDeadline,
		Message: "a config or secret was created after the rollout had started",
	}
}

// findRestores returns the configs whose versions the failed rollout had changed, and
// that may have caused the failure. It leaves out those that have been changed again since.
// keepsChange is true if a changed config stays declared, because it is not the cause.
func findRestores(s situation, failed, healthy *api.Rollout) (restores []contentRestore, keepsChange bool) {
	declared := s.state.ResolveContents(s.target.template)
	for _, of := range slices.Sorted(maps.Keys(failed.Contents)) {
		ref := api.ContentRef(s.app.Meta.Namespace, of)
		if ref.Kind == api.Secrets.Name {
			continue
		}

		if s.state.Refused[ref] != nil {
			continue // the API would refuse the whole rollback again
		}

		from := failed.Contents[of]
		to := healthy.Contents[of]

		// A restore needs other values to return to. The failed version must also still be the declared one, and the pods
		// must follow that instead of naming a version.
		if to == "" || !s.state.UsesChangedKey(s.target.template, of, from, to) || declared.Followed[of] != from {
			continue
		}

		// A restore would also roll back the other users, for which the version works.
		isHealthyElsewhere := s.state.IsHealthyElsewhere != nil && s.state.IsHealthyElsewhere(of, from, to)
		if isHealthyElsewhere || !hasStartedContainers(failed.Cause) {
			keepsChange = true
			continue
		}

		restores = append(restores, contentRestore{of: of, from: from, to: to, cause: failed.Cause.Message})
	}

	return restores, keepsChange
}

// hasStartedContainers reports whether a rollout has got so far that it can have failed because of a config.
func hasStartedContainers(c *api.Cause) bool {
	switch c.Reason {
	case api.ReasonImageUnavailable, api.ReasonPullRefused,
		api.ReasonUnschedulable, api.ReasonQuota, api.ReasonStoreFull, api.ReasonRefused:
		return false
	}

	return true
}

// restoreContents returns the writes that declare earlier versions of configs again. The
// preconditions require that nobody has changed them in the meantime.
func restoreContents(
	snap *reconcile.Snapshot, app *api.App, restores []contentRestore,
) (preconditions []api.BatchPrecondition, writes []batch.Write, err error) {
	for _, r := range restores {
		version := reconcile.Get(snap, api.Contents, app.Meta.Namespace, api.ContentName(r.of, r.to))
		if version == nil {
			return nil, nil, fmt.Errorf("restore %s: version %s does not exist", r.of, r.to)
		}

		status := api.VersionedStatus{
			Hash:       r.to,
			Keys:       version.Spec.Keys,
			BinaryKeys: version.Spec.BinaryKeys,
			Reason:     api.ReasonRolledBack,
			Message:    describeRestore(app, r),
		}

		ref := api.ContentRef(app.Meta.Namespace, r.of)
		preconditions = append(preconditions, snap.RequireUnchanged(ref))

		if current, exists := snap.Find(ref).(*api.Config); exists {
			status.UsedBy = current.Status.UsedBy
			config := &api.Config{Meta: current.Meta, Status: status}
			config.Spec.Data, config.Spec.BinaryData = version.Spec.SplitData(version.Spec.Data)
			writes = append(writes, batch.Put(api.Configs, config), batch.PutStatus(api.Configs, config))
		}
	}

	return preconditions, writes, nil
}

func describeRestore(app *api.App, r contentRestore) string {
	return fmt.Sprintf("app %s failed with version %s, so version %s was restored: %s",
		app.Meta.Name, r.from, r.to, r.cause)
}

// recordRestores stores an event with each restored config.
func recordRestores(ctx context.Context, c *client.Client, app *api.App, restores []contentRestore) {
	for _, r := range restores {
		// The change is made, so a lost event is not an error.
		_ = c.RecordEvent(ctx, api.ContentRef(app.Meta.Namespace, r.of), api.Event{
			Warning: true,
			Reason:  api.ReasonRolledBack,
			Message: describeRestore(app, r),
			By:      eventSource,
		})
	}
}
