package apiserver

import (
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// serveMe serves GET /v1/me. Every authenticated caller may use it.
func (a *authenticator) serveMe(w http.ResponseWriter, r *request) error {
	snap, err := r.Latest(a.cache)
	if err != nil {
		return err
	}

	me := api.Me{
		Name:         r.By.Name,
		Identity:     r.By.String(),
		Rules:        append(api.Rights{}, r.By.Rights...),
		Admin:        r.By.Role == state.RoleSystem || r.By.Rights.Allows(adminRight),
		Namespaces:   auth.ReadableNamespaces(r.By, snap),
		ClusterScope: auth.IsAllowed(r.By, auth.Action{Verb: api.VerbRead, Kind: state.Nodes}),
		Cluster:      a.describeCluster(snap),
	}
	me.Cluster.Passive = snap.IsPassive()

	switch certificate := clientCertificate(r.TLS); {
	case r.By.Token != "": // users of the local socket have no token
		me.ExpiresAt = a.findToken(snap, r.By.Token).Spec.ExpiresAt
	case r.By.Role != state.RoleUser && certificate != nil:
		me.ExpiresAt = certificate.NotAfter
	}

	w.Header().Set("Cache-Control", "no-store")
	httpapi.Respond(w, http.StatusOK, snap.Revision, state.Marshal(me))

	return nil
}

// describeCluster returns the ID, name and version of the cluster.
func (a *authenticator) describeCluster(snap *state.Snapshot) api.MyCluster {
	cluster := a.cluster
	if ns := snap.Get(state.Namespaces.Key("", api.DefaultNamespace)); ns != nil {
		cluster.ID = api.ClusterID(ns.Meta)
	}

	return cluster
}
