package app

import (
	"encoding/json"
	"maps"
	"reflect"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A rollback restores code and configs, and nothing else (api.RestoreSpec). A new value of a secret stays declared, so
// a release that changes image and secret goes back in two steps: to the previous pods, and from there to the previous
// image with the new value. The second step is an ordinary rollout, because the value may be what has failed. If it
// fails too, the previous pods keep serving with the earlier value, and Rollout.OutdatedSecrets says so.

// restoration is what a return to the last healthy rollout would declare.
type restoration struct {
	spec      json.RawMessage
	template  api.PodTemplate // of spec, with defaults and digests
	keepsSpec bool            // spec is declared already, so only configs or a restart can be reverted

	keepsScale    bool   // spec has the declared replicas and scale, and the healthy rollout had others
	scaleObstacle string // why they go back with the code instead

	configs        []contentRestore
	keepsConfig    bool     // a changed config stays declared, because it is not the cause
	changedSecrets []string // of which the healthy rollout has other values than the restored spec gets
}

// planRestoration returns the way back from a failed rollout to the last healthy one, without the configs.
func planRestoration(s situation, failed, healthy *api.Rollout) restoration {
	back := restoration{spec: healthy.Spec, template: s.target.template, keepsSpec: true}

	restored := *healthy
	declared, _ := json.Marshal(s.app.Spec) // it was decoded from JSON
	restored.Spec, _ = api.RestoreSpec(healthy.Spec, declared, s.state.FindSecretVersion)

	effective, isReadable := s.app.ReadSpec(&restored)
	if !isReadable {
		return back // there is no spec to restore
	}

	// If only the number of pods has changed, that is what has failed, or what a user has aborted. But a lower number
	// is no cause of a failure, and going back would add pods to an app whose pods fail.
	isLower := s.app.Effective.MostReplicas() < effective.MostReplicas()
	isAborted := api.Deref(failed.Cause).Reason == api.ReasonAborted
	revertsResize := s.isResize && (!isLower || isAborted)

	var earlier api.AppSpec
	if !revertsResize && json.Unmarshal(healthy.Spec, &earlier) == nil && !hasSameScale(earlier, s.app.Spec) {
		back.scaleObstacle = findScaleObstacle(s, failed, effective)
		back.keepsScale = back.scaleObstacle == ""
	}

	if back.keepsScale {
		restored.Spec = api.KeepScale(restored.Spec, declared)
	}

	back.spec = restored.Spec
	back.keepsSpec = isDeclared(&restored, s.app, failed)

	if !back.keepsSpec {
		back.template = effective.PodTemplate
	}

	back.changedSecrets = listChangedSecrets(s.state, s.healthy, back.template)

	return back
}

// isDeclared reports whether an earlier rollout had the declared spec, and the same image digests and defaults.
// Restoring its spec would then change nothing.
func isDeclared(earlier *api.Rollout, app *api.App, current *api.Rollout) bool {
	var spec api.AppSpec
	if err := json.Unmarshal(earlier.Spec, &spec); err != nil {
		return true // there is nothing to restore
	}

	return reflect.DeepEqual(spec, app.Spec) && maps.Equal(earlier.Images, current.Images) &&
		earlier.Defaults == current.Defaults
}

// listChangedSecrets returns the sorted names of the secrets of which the pods of a revision have other values than
// its restored template gets now.
func listChangedSecrets(state workload.State, rev revision, restored api.PodTemplate) (names []string) {
	written := state.ListUsedKeys(restored, state.ResolveContents(restored).Contents)

	for key, version := range state.ListUsedKeys(rev.template, rev.contents) {
		if ref, isSecret := strings.CutPrefix(key, "secret/"); isSecret && written[key] != version {
			name, _, _ := api.ContentKey(ref)
			names = append(names, name)
		}
	}

	slices.Sort(names)

	return slices.Compact(names)
}

// hasStablePod reports whether a pod of the last healthy revision still runs.
func (s *situation) hasStablePod() bool { return slices.ContainsFunc(s.pods.running(), s.isStable) }
