package objects

import (
	"fmt"
	"maps"
	"net/http"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ServeAcceptEmpty handles POST …/volumes/{name}/accept-empty.
func (h *Handler) ServeAcceptEmpty(w http.ResponseWriter, r *httpapi.Request) error {
	return h.changeExisting(w, r, api.VerbDelete, admission.AcceptEmptyVolume)
}

// ServeKeep handles POST …/volumes/{name}/keep.
func (h *Handler) ServeKeep(w http.ResponseWriter, r *httpapi.Request) error {
	return h.changeExisting(w, r, api.VerbWrite, admission.KeepVolumeData)
}

// ServeAdopt handles POST …/volumes/{name}/adopt.
func (h *Handler) ServeAdopt(w http.ResponseWriter, r *httpapi.Request) error {
	query := r.URL.Query()

	return h.changeExisting(w, r, api.VerbWrite, func(t *admission.Txn, old *state.Object) (*state.Object, error) {
		if err := auth.AuthorizeAdoption(t.By, r.Action(api.VerbWrite, old)); err != nil {
			return nil, err
		}

		return admission.AdoptVolumeData(t, old, query.Get("node"), query.Get("id"))
	})
}

// ServeFree handles DELETE /v1/nodes/{name}/volumes.
func (h *Handler) ServeFree(w http.ResponseWriter, r *httpapi.Request) error {
	return h.changeExisting(w, r, api.VerbDelete, func(t *admission.Txn, old *state.Object) (*state.Object, error) {
		return admission.FreeUnknownVolume(t, old.Meta.Name, r.URL.Query().Get("id"))
	})
}

// changeExisting commits a change of the request's object, if the caller has the permission.
func (h *Handler) changeExisting(
	w http.ResponseWriter, r *httpapi.Request, verb api.Verb,
	change func(*admission.Txn, *state.Object) (*state.Object, error),
) error {
	key, err := r.Key()
	if err != nil {
		return err
	}

	return h.commit(w, r, func(t *admission.Txn) (*state.Object, int, error) {
		old := t.Read(key)
		if err := auth.Authorize(t.By, r.Action(verb, old)); err != nil {
			return nil, 0, err
		}

		if old == nil {
			return nil, 0, t.Missing(r.Ref())
		}

		o, err := change(t, old)

		return o, http.StatusOK, err
	})
}

// findVolumeWarnings returns why the pods of an app or job would wait for their volumes.
func findVolumeWarnings(t *admission.Txn, o *state.Object) ([]api.PlanWarning, error) {
	_, template, err := admission.ReadPodTemplates(o)
	if err != nil || len(template.Uses()) == 0 {
		return nil, err
	}

	replicas := 1

	if o.Kind == state.Apps {
		app, err := state.View[*api.App](o)
		if err != nil {
			return nil, err
		}

		replicas = api.DesiredAwake(app)
	}

	if replicas == 0 {
		return nil, nil
	}

	lost, err := findLostVolumes(t, o.Meta.Namespace, template.VolumeNames(replicas))
	if err != nil {
		return nil, err
	}

	writers, err := findOtherWriters(t, o, template)

	return append(lost, writers...), err
}

// findLostVolumes returns a warning for each of the volumes that is lost, or would be once it is declared.
func findLostVolumes(t *admission.Txn, namespace string, names []string) (warnings []api.PlanWarning, err error) {
	const maxWarnings = 10

	nodes, err := state.ViewAll(t.Snapshot(), api.Nodes)
	if err != nil {
		return nil, err
	}

	for _, name := range names {
		v, err := state.View[*api.Volume](t.Peek(state.Volumes.Key(namespace, name)))
		if err != nil {
			return nil, err
		}

		if v == nil {
			v = &api.Volume{Meta: api.Meta{Namespace: namespace, Name: name}}
		}

		problem := api.FindVolumeHold(v, nodes)
		if v.Status.Phase == api.VolumeLost {
			problem = &api.Cause{Reason: v.Status.Reason, Message: v.Status.Message}
		}

		if problem != nil && len(warnings) < maxWarnings {
			warnings = append(warnings, api.PlanWarning{
				Reason:  api.WarnLostVolume,
				Summary: "Pods would wait for the data of volume " + name,
				Message: problem.Message,
			})
		}
	}

	return warnings, nil
}

// findOtherWriters returns a warning for each other app that writes to a volume to which the template writes. If the
// volume is shared, it only warns of apps that disagree about one of its directories.
func findOtherWriters(
	t *admission.Txn, o *state.Object, template api.PodTemplate,
) (warnings []api.PlanWarning, err error) {
	fields := map[string]string{} // by volume
	template.EachWrittenVolume(func(field, volume string) { fields[volume] = field })

	for _, name := range slices.Sorted(maps.Keys(fields)) {
		v, err := state.View[*api.Volume](t.Peek(state.Volumes.Key(o.Meta.Namespace, name)))
		if err != nil {
			return nil, err
		}

		apps, err := admission.ListWritingApps(t, o.Meta.Namespace, name)
		if err != nil {
			return nil, err
		}

		for _, app := range apps {
			isSame := o.Kind == state.Apps && app.Meta.Name == o.Meta.Name

			switch {
			case isSame || api.DesiredAwake(app) == 0:
			case v != nil && v.Effective.IsShared():
				warnings = append(warnings, findDisagreements(template, app, name)...)
			default:
				warnings = append(warnings, api.NewSecondWriterWarning(fields[name], name, app.Ref()))
			}
		}
	}

	return warnings, nil
}

// findDisagreements returns a warning for each setting of a directory in a shared volume whose effect depends on
// whether the pods of the template or those of another app start first.
func findDisagreements(template api.PodTemplate, other *api.App, volume string) (warnings []api.PlanWarning) {
	warn := func(field, setting, advice string) {
		warnings = append(warnings, api.PlanWarning{
			Reason:   api.WarnSecondWriter,
			Path:     "spec." + field + "." + setting,
			Summary:  fmt.Sprintf("App %s also sets %s for this path in volume %s", other.Meta.Name, setting, volume),
			Message:  "The result depends on which pod starts first. " + advice,
			Requires: other.Ref(),
		})
	}

	template.EachMount(func(field, _ string, m api.Mount) {
		other.Effective.EachMount(func(_, _ string, theirs api.Mount) {
			if m.Volume != volume || theirs.Volume != volume || m.Path != theirs.Path {
				return
			}

			if m.Owner != "" && theirs.Owner != "" && m.Owner != theirs.Owner {
				warn(field, "owner", "Set the same owner in both apps.")
			}

			if m.Mode != "" && theirs.Mode != "" && m.Permissions() != theirs.Permissions() {
				warn(field, "mode", "Set the same mode in both apps.")
			}
		})
	})

	return warnings
}

// listSharedVolumes returns the usable volumes that keep all pods of an app or job on one node.
func listSharedVolumes(t *admission.Txn, o *state.Object) (shared []*api.Volume, err error) {
	_, template, err := admission.ReadPodTemplates(o)
	if err != nil {
		return nil, err
	}

	for _, name := range template.VolumeNames(0) {
		v, err := state.View[*api.Volume](t.Peek(state.Volumes.Key(o.Meta.Namespace, name)))
		if err != nil {
			return nil, err
		}

		if v != nil && v.Effective.Writers == api.WritersNode && !v.Status.IsHeld() && !v.Status.Move.HoldsPods() {
			shared = append(shared, v)
		}
	}

	return shared, nil
}
