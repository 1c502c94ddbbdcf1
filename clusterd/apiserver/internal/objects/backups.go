package objects

import (
	"cmp"
	"fmt"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/internal/restic"
)

// ServeRestore handles POST …/volumes/{name}/restore.
func (h *Handler) ServeRestore(w http.ResponseWriter, r *httpapi.Request) error {
	query := r.URL.Query()
	request := api.RestoreRequest{At: query.Get("at"), Node: query.Get("node")}

	return h.changeExisting(w, r, api.VerbDelete, func(t *admission.Txn, old *state.Object) (*state.Object, error) {
		return admission.RestoreVolume(t, old, request)
	})
}

// ServeRepository handles GET …/volumes/{name}/repository. The node of the volume gets what opens the repository of
// its backups, or of the restore that it waits for.
func (h *Handler) ServeRepository(w http.ResponseWriter, r *httpapi.Request) error {
	key, err := r.Key()
	if err != nil {
		return err
	}

	snap, err := r.Latest(h.Cache)
	if err != nil {
		return err
	}

	if r.By.Role != state.RoleNode || state.DataNode(snap.Get(key)) != r.By.Name {
		return api.Errorf(api.Denied, "%s may not open the repository of %s: only its node may", r.By.Identity, r.Ref())
	}

	v, volumeErr := state.View[*api.Volume](snap.Get(key))
	ns, namespaceErr := state.View[*api.Namespace](snap.Get(state.Namespaces.Key("", r.Ref().Namespace)))

	if err := cmp.Or(volumeErr, namespaceErr); err != nil {
		return err
	}

	namespace := api.Deref(ns).Effective

	repository, secret, err := findRepository(snap, namespace, v, r.URL.Query().Get("for") == "restore")
	if err != nil {
		return err
	}

	values, err := h.readBackupSecret(snap, v, secret)
	if err != nil {
		return err
	}

	w.Header().Set("Cache-Control", "no-store")
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(api.BackupAccess{
		Repository: repository,
		Secret:     values,
		To:         netpolicy.To.Entries(netpolicy.DefaultsOf(namespace)),
		Bound:      netpolicy.To.Entries(netpolicy.BoundOf(namespace)),
	}))

	return nil
}

// findRepository returns the repository for the backups or the pending restore of a volume, and the name of its secret.
func findRepository(
	snap *state.Snapshot, namespace api.NamespaceSpec, v *api.Volume, isRestore bool,
) (repository, secret string, err error) {
	from := &api.VolumeFrom{BackupOf: v.Meta.Name}
	if isRestore {
		from = api.FindPendingRestore(v)
	}

	if from == nil {
		return "", "", state.Conflict(api.Conflict, v.Ref(), "waits for no restore")
	}

	repository = from.Repository
	secret = from.Secret

	if name := from.BackupOf; name != "" {
		source, err := state.View[*api.Volume](snap.Get(state.Volumes.Key(v.Meta.Namespace, name)))
		if err != nil {
			return "", "", err
		}

		backup := api.Deref(source).Spec.ChooseBackup(namespace)
		if backup == nil {
			return "", "", state.Conflict(api.Conflict, v.Ref(),
				"there is no volume %s with backups, and no backup of the namespace applies: "+
					"set from.repository and from.secret", name)
		}

		repository = backup.RepositoryOf(v.Meta.Namespace, name)
		secret = backup.Secret
	}

	if !admission.AllowsRepository(api.Deref(namespace.Powers), repository) {
		return "", "", state.Conflict(api.Conflict, v.Ref(),
			"namespace %s does not allow the directory %s: add it to powers.host_paths", v.Meta.Namespace, repository)
	}

	return repository, secret, nil
}

// readBackupSecret returns the current values of those keys of a secret that restic may get.
func (h *Handler) readBackupSecret(snap *state.Snapshot, v *api.Volume, name string) (map[string]string, error) {
	texts, exists, err := h.Keyring.ReadSecret(snap, v.Meta.Namespace, name)
	if err != nil {
		return nil, err
	}

	if !exists {
		return nil, state.Conflict(api.Conflict, v.Ref(), "secret %s does not exist: create it", name)
	}

	if texts[restic.PasswordKey] == "" {
		return nil, state.Conflict(api.Conflict, v.Ref(), "secret %s has no key %s: add it", name, restic.PasswordKey)
	}

	allowed := map[string]string{}
	for _, key := range restic.SecretKeys {
		if value := texts[key]; value != "" {
			allowed[key] = value
		}
	}

	return allowed, nil
}

// warnLongFreeze adds a warning if a backup is declared, and a node that has or may get a volume with it cannot track
// changes.
func (p *writePlan) warnLongFreeze(snap *state.Snapshot, next *state.Object) error {
	typed, err := next.View()
	if err != nil {
		return err
	}

	var backup *api.Backup

	only := ""

	switch o := typed.(type) {
	case *api.Namespace:
		backup = o.Spec.Backup
	case *api.Volume:
		backup = o.Effective.Backup
		only = cmp.Or(o.Effective.Node, o.Status.Node)
	}

	if !backup.IsEnabled() {
		return nil
	}

	nodes, err := state.ViewAll(snap, api.Nodes)

	for _, n := range nodes {
		cause, lacks := n.Status.Lacks[api.CapabilityChangeTracking]
		if !lacks || cmp.Or(only, n.Meta.Name) != n.Meta.Name {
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
