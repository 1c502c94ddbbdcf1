package api

import (
	"cmp"
	"crypto/sha256"
	"encoding/base32"
	"encoding/json"
	"fmt"
	"strings"
	"time"
)

// Apps run pods of one template.
var Apps = &Kind[*App]{
	Name:    "App",
	Plural:  "apps",
	Aliases: []string{"app"},
	Scope:   Namespaced,
	TwoStep: true,
	Parts:   []string{"intent", "wake", CannotHealPart},
	Doc:     "Runs identical pods, replaces those that fail, scales them and rolls out changes.",
	Columns: []Column[*App]{
		{Name: "READY", Of: readyPodsColumn},
		{Name: "UPDATED", Of: func(a *App) string { return fmt.Sprint(a.Status.Updated) }},
		{Name: "ROLLOUT", Of: func(a *App) string { return string(a.Status.Rollout.Phase) }},
		{Name: "GENERATION", Of: func(a *App) string { return fmt.Sprint(a.Meta.Generation) }},
		{Name: "IMAGE", Of: func(a *App) string { return a.Spec.Image }},
		{Name: "DIGEST", Wide: true, Of: func(a *App) string { return digestColumn(a.Effective.Image) }},
		{Name: "AGE", Of: func(a *App) string { return Age(a.Meta.CreatedAt) }},
		{Name: "MESSAGE", Wide: true, Of: func(a *App) string { return a.Status.Message }},
	},
}

func readyPodsColumn(a *App) string {
	if a.Status.IsPaused() {
		return string(ReasonPaused)
	}

	if a.Status.IsSleeping() {
		return string(ReasonSleeping)
	}

	return fmt.Sprintf("%d/%d", a.Status.Ready, Desired(a))
}

// App runs identical pods and keeps them running.
type App Declared[AppSpec, AppStatus]

// AppSpec declares an app. The fields of its pod template, and so of its main container, are fields
// of the app itself: image, command, env, ports, sidecars, placement and so on.
type AppSpec struct {
	PodTemplate
	Replicas *int      `json:"replicas,omitempty" doc:"Number of pods to run. Set only one of replicas, scale and per_node." default:"1"`
	Scale    *Scale    `json:"scale,omitempty" doc:"Autoscaling: adjusts the number of pods to the load. Set it instead of replicas."`
	PerNode  *bool     `json:"per_node,omitempty" doc:"Runs one pod on every node that placement allows, like a DaemonSet in Kubernetes. Set it instead of replicas. Default: false."`
	Stateful *Stateful `json:"stateful,omitempty" doc:"Numbers the pods, as databases need it: db-0, db-1 and so on. The number is called the ordinal. Each ordinal keeps its name, DNS name and volumes when its pod is replaced. At most one pod of each ordinal runs at a time."`
	Update   *Update   `json:"update,omitempty" doc:"How changes are rolled out."`

	Access             *Access `json:"access,omitempty" doc:"Firewall rules: who may connect to the pods (from), and where the pods may connect to (to). If you leave out a list, the namespace's list applies. By default, the pods accept connections from their own namespace and on published ports, and may connect anywhere. A change restarts no pod."`
	DeletionProtection *bool   `json:"deletion_protection,omitempty" doc:"Prevents the deletion of the app. The volumes that a stateful app has created always outlive the app. These volumes are protected unless you explicitly set this to false. With false, they are deleted when their namespace is deleted, and pods may leave the files of their host directories behind. Default for the app itself: false."`
}

// Desired returns the number of pods that an app should have now: the declared replicas, or
// the number that the autoscaler or the nodes require. It is 0 while the app is paused.
func Desired(a *App) int {
	if a.Status.IsPaused() {
		return 0
	}

	return DesiredResumed(a)
}

// DesiredResumed is like Desired, but counts the pods that a paused app has when it is resumed.
func DesiredResumed(a *App) int {
	if a.Effective.Replicas != nil {
		return *a.Effective.Replicas
	}

	return a.Status.Desired
}

// MinAvailable returns the number of ready pods below which only failures may take an app:
// min_available, or its default for the current number of pods.
func MinAvailable(a *App) int {
	update := Deref(a.Effective.Update)
	desired := Desired(a)

	if update.MinAvailable != nil {
		return min(*update.MinAvailable, desired)
	}

	return max(0, desired-a.Spec.CountUnavailable(desired))
}

// CountUnavailable returns how many of total pods may be unavailable if min_available is not set: max_parallel, or one
// without it. The last pod must stay if its replacement can run beside it. Call it on the spec as the user has declared
// it: with defaults filled in, the default of max_parallel would let a drain stop more pods.
func (s AppSpec) CountUnavailable(total int) int {
	update := Deref(s.Update)
	parallel := update.CountParallel(total)

	// Surge is the number of extra pods in a rollout. With recreate, or without surge, a pod stops before its
	// replacement starts, so even the last one must be allowed to stop.
	if update.Strategy == StrategyRecreate || cmp.Or(update.Surge, s.defaultSurge()).IsNone() {
		return parallel
	}

	return min(parallel, max(0, total-1))
}

// MaxReplicas is the maximum number of pods of one app.
const MaxReplicas = 10000

// Validate returns all violations.
func (s AppSpec) Validate() error {
	countField := "replicas"
	if s.Scale != nil {
		countField = "scale.max"
	}

	pods := min(s.MostReplicas(), MaxReplicas) // validateCount reports a higher number
	if err := checkCopies(s, countField, pods); err != nil {
		return err
	}

	var errs Errors
	errs.Add("", s.Container.validate())
	errs.Add("", s.validateCount())
	errs.Add("", s.validateParts())
	errs.Add("", s.validatePrimary(s.Stateful != nil))
	errs.Add("access", s.Access.validate(s.UsesHostNetwork()))

	if s.Driver.ServesNode() && !Deref(s.PerNode) {
		errs.Addf("driver.role", "mounts volumes on each node: set per_node = true, or role = \"controller\"")
	}

	if s.Stateful != nil {
		errs.Add("stateful", s.Stateful.validate())
		errs.Add(countField, s.checkOrdinalVolumes(pods))
	} else {
		errs.Add("", s.refuseVolumeSizes(
			"only stateful apps create volumes: remove size and name an existing volume, or set stateful = {}"))
	}

	if s.Update != nil {
		errs.Add("update", s.Update.validate(s))
	}

	return errs.Err()
}

const maxOrdinalVolumes = MaxReplicas

// checkOrdinalVolumes bounds the volumes that a stateful app creates, which are its mounts times its pods.
func (s AppSpec) checkOrdinalVolumes(pods int) error {
	// VolumeNames takes a number of pods. The difference is the number of volumes that each pod adds.
	if each := len(s.VolumeNames(1)) - len(s.VolumeNames(0)); each*pods > maxOrdinalVolumes {
		return fmt.Errorf("must be at most %d, got %d: each pod has %d volumes, and an app can create %d",
			maxOrdinalVolumes/each, pods, each, maxOrdinalVolumes)
	}

	return nil
}

// refuseVolumeSizes reports each mount with a size. Only stateful apps create volumes from it.
func (t PodTemplate) refuseVolumeSizes(message string) error {
	var errs Errors

	t.EachMount(func(field, _ string, m Mount) {
		if m.Size != "" {
			errs.Addf(field+".size", "%s", message)
		}
	})

	return errs.Err()
}

// validateCount checks the fields that set the number of pods.
func (s AppSpec) validateCount() error {
	var errs Errors
	errs.Add("replicas", checkRange(s.Replicas, 0, MaxReplicas))

	if s.Scale != nil {
		errs.Add("scale", s.Scale.validate())

		if s.Replicas != nil {
			errs.Addf("replicas", "cannot be combined with scale, which sets the number of pods: remove one of them")
		}
	}

	if Deref(s.PerNode) {
		if s.Replicas != nil || s.Scale != nil {
			errs.Addf("per_node", "cannot be combined with replicas or scale: remove one of them")
		}

		if s.Stateful != nil {
			errs.Addf("per_node", "cannot be combined with stateful: remove one of them")
		}
	}

	return errs.Err()
}

// WithDefaults returns the spec with its defaults.
func (s AppSpec) WithDefaults() AppSpec {
	s.PodTemplate = s.PodTemplate.withDefaults()
	update := Deref(s.Update).withDefaults(s.defaultSurge())

	if s.Stateful != nil {
		s.Stateful = new(s.Stateful.withDefaults())

		// The default is not a rollback: the previous version may be unable to use data that the new one has written
		// (decision 103).
		update.OnFailure = cmp.Or(Deref(s.Update).OnFailure, OnFailurePause)
	}

	if s.Stateful != nil && s.WritesHost() != "" {
		s.Placement.OnePer = cmp.Or(s.Placement.OnePer, DomainNode) // two members would share the directory
	}

	// With scale or per_node the number of pods varies, so the function MinAvailable computes the default each time.
	switch {
	case s.Scale != nil:
		s.Scale = new(s.Scale.withDefaults())
	case !Deref(s.PerNode):
		s.Replicas = or(s.Replicas, 1)
		update.MinAvailable = or(update.MinAvailable, max(0, *s.Replicas-s.CountUnavailable(*s.Replicas)))
	}

	s.Update = &update // last, because CountUnavailable needs the update as it was declared

	return s
}

// hasFixedPods reports whether each pod belongs to an ordinal or a node, so that no second one can run beside it.
func (s AppSpec) hasFixedPods() bool { return s.Stateful != nil || Deref(s.PerNode) }

// defaultSurge returns 0 where a second pod cannot run beside the first: pods of the same
// ordinal or node. It is also 0 for pods that write to a host directory or a volume, even a shared one: two versions
// of a program must not meet there by default. For all other apps it is 100%: then all old pods can be stopping at
// once, so a program that is slow to stop does not delay the next pods of a rollout.
func (s AppSpec) defaultSurge() Count {
	if s.hasFixedPods() || s.WritesData() {
		return "0"
	}

	return "100%"
}

// Revision returns a short hash of everything that requires new pods when it changes: the
// template, the versions of the keys that it uses, and the time of the last requested restart.
// The size of volumes of ordinals is left out, because these grow without a restart. Call it
// on an effective spec.
func (s AppSpec) Revision(contents map[string]string, restarted time.Time) string {
	t := s.PodTemplate
	if s.Stateful != nil {
		t = t.WithoutVolumeSizes()
	}

	return shortHash(struct {
		PodTemplate
		Contents  map[string]string `json:"contents,omitempty"`
		Restarted time.Time         `json:"restarted,omitzero"`
	}{t, contents, restarted})
}

// WithoutVolumeSizes returns the template with the same size for all volumes of ordinals.
func (t PodTemplate) WithoutVolumeSizes() PodTemplate {
	t = Clone(t)
	for _, mounts := range t.AllMounts() {
		for at, m := range mounts {
			if m.Size != "" {
				// Not empty, because a size is what marks the volume of an ordinal.
				m.Size = "1"
				mounts[at] = m
			}
		}
	}

	return t
}

// shortHash returns 6 characters of the SHA-256 of the value's JSON.
func shortHash(v any) string {
	b, err := json.Marshal(v)
	if err != nil {
		panic(err) // all types of this package can be marshaled
	}

	sum := sha256.Sum256(b)

	return strings.ToLower(base32.StdEncoding.EncodeToString(sum[:]))[:6]
}
