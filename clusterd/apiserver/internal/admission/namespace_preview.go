package admission

import (
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/hosts"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A preview is a namespace whose quota, defaults, allow and access are those of another namespace, its template. These
// settings are copied into the preview's effective spec when either namespace is written.
//
// A write of a preview reads its template, and writes the template's guard key: a key that only exists to make
// concurrent transactions conflict. So it neither misses a change of the template nor exceeds previews.max.

// admitPreview gives a preview the settings of its template. previous is nil for a new one.
func admitPreview(t *Txn, previous, ns *api.Namespace) error {
	name := ns.Spec.PreviewOf
	if pattern := api.PreviewPattern(name); !api.MatchesNamespace(pattern, ns.Meta.Name) {
		return state.InvalidField(ns.Ref(), "meta.name", "must match %s in a preview of %s, got %s",
			pattern, name, ns.Meta.Name)
	}

	template := state.View[*api.Namespace](t.Read(state.Namespaces.Key("", name)))
	if template == nil || template.Meta.IsDeleting() || template.Effective.Previews == nil {
		return newPreviewConflict(ns,
			"there is no namespace %s that has previews: an administrator must set previews = {} in it", name)
	}

	if limits := template.Effective.Previews; !allowsExpiry(limits, ns.Spec.ExpiresAfter) {
		return state.InvalidField(ns.Ref(), "spec.expires_after",
			"must be at most %s, which is previews.expires_after of namespace %s, got %s",
			limits.ExpiresAfter, name, ns.Spec.ExpiresAfter,
		).BlockedBy(api.BlockedTemplate, template.Ref())
	}

	ns.Effective = inheritSpec(ns.Spec, template, ns.Meta.Name, previous)
	t.WriteGuard(QuotaGuard(name))

	// An existing preview must stay writable, even if the template has reached or lowered previews.max.
	if previous != nil {
		return nil
	}

	return checkNewPreview(t, template, ns)
}

// checkNewPreview refuses a preview beyond previews.max, and one whose name gives it hosts of another namespace.
func checkNewPreview(t *Txn, template, ns *api.Namespace) error {
	name := template.Meta.Name

	previews := listPreviews(t, name)
	if limit := *template.Effective.Previews.Max; len(previews) >= limit {
		return newPreviewConflict(ns, "namespace %s has %d of %d previews: destroy one, or raise its previews.max",
			name, len(previews), limit)
	}

	// Grants are the allow.hosts of each namespace, and the most specific one wins. The preview's hosts are checked in
	// the name of its template, so that it gets none that the template could not use.
	grants := hosts.ReadGrants(t.Snapshot(), name, ns.Effective.Allow.Hosts...)

	grants[name] = template.Effective.Allow.Hosts // it may be staged

	for _, host := range ns.Effective.Allow.Hosts {
		if grants.Check(name, host) != nil {
			return newPreviewConflict(ns, "its host %s is in allow.hosts of another namespace: choose another name",
				host)
		}
	}

	return nil
}

// newPreviewConflict returns the error for a preview that a change of another namespace can resolve.
func newPreviewConflict(ns *api.Namespace, format string, args ...any) error {
	e := state.Conflict(api.Conflict, ns.Ref(), "cannot be a preview of %s", ns.Spec.PreviewOf).
		BlockedBy(api.BlockedTemplate, api.Namespaces.Ref("", ns.Spec.PreviewOf))
	e.Fields = api.Errors{{Path: "spec.preview_of", Message: fmt.Sprintf(format, args...)}}

	return e
}

// admitTemplate passes the settings of a template on to its previews.
func admitTemplate(t *Txn, template *api.Namespace) error {
	if template.Spec.Quota == nil {
		return state.InvalidField(template.Ref(), "spec.quota",
			"is required with previews, because it limits each of them: set it, such as { cpu = 2, memory = \"4Gi\" }")
	}

	// A longer list could not be published to the nodes, which would keep enforcing the previous one.
	inherited := inheritSpec(api.NamespaceSpec{}, template, template.Meta.Name, nil)
	if n := len(inherited.Allow.Access.To); n > api.MaxPeers {
		return state.InvalidField(template.Ref(), "spec.access.to",
			"must have at most %d entries including %s/* and @internet, got %d: remove some, or set allow.access.to",
			api.MaxPeers, template.Meta.Name, n)
	}

	// A preview that is created meanwhile is not in the list below. The guard key makes this write run again.
	t.Read(QuotaGuard(template.Meta.Name))

	for _, preview := range listPreviews(t, template.Meta.Name) {
		current := t.Read(state.Namespaces.Key("", preview.Meta.Name))

		effective := state.Marshal(inheritSpec(preview.Spec, template, preview.Meta.Name, preview))
		if state.SameJSON(current.Effective, effective) {
			continue
		}

		o := current.Copy()
		o.Effective = effective
		o.Meta.Generation++ // controllers detect changes of the settings by it

		if err := t.Put(o); err != nil {
			return err
		}
	}

	return nil
}

// listPreviews returns the previews of a template, including those that are being deleted.
func listPreviews(t *Txn, template string) []*api.Namespace {
	// SearchStaged also returns every namespace that this transaction writes, so the result needs filtering.
	all := state.SearchStaged(t.Txn, api.Namespaces, state.PreviewsOf(template))
	return slices.DeleteFunc(all, func(ns *api.Namespace) bool { return ns.Spec.PreviewOf != template })
}

// describeSettingsOwner returns where allow and quota of a namespace are set, for the advice in an error. template is
// its preview_of.
func describeSettingsOwner(template string) string {
	if template == "" {
		return "the namespace"
	}

	return "its template " + template
}

// unprotectCopies lifts the protection of what listCopies returns, for the deletion of an expired preview. Modules
// protect their data by default, but the owner of the original has shared it only for the life of the preview.
func unprotectCopies(t *Txn, namespace string) error {
	// The deletion checks the protection again for each object, and may have to wait for a node.
	const maxDeletionTime = 30 * 24 * time.Hour

	for _, key := range listCopies(t, namespace) {
		if old := t.Read(key); old != nil && IsProtected(old, t.Now) {
			o := old.Copy()
			o.Meta.UnprotectedUntil = t.Now.Add(maxDeletionTime)

			if err := t.Put(o); err != nil {
				return err
			}
		}
	}

	return nil
}

// listCopies returns the keys of the volumes that have data of another namespace, and of the apps that mount them. In
// an app with a primary, the other members replicate such a volume, so their volumes count, too.
func listCopies(t *Txn, namespace string) (keys []string) {
	apps := state.ViewStaged(t.Txn, api.Apps, namespace)

	for _, v := range state.ViewStaged(t.Txn, api.Volumes, namespace) {
		if api.FindCopyOrigin(v).Volume == "" {
			continue
		}

		keys = append(keys, state.Volumes.Key(namespace, v.Meta.Name))

		for _, app := range apps {
			replicas := max(app.Effective.MostReplicas(), 1)
			if slices.Contains(app.Effective.VolumeNames(replicas), v.Meta.Name) {
				keys = append(keys, state.Apps.Key(namespace, app.Meta.Name))
			}

			if app.Effective.ChecksPrimary() {
				for _, name := range app.Effective.ListMemberVolumes(v.Meta.Name, replicas) {
					keys = append(keys, state.Volumes.Key(namespace, name))
				}
			}
		}
	}

	return keys
}
