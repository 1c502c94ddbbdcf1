package explain

import (
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// NameSecrets returns "secret db", or "secrets api, db".
func NameSecrets(names []string) string {
	if len(names) == 1 {
		return "secret " + names[0]
	}

	return "secrets " + strings.Join(names, ", ")
}

// OutdatedSecrets returns sentences that say which earlier values of secrets an app still uses after a failed rollout,
// and how that ends. It returns "" if there are none.
func OutdatedSecrets(a *api.App, failed *api.Rollout) string {
	current := &a.Status.Rollout

	// A rollback that restores code is followed by a rollout of that code with the new values.
	isRetried := failed.Phase == api.RolloutRolledBack && current.Phase == api.RolloutInProgress &&
		!current.HasOutdatedContents()

	switch {
	case isRetried && len(failed.OutdatedSecrets) > 0:
		return "The earlier value of " + NameSecrets(failed.OutdatedSecrets) + " is still in use, " +
			"until the previous version has rolled out with the new value. To see whether it does: " +
			inNamespace("clusterd rollout status app/"+a.Meta.Name, a.Meta.Namespace)
	case len(current.OutdatedSecrets) > 0:
		return "The earlier value of " + NameSecrets(current.OutdatedSecrets) + " is still in use. " +
			fixOutdatedSecrets(a)
	}

	return ""
}

// describeOutdatedSecrets returns which earlier values the pods of a failed rollout or a rollback use, or "".
func describeOutdatedSecrets(ro *api.Rollout) string {
	if len(ro.OutdatedSecrets) == 0 {
		return ""
	}

	return "the earlier value of " + NameSecrets(ro.OutdatedSecrets) + " is still in use"
}

func fixOutdatedSecrets(a *api.App) string {
	scope := "The previous pods keep it"
	if len(a.Status.Rollout.Upgraded) == 0 {
		scope += ", and pods that are replaced or added get it"
	}

	return scope + ". Correct the new value, or try it again: " +
		inNamespace("clusterd restart app/"+a.Meta.Name, a.Meta.Namespace)
}

// UpgradedData returns sentences that say why a paused rollout does not go back, and how a user can. It returns "" if
// no pod has started on the data of the app.
func UpgradedData(a *api.App, failed *api.Rollout) string {
	if failed.Phase != api.RolloutPaused || len(failed.Upgraded) == 0 {
		return ""
	}

	return "The new version has started, and may have converted the data, so the previous version does not start " +
		"by itself. If it can use the data, return to it now: " +
		inNamespace("clusterd rollout undo app/"+a.Meta.Name, a.Meta.Namespace)
}

// addWayBack adds what a failed rollout has not taken back.
func (x *explanation) addWayBack(a *api.App) {
	ro := &a.Status.Rollout

	if message := describeOutdatedSecrets(ro); message != "" {
		x.Summary += "; " + message
		x.addProblem(api.StateHealthy, newCause(x.Object, api.ReasonPreviousVersion, message, fixOutdatedSecrets(a)))
	}

	if fix := UpgradedData(a, ro); fix != "" {
		x.addProblem(api.StateHealthy, newCause(x.Object, api.ReasonRolloutPaused, "the app is not rolled back", fix))
	}
}
