package explain

import (
	"encoding/json"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/diff"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// NameSecrets returns "secret db", or "secrets api, db".
func NameSecrets(names []string) string {
	return human.Plural(len(names), "secret ", "secrets ") + strings.Join(names, ", ")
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
			fixOutdatedSecrets(a).Fix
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

func fixOutdatedSecrets(a *api.App) api.Advice {
	scope := "The previous pods keep it"
	if len(a.Status.Rollout.Upgraded) == 0 {
		scope += ", and pods that are replaced or added get it"
	}

	return advise("%s. Correct the new value, or try it again: %s", scope, act("restart", a.Ref()))
}

// RestoredSettings returns sentences that name the credentials and privileges that a rollback may have brought back, or
// "". They are part of the pods, so they go back with the code, although the release may have meant to revoke them.
func RestoredSettings(a *api.App, failed *api.Rollout) string {
	rollback := a.Status.RolloutOfNumber(failed.Number + 1)
	if failed.Phase != api.RolloutRolledBack || rollback == nil {
		return ""
	}

	var restored, released api.PodTemplate
	if json.Unmarshal(rollback.Spec, &restored) != nil || json.Unmarshal(failed.Spec, &released) != nil {
		return ""
	}

	names, isSensitive := listRestoredSettings(restored, released)
	if len(names) == 0 {
		return ""
	}

	text := "The rollback has also restored: " + strings.Join(names, ", ") + "."
	if isSensitive {
		text += " If the release was meant to replace a leaked key or to remove a privilege, that has not happened: " +
			"apply that change alone."
	}

	return text
}

// listRestoredSettings returns the variables, secrets, identities and privileges of a restored template that a released
// one had changed or removed, sorted. It never returns their values. isSensitive means that not all are variables.
func listRestoredSettings(restored, released api.PodTemplate) (names []string, isSensitive bool) {
	var variables []string

	containers := released.All()

	for container, before := range restored.All() {
		for variable, value := range before.Env {
			if containers[container].Env[variable] != value {
				variables = append(variables, "variable "+variable)
			}
		}

		if !reflect.DeepEqual(before.Security, containers[container].Security) {
			names = append(names, "security of container "+container)
		}
	}

	for name, identity := range restored.Identities {
		if after, exists := released.Identities[name]; !exists || !reflect.DeepEqual(identity, after) {
			names = append(names, "identity "+name)
		}
	}

	// A new value under the same name and key stays, see OutdatedSecrets.
	kept := released.ContentUses()

	for _, use := range restored.ContentUses() {
		isKept := slices.ContainsFunc(kept, func(u api.ContentUse) bool { return u.Of == use.Of && u.Key == use.Key })
		if secret, isSecret := strings.CutPrefix(use.Of, "secret/"); isSecret && !isKept {
			names = append(names, "secret "+strings.TrimSuffix(secret+"/"+use.Key, "/"))
		}
	}

	all := slices.Concat(names, variables)
	slices.Sort(all)

	return slices.Compact(all), len(names) > 0
}

// UpgradedData returns sentences that say why a paused rollout does not go back, and how a user can. It is empty if no
// pod has started on the data of the app.
func UpgradedData(a *api.App, failed *api.Rollout) api.Advice {
	if failed.Phase != api.RolloutPaused || len(failed.Upgraded) == 0 {
		return api.Advice{}
	}

	undo := act("rollout undo", a.Ref())

	if healthy := a.Status.LastHealthy(); healthy != nil {
		switch code, replicas := compareWithHealthy(failed, healthy); {
		case !code && !replicas:
			return advise("The code and its settings have not changed, and an undo keeps secrets, so there is nothing "+
				"to go back to. Correct the cause, or try again: %s", act("restart", a.Ref()))
		case !code || failed.Reason == api.ReasonUndo: // a plain undo keeps replicas, and does not take back an undo
			undo.Args = []string{"--to", fmt.Sprint(healthy.Generation)}
		}
	}

	return advise("The new version has started, and may have converted the data, so the previous version does not "+
		"start by itself. If it can use the data, return to it now: %s", undo)
}

// compareWithHealthy reports what a return to the last healthy rollout would change: code, which includes settings and
// configs, and the number of replicas.
func compareWithHealthy(failed, healthy *api.Rollout) (code, replicas bool) {
	restored, err := api.RestoreSpec(healthy.Spec, failed.Spec, nil)
	code = err != nil || !maps.Equal(failed.Images, healthy.Images)

	for _, change := range diff.Specs(failed.Spec, restored, "") {
		replicas = replicas || change.Path == "replicas"
		code = code || change.Path != "replicas"
	}

	for of, version := range healthy.Contents {
		code = code || (strings.HasPrefix(of, "config/") && failed.Contents[of] != version)
	}

	return code, replicas
}

// addWayBack adds what a failed rollout has not taken back.
func (d *diagnosis) addWayBack(a *api.App) {
	ro := &a.Status.Rollout
	add := func(reason api.Reason, message string, fix api.Advice) {
		d.addWarnings(api.Finding{Object: d.object, Reason: reason, Message: message, Advice: fix})
	}

	if message := describeOutdatedSecrets(ro); message != "" {
		d.addToSummary("%s", human.Capitalize(message))
		d.isSummarized = true

		add(api.ReasonPreviousVersion, message, fixOutdatedSecrets(a))
	}

	if fix := UpgradedData(a, ro); fix.Fix != "" {
		add(api.ReasonRolloutFailed, "the app is not rolled back", fix)
	}
}
