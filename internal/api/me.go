package api

import "time"

// Me is the response to GET /v1/me: who the caller is, and what it may do.
type Me struct {
	Name         string    `json:"name" doc:"Name of the caller: that of its token, node or server, or of a user who has logged in, such as okta:alice@acme.com."`
	Identity     string    `json:"identity" doc:"Role and name of the caller, as in meta.written_by, such as user:alice."`
	ExpiresAt    time.Time `json:"expires_at,omitzero" doc:"When the token or the client certificate expires."`
	Admin        bool      `json:"admin" doc:"The caller may do everything."`
	Rules        Rights    `json:"rules" doc:"Everything that the caller may do, as in a role. Empty for nodes and servers, which have fixed permissions."`
	Namespaces   []string  `json:"namespaces" doc:"Namespaces in which the caller may read objects of at least one kind. It has the existing namespaces that a pattern matches, and not the pattern."`
	ClusterScope bool      `json:"cluster_scope" doc:"The caller may read cluster-scoped objects such as nodes."`
	Cluster      MyCluster `json:"cluster" doc:"The cluster that responds."`
}

// MyCluster describes a cluster to its users.
type MyCluster struct {
	ID      string `json:"id" doc:"ID of the cluster. A restore keeps it, and a new cluster has another one."`
	Name    string `json:"name,omitempty" doc:"Name of the cluster, as its servers configure it."`
	Version string `json:"version" doc:"Version of the server that responds."`
	Passive bool   `json:"passive,omitempty" doc:"The cluster was restored from a snapshot, and has not been activated."`
}

// ClusterID returns the ID of a cluster: the beginning of the UID of its default namespace, which is never deleted.
func ClusterID(defaultNamespace *Meta) string {
	const length = 8

	return defaultNamespace.UID[:min(length, len(defaultNamespace.UID))]
}
