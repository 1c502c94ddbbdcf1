package admission

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A preview is a short-lived namespace that inherits its settings from another one, its template. See
// namespace_preview.go.

// NewNamespaceRules returns the rules of namespaces. admitBackup checks spec.backup and gives it to the volumes of the
// namespace, and planBackup warns about it.
func NewNamespaceRules(admitBackup func(*Txn, *state.Object, *api.Namespace) error, planBackup PlanFunc) Rules {
	return Rules{
		Authorize: authorizeNamespaceWrite,
		Admit: admitTyped(func(t *Txn, old *state.Object, ns *api.Namespace) error {
			if err := admitNamespace(t, old, ns); err != nil {
				return err
			}

			return admitBackup(t, old, ns)
		}),
		Keep:        keepDefaultNamespace,
		PartVerbs:   map[string]api.Verb{intentPart: api.VerbPause},
		CheckStatus: checkNamespaceStatus,
		CheckDeletion: func(t *Txn, old *state.Object, d Deletion) (bool, error) {
			// false: the namespace is not removed at once, because a controller first cleans up its objects.
			return false, checkNamespaceDeletion(t, old, d.Force)
		},
		Release:         finalizeNamespace,
		ContainsObjects: true,
		Plan:            planAll(planBackup, warnMemoryLimits, planDomainsOfNamespace),
	}
}

func namespaceRef(name string) api.Ref { return api.Namespaces.Ref("", name) }

// ReadNamespace returns the effective spec of a namespace. It is empty if the namespace does
// not exist: checkNamespaceAccepts reports that. The caller must not change it.
func ReadNamespace(t *Txn, name string) (spec api.NamespaceSpec) {
	if ns := state.View[*api.Namespace](t.Read(state.Namespaces.Key("", name))); ns != nil {
		return ns.Effective
	}

	return spec
}

// checkNamespaceAccepts checks that the namespace of a new object exists and is not being
// deleted. Until the apps of a namespace have stopped, controllers may still replace their
// pods and the volumes of their ordinals.
func checkNamespaceAccepts(t *Txn, in *Write) error {
	if !in.Kind.Namespaced() {
		return nil
	}

	ref := in.Ref()
	ns := t.Read(state.Namespaces.Key("", ref.Namespace))
	if ns == nil {
		return state.MissingNamespace(ref)
	}

	// Derived kinds, such as pods, are written only by the system. IsRecreated gives other kinds the same exception.
	canBeReplaced := in.Kind.Info.Derived || t.RulesOf(in.Kind).IsRecreated

	isReplacement := t.By.Role == state.RoleSystem && canBeReplaced
	if ns.Meta.IsDeleting() && !isReplacement {
		return state.Conflict(api.Conflict, ref,
			"namespace %s is being deleted (requested at %s): wait until it no longer exists and create it again, "+
				"or cancel the deletion with clusterd undelete namespace %[1]s",
			ref.Namespace, FormatTime(*ns.Meta.DeletedAt),
		).BlockedBy(api.BlockedDeleting, ns.Ref())
	}

	return nil
}

// checkNamespaceDeletion refuses to delete a namespace with objects that cannot be deleted,
// because the deletion would never end. Without force or force_destroy, it also refuses to delete
// one with objects that users have declared.
func checkNamespaceDeletion(t *Txn, ns *state.Object, force bool) error {
	// The deletion was already accepted, so a repeated request must not fail.
	if ns.Meta.IsDeleting() {
		return nil
	}

	if err := CheckObstacles(t, ns); err != nil {
		return err
	}

	spec := ReadNamespace(t, ns.Meta.Name)

	// The cluster itself deletes a namespace only when that has expired.
	if t.By.Role == state.RoleSystem && spec.PreviewOf != "" {
		if err := unprotectCopies(t, ns.Meta.Name); err != nil {
			return err
		}
	}

	var obstacles, declared []string

	for _, k := range state.Kinds {
		// Objects of derived kinds, such as pods, are written by the system and not declared by users.
		if !k.Namespaced() || k.Info.Derived {
			continue
		}

		// An unreadable object may be protected, so force does not skip this check.
		if err := t.CheckReadableIn(k.Prefix(ns.Meta.Name)); err != nil {
			return err
		}

		t.Snapshot().Each(k.Prefix(ns.Meta.Name), "", func(o *state.Object) bool {
			// An earlier write of the same batch may have deleted or unprotected the object.
			if staged, ok := t.Staged[o.Key]; ok {
				o = staged
			}

			if o == nil || o.Meta.IsDeleting() {
				return true
			}

			name := strings.ToLower(k.Info.Name) + " " + o.Meta.Name
			if obstacle := findDeletionObstacle(t, o); obstacle != "" {
				obstacles = append(obstacles, name+" "+obstacle)
			}

			// The volumes of a stateful app's ordinals come from its controller, so no user has declared them.
			isOfOrdinal := k == state.Volumes && api.AppOfVolume(o.Meta) != ""
			if !isOfOrdinal {
				declared = append(declared, name)
			}

			return true
		})
	}

	if len(obstacles) > 0 {
		return state.Conflict(api.Conflict, ns.Ref(), "cannot be deleted: %s", joinFirstObjects(obstacles, "; "))
	}

	if len(declared) == 0 || force || api.Deref(spec.ForceDestroy) {
		return nil
	}

	return state.Conflict(api.Conflict, ns.Ref(),
		"still contains %s: to delete all objects with it, first apply force_destroy = true, "+
			"or run clusterd delete namespace %s --force", joinFirstObjects(declared, ", "), ns.Meta.Name,
	).BlockedBy(api.BlockedNotEmpty, ns.Ref())
}

// joinFirstObjects sorts texts about objects, and joins the first of them.
func joinFirstObjects(texts []string, separator string) string {
	const maxListed = 5

	slices.Sort(texts)

	if more := len(texts) - maxListed; more > 0 {
		texts = append(texts[:maxListed], fmt.Sprintf("and %d more objects", more))
	}

	return strings.Join(texts, separator)
}

// maxEventRingsPerWrite limits the transaction that removes a namespace. If the namespace has
// more event rings, the controller deletes them first.
const maxEventRingsPerWrite = 800

// finalizeNamespace removes the events of a namespace, and fails if it has other objects. A concurrent creation of an
// object has read the namespace, so it cannot commit after the removal.
func finalizeNamespace(t *Txn, ns *state.Object, _ api.Any) error {
	// The guard is a key that transactions write to serialize their quota checks. It is no object, so the loop below
	// would leave it behind.
	t.RemoveIfExists(QuotaGuard(ns.Meta.Name))

	for _, k := range state.Kinds {
		if !k.Namespaced() {
			continue
		}

		if err := t.CheckReadableIn(k.Prefix(ns.Meta.Name)); err != nil {
			return err
		}

		var left *state.Object
		t.Snapshot().Each(k.Prefix(ns.Meta.Name), "", func(o *state.Object) bool {
			if t.IsRemoved(o.Key) {
				return true
			}

			if k == state.EventRings && len(t.Staged) < maxEventRingsPerWrite {
				t.RemoveIfExists(o.Key)
				return true
			}

			left = o

			return false
		})

		if left != nil {
			return state.Conflict(api.Conflict, ns.Ref(), "is not empty: %s still exists", left.Ref())
		}
	}

	return nil
}

// WriteDefaultNamespace creates the namespace default of a new cluster.
func WriteDefaultNamespace(t *Txn) error {
	in, err := parseDefaultNamespace()
	if err != nil {
		return err
	}

	_, _, err = PutSpec(t, in, Precondition{})

	return err
}

func parseDefaultNamespace() (*Write, error) {
	return ParseSpec(state.Namespaces, "", api.DefaultNamespace,
		[]byte(`{"spec":{"description":"Default namespace"}}`))
}

// keepDefaultNamespace refuses to delete the namespace default. When the Terraform resource that manages it is
// destroyed, it gets the settings of a new cluster instead. The objects in it stay.
func keepDefaultNamespace(t *Txn, old *state.Object, d Deletion) (isKept bool, err error) {
	if old.Meta.Name != api.DefaultNamespace {
		return false, nil
	}

	// A deletion by Terraform has a claim, which identifies the resource that manages the object.
	if d.Claim == nil {
		return true, state.Conflict(api.Conflict, old.Ref(),
			"the default namespace cannot be deleted: delete the objects in it instead")
	}

	in, err := parseDefaultNamespace()
	if err != nil {
		return true, err
	}

	// The Terraform resource is going away, so it must no longer be recorded as the manager of the namespace.
	in.Takeover.Release = true
	_, err = ReplaceObject(t, old, in)

	return true, err
}

// authorizeNamespaceWrite refuses a write of a namespace that the right to manage previews does not cover,
// unless the caller has the right for all namespaces. old is the current version, or nil.
func authorizeNamespaceWrite(t *Txn, old *state.Object, in *Write) error {
	next := in.Typed.(*api.Namespace)
	if !auth.IsLimitedToPreviews(t.By, next.Meta.Name) {
		return nil
	}

	if err := auth.AuthorizePreview(t.By, next); err != nil {
		return err
	}

	var labels map[string]string
	if old != nil {
		current := state.View[*api.Namespace](old)

		// The stored namespace must be the caller's preview too: a matching name does not show that.
		if err := auth.AuthorizePreview(t.By, current); err != nil {
			return err
		}

		labels = current.Meta.Labels
	}

	if !maps.Equal(labels, in.Meta.Labels) {
		return state.Conflict(api.Denied, in.Ref(),
			"token %s may not change the labels of a namespace, because others may select by them: use description",
			t.By.Name)
	}

	return nil
}

// admitNamespace checks a namespace. A preview gets the settings of its template, and a template passes its settings on
// to its previews.
func admitNamespace(t *Txn, old *state.Object, ns *api.Namespace) error {
	previous := state.View[*api.Namespace](old)

	if err := checkNamespaceUpdate(previous, ns); err != nil {
		return err
	}

	if ns.Spec.PreviewOf != "" {
		// A preview inherits its access rules from the template, which has passed checkDefaultAccess.
		return admitPreview(t, previous, ns)
	}

	ns.Effective = withDefaultAccess(ns.Effective, ns.Meta.Name, previous)

	if ns.Spec.Previews != nil {
		if err := admitTemplate(t, ns); err != nil {
			return err
		}
	}

	return checkDefaultAccess(ns)
}

// checkNamespaceUpdate refuses to turn a namespace that was meant to stay into one that is not.
func checkNamespaceUpdate(previous, ns *api.Namespace) error {
	if previous == nil {
		return nil
	}

	if ns.Spec.PreviewOf != previous.Spec.PreviewOf {
		return state.InvalidField(ns.Ref(), "spec.preview_of",
			"cannot change from %q to %q: create a namespace with another name",
			previous.Spec.PreviewOf, ns.Spec.PreviewOf)
	}

	isPermanent := previous.Spec.ExpiresAfter == "" && previous.Spec.PreviewOf == ""
	if isPermanent && ns.Spec.ExpiresAfter != "" {
		return state.InvalidField(ns.Ref(), "spec.expires_after",
			"cannot be added to an existing namespace, whose objects were meant to stay: "+
				"remove it, or create a namespace with another name")
	}

	return nil
}
