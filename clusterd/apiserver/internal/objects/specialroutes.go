package objects

import (
	"reflect"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// specialRoutes returns the routes that only one or two kinds have, or that belong to none.
func (h *Handler) specialRoutes() []httpapi.Route {
	all := []httpapi.Route{
		{
			Pattern:    "DELETE /v1/namespaces/{name}/deletion",
			Operation:  "undelete",
			Kind:       state.Namespaces,
			Permission: api.VerbDelete,
			Serve:      h.ServeCancelDeletion,
			Summary:    "Cancel the deletion of a namespace. Objects that still exist are kept",
			Out:        reflect.TypeFor[api.Namespace](),
			Header:     writeHeaders,
		},
		{
			Pattern:    "POST /v1/rebalance",
			Permission: api.VerbMove,
			Serve:      h.ServeRebalance,
			Summary:    "Move pods so that apps are spread over the nodes and the fullest nodes get less load",
			Out:        reflect.TypeFor[api.Rebalance](),
			Query:      []httpapi.Param{{Name: "namespace", Doc: "Only pods of this namespace."}, httpapi.DryRunParam},
		},
		{
			Pattern:    "POST /v1/batch",
			Operation:  "batch",
			Permission: api.VerbWrite,
			Routine:    true,
			Serve:      h.ServeBatch,
			Summary:    "Make several writes in one transaction",
			In:         reflect.TypeFor[api.Batch](),
			Out:        reflect.TypeFor[api.BatchAnswer](),
			Header:     writeHeaders,
		},
		{
			Pattern:    "POST /v1/namespaces/{namespace}/volumes/{name}/accept-empty",
			Operation:  "accept-empty",
			Kind:       state.Volumes,
			Permission: api.VerbDelete,
			Serve:      h.ServeAcceptEmpty,
			Summary:    "Let a lost volume start empty, once. Its pods are replaced",
			Out:        reflect.TypeFor[api.Volume](),
			Header:     writeHeaders,
		},
		{
			Pattern:    "POST /v1/namespaces/{namespace}/volumes/{name}/keep",
			Operation:  "keep",
			Kind:       state.Volumes,
			Permission: api.VerbWrite,
			Serve:      h.ServeKeep,
			Summary:    "Confirm the data that a volume has after a restore, so that its pods start",
			Out:        reflect.TypeFor[api.Volume](),
			Header:     writeHeaders,
		},
		{
			Pattern:    "POST /v1/namespaces/{namespace}/volumes/{name}/restore",
			Operation:  "restore",
			Kind:       state.Volumes,
			Permission: api.VerbDelete,
			Serve:      h.ServeRestore,
			Summary:    "Replace the data of a volume by one of its backups. Its pods are replaced",
			Out:        reflect.TypeFor[api.Volume](),
			Query: []httpapi.Param{
				{Name: "at", Doc: "Which backup, as in from.at."},
				{Name: "node", Doc: "Node that gets the data."},
			},
			Header: writeHeaders,
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/volumes/{name}/repository",
			Kind:       state.Volumes,
			Permission: api.VerbRead,
			Sensitive:  true,
			Serve:      h.ServeRepository,
			Summary:    "Read the location and the credentials of a volume's backups. Only its node may read them",
			Out:        reflect.TypeFor[api.BackupAccess](),
			Query:      []httpapi.Param{{Name: "for", Doc: "restore: those of the backup that the volume waits for."}},
		},
		{
			Pattern:    "POST /v1/namespaces/{namespace}/volumes/{name}/adopt",
			Operation:  "adopt",
			Kind:       state.Volumes,
			Permission: api.VerbWrite,
			Serve:      h.ServeAdopt,
			Summary:    "Give a volume the unknown data that has its name. Its pods are replaced",
			Out:        reflect.TypeFor[api.Volume](),
			Query: []httpapi.Param{
				{Name: "node", Doc: "Only data on this node."},
				{Name: "id", Doc: "Only the data with this ID."},
			},
			Header: writeHeaders,
		},
		{
			Pattern:    "DELETE /v1/nodes/{name}/volumes",
			Operation:  "free",
			Kind:       state.Nodes,
			Permission: api.VerbDelete,
			Serve:      h.ServeFree,
			Summary:    "Ask a node to delete the data of an unknown volume",
			Out:        reflect.TypeFor[api.Node](),
			Query:      []httpapi.Param{{Name: "id", Doc: "ID of the data."}},
			Header:     writeHeaders,
		},
	}

	for _, k := range []*state.Kind{state.Configs, state.Secrets} {
		all = append(all, httpapi.Route{
			Pattern:    "GET /v1/namespaces/{namespace}/" + k.Info.Plural + "/{name}/versions/{hash}",
			Kind:       k,
			Permission: api.VerbRead,
			Sensitive:  k == state.Secrets,
			Serve:      h.ServeVersion,
			Summary:    "Read the values of one version. Only nodes with a pod that uses the version may read it",
			Out:        reflect.TypeFor[api.ContentVersion](),
		})
	}

	return all
}
