package apiserver

import (
	"net/http"
	"reflect"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/monitoring"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// doc describes a route for the OpenAPI document.
type doc struct {
	summary string
	query   []param
	header  []param
	in, out reflect.Type // types of JSON bodies; nil if there is none, or it is not JSON
	media   string       // media type of a response that is not JSON
	body    string       // media type of a request that is not JSON
	list    bool         // the response is a list of out
	status  int          // status code of success; 0 is 200
}

// param is one query parameter or header.
type param struct{ name, doc string }

var (
	staleParam  = param{"stale", "true: respond from the cache of this server, which may be older than the last write."}
	dryRunParam = param{"dry_run", "true: validate the request and return its result, but change nothing."}
	digestParam = param{
		"digest",
		"Image of an app or job with the digest to use for it, such as nginx:1.27@sha256:…. It may be repeated.",
	}
	// A client whose connection broke uses it to find out whether it can connect again.
	checkOnlyParam = param{
		"dry_run",
		"true: only check whether the request is allowed and possible, and respond with 204.",
	}
	ifMatch   = param{"If-Match", "Generation that the object must have, or the request fails with 412."}
	ifAbsent  = param{"If-None-Match", "*: only create the object. The request fails if it exists."}
	requestID = param{
		api.HeaderRequestID,
		"Idempotency key of the write. A repeated request with the same key returns the result of the first one.",
	}
	fence = param{
		api.HeaderFence,
		"Revision of the leader's fencing key. The write fails if another server has become the leader.",
	}
	originParam = param{
		api.HeaderOrigin,
		"Run that makes the write, stored as meta.origin: workspace, run, " +
			"commit and url in the form of a query string, such as run=42&commit=3f2c1d0.",
	}
	writeHeaders    = []param{requestID, fence}
	ownershipParams = []param{
		{
			"replaces",
			"Claim that the object must have. The writer replaces the resource with this claim: " +
				"the object gets the next claim, apps restart, jobs run again, and secrets are generated again.",
		},
		{"adopt", "true: take over an existing object from the resource that manages it. The object gets a new claim."},
	}
)

const podPath = "/v1/namespaces/{namespace}/pods/{name}"

// operationList is the operation of lists and watches.
const operationList = "list"

// routes returns all routes of the API: those that every kind has, and the special ones.
func (s *Server) routes() []route {
	var all []route
	for _, k := range api.Kinds {
		all = append(all, s.kindRoutes(state.KindOf(k))...)
	}

	return slices.Concat(all,
		s.versionRoutes(),
		s.podRoutes(),
		s.identityRoutes(),
		s.edgeRoutes(),
		s.servedRoutes(),
		s.seriesRoutes(),
		s.nodeRoutes(),
		s.demandRoutes(),
		s.objectRoutes(),
		s.volumeRoutes(),
		s.imageRoutes(),
		s.monitoringRoutes(),
		s.diagnosticRoutes(),
		s.maintenanceRoutes(),
		s.clusterRoutes(),
		s.loginRoutes(),
		s.serverRoutes(),
	)
}

// versionRoutes returns the routes for the values of configs and secrets.
func (s *Server) versionRoutes() (all []route) {
	for _, k := range []*state.Kind{state.Configs, state.Secrets} {
		all = append(all, route{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/" + k.Info.Plural + "/{name}/versions/{hash}",
			kind:       k,
			permission: api.VerbRead,
			sensitive:  k == state.Secrets,
			serve:      s.objects.ServeVersion,
			doc: doc{
				summary: "Read the values of one version. Only nodes with a pod that uses the version may read it",
				out:     reflect.TypeFor[api.ContentVersion](),
			},
		})
	}

	return all
}

// podRoutes returns the routes that reach pods through the agents of their nodes.
func (s *Server) podRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       podPath + "/logs",
			kind:       state.Pods,
			permission: api.VerbLogs,
			serve:      s.nodes.ServeLogs,
			doc: doc{
				summary: "Read the logs of a container. They remain for up to 24h after the pod was deleted",
				media:   "text/plain",
				query: []param{
					{"container", "Name of the container. Defaults to the main container."},
					{"follow", "true: continue with new lines."},
					{"tail", "Number of last lines to return. Defaults to all lines."},
					{"since", "Return only lines of this last duration, such as 10m."},
					{"previous", "true: return the logs of the run before the last restart."},
					{"timestamps", "true: start each line with its time."},
					{"uid", "UID of the pod, if another one has its name now."},
					{"node", "Node that has the logs of a deleted pod. By default, all nodes are asked."},
				},
			},
		},
		{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/logs",
			kind:       state.Pods,
			permission: api.VerbLogs,
			serve:      s.nodes.ServeLogList,
			doc: doc{
				summary: "List the pods whose logs can be read, including deleted pods",
				out:     reflect.TypeFor[api.PodLogs](),
				query: []param{
					{"app", "Only pods of this app."},
					{"job", "Only pods of this job."},
				},
			},
		},
		{
			method:     "GET",
			path:       podPath + "/usage",
			kind:       state.Pods,
			permission: api.VerbRead,
			serve:      s.nodes.ServePodUsage,
			doc: doc{
				summary: "Measure the resource usage of a pod",
				out:     reflect.TypeFor[api.UsageAnswer](),
			},
		},
		{
			method:     "GET",
			path:       "/v1/usage",
			permission: api.VerbRead,
			serve:      s.nodes.ServeUsage,
			doc: doc{
				summary: "Measure the resource usage of pods",
				out:     reflect.TypeFor[api.UsageAnswer](),
				query:   []param{{"namespace", "Only pods of this namespace."}, {"node", "Only pods on this node."}},
			},
		},
		{
			method:     "POST",
			path:       podPath + "/exec",
			kind:       state.Pods,
			permission: api.VerbExec,
			serve:      s.nodes.ServePodStream("exec"),
			doc: doc{
				summary: "Run a command in a container, over a connection that is upgraded to clusterd-exec",
				status:  http.StatusSwitchingProtocols,
				query: []param{
					{"container", "Name of the container. Defaults to the main container."},
					{"command", "Program and arguments, one parameter for each."},
					{"tty", "true: allocate a terminal."},
					{"stdin", "true: send input to the command."},
					checkOnlyParam,
				},
			},
		},
		{
			method:     "POST",
			path:       podPath + "/connect",
			kind:       state.Pods,
			permission: api.VerbConnect,
			serve:      s.nodes.ServePodStream("connect"),
			doc: doc{
				summary: "Connect to a port of a pod, over a connection that is upgraded to clusterd-exec",
				status:  http.StatusSwitchingProtocols,
				query:   []param{{"port", "Port number."}, checkOnlyParam},
			},
		},
		{
			method:     "GET",
			path:       podPath + "/proxy/{port}/{path...}",
			kind:       state.Pods,
			permission: api.VerbConnect,
			serve:      s.nodes.ServePodProxy,
			doc: doc{
				summary: "Send a GET request to a port of a pod. Credentials, cookies and redirects do not pass",
				media:   "*/*",
			},
		},
		{
			method:     "GET",
			path:       podPath + "/drained",
			kind:       state.Pods,
			permission: api.VerbRead,
			serve:      s.nodes.ServeDrained,
			doc: doc{
				summary: "Wait until no node sends new connections to the pod",
				out:     reflect.TypeFor[api.DrainedAnswer](),
				query: []param{
					{"timeout", "Maximum time to wait. Defaults to 2s."},
					{"answered", "true: also wait until the pod has begun to answer all requests of edges."},
					{
						"pending",
						"A node of the previous answer. It stays pending until it reports or dies. Repeatable.",
					},
				},
			},
		},
	}
}

// identityRoutes returns the routes that sign the identity tokens of pods, and let others verify them.
func (s *Server) identityRoutes() []route {
	return []route{
		{
			method:     "POST",
			path:       podPath + "/identity",
			kind:       state.Pods,
			permission: api.VerbRead,
			serve:      s.podIdentity.ServeTokens,
			doc: doc{
				summary: "Sign a token for each identity of a pod. Only the node that runs the pod may ask for them",
				out:     reflect.TypeFor[api.PodIdentity](),
				query:   []param{{"uid", "UID that the pod must have."}},
			},
		},
		{
			method:     "GET",
			path:       api.DiscoveryPath,
			public:     true,
			permission: api.VerbRead,
			serve:      s.podIdentity.ServeDiscovery,
			doc: doc{
				summary: "Read the OpenID Connect configuration of the issuer of identity tokens",
				out:     reflect.TypeFor[api.Discovery](),
			},
		},
		{
			method:     "GET",
			path:       api.JWKSPath,
			public:     true,
			permission: api.VerbRead,
			serve:      s.podIdentity.ServeKeys,
			doc:        doc{summary: "Read the public keys that verify identity tokens", media: "application/json"},
		},
	}
}

// servedRoutes returns the routes that wait until the nodes serve a service or an app.
func (s *Server) servedRoutes() (all []route) {
	for _, k := range []*state.Kind{state.Apps, state.Services} {
		all = append(all, route{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/" + k.Info.Plural + "/{name}/served",
			kind:       k,
			permission: api.VerbRead,
			serve:      s.nodes.ServeServed,
			doc: doc{
				summary: "Wait up to 20 seconds until the nodes route to the ready pods, and resolve their names",
				out:     reflect.TypeFor[api.ServedAnswer](),
			},
		})
	}

	return all
}

// seriesRoutes returns the routes for the last hour of apps and routes.
func (s *Server) seriesRoutes() (all []route) {
	for _, k := range []*state.Kind{state.Apps, state.Routes} {
		all = append(all, route{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/" + k.Info.Plural + "/{name}/series",
			kind:       k,
			permission: api.VerbRead,
			serve:      s.nodes.ServeSeries,
			doc: doc{
				summary: "Read the requests, errors, latency and resource usage of the last hour",
				out:     reflect.TypeFor[api.Series](),
				header:  []param{allowStale},
			},
		})
	}

	return all
}

// edgeRoutes returns the routes about the edges and certificates of the kind Route.
func (s *Server) edgeRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/routes/{name}/edges",
			kind:       state.Routes,
			permission: api.VerbRead,
			serve:      s.nodes.ServeEdges,
			doc: doc{
				summary: "Wait until all edges serve the route, and list those that do not",
				out:     reflect.TypeFor[api.RouteEdges](),
				header:  []param{allowStale},
				query:   []param{{"timeout", "Maximum time to wait. Defaults to 2s."}},
			},
		},
		{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/routes/{name}/logs",
			kind:       state.Routes,
			permission: api.VerbLogs,
			serve:      s.nodes.ServeAccessLog,
			doc: doc{
				summary: "Read the access log of the route on one node. " +
					"It requires the permission to read the logs of pods",
				media: "text/plain",
				query: []param{
					{"node", "Name of the node."},
					{"follow", "true: continue with new lines."},
					{"tail", "Number of last lines to return. Defaults to all lines."},
					{"since", "Return only lines of this last duration, such as 10m."},
					{"timestamps", "true: start each line with its time."},
				},
			},
		},
		{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/routes/{name}/certificate",
			kind:       state.Routes,
			permission: api.VerbRead,
			sensitive:  true,
			serve:      s.Vault(0).ServeKeyPair,
			doc: doc{
				summary: "Read the certificate of a route with its private key. " +
					"Only nodes that serve routes may read it",
				out: reflect.TypeFor[api.EdgeKeys](),
			},
		},
		{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/routes/{name}/trust",
			kind:       state.Routes,
			permission: api.VerbRead,
			sensitive:  true,
			serve:      s.Vault(0).ServeTrust,
			doc: doc{
				summary: "Read the users and certificate authorities that a route names. " +
					"Only nodes that serve routes may read them",
				out: reflect.TypeFor[api.Trust](),
			},
		},
		{
			method:     "GET",
			path:       api.RouteCAPath,
			permission: api.VerbRead,
			serve:      s.Vault(0).ServeAuthority,
			doc: doc{
				summary: "Read the certificate authority of routes with the issuer cluster",
				out:     reflect.TypeFor[api.RouteCA](),
			},
		},
	}
}

// nodeRoutes returns the routes that only nodes call.
func (s *Server) nodeRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       "/v1/namespaces/{namespace}/volumes/{name}/attachment",
			kind:       state.Volumes,
			permission: api.VerbRead,
			sensitive:  true,
			serve:      s.drivers.ServeAttachment,
			doc: doc{
				summary: "Read what a driver needs to mount a volume, with its secret. " +
					"Only nodes to which it is attached may read it",
				out: reflect.TypeFor[api.DriverVolume](),
			},
		},
		{
			method:     "POST",
			path:       "/v1/nodes/{name}/applied",
			kind:       state.Nodes,
			permission: api.VerbStatus,
			routine:    true,
			serve:      s.nodes.ServeApplied,
			doc: doc{
				summary: "Acknowledge the endpoint changes that a node's service proxy has applied",
				in:      reflect.TypeFor[api.AppliedReport](),
				status:  http.StatusNoContent,
			},
		},
		{
			method:     "POST",
			path:       "/v1/nodes/{name}/lease",
			kind:       state.Nodes,
			permission: api.VerbStatus,
			routine:    true,
			serve:      s.leadership.ServeLease,
			doc: doc{
				summary: "Renew the run lease of a node",
				out:     reflect.TypeFor[api.LeaseAnswer](),
			},
		},
		{
			method:     "POST",
			path:       "/v1/namespaces/{namespace}/volumes/{name}/transfer/{operation}",
			kind:       state.Volumes,
			permission: api.VerbStatus,
			routine:    true,
			serve:      s.nodes.ServeTransfer,
			doc: doc{
				summary: "Send a request to the target of a volume's move. Only its source node may do that",
				body:    "application/octet-stream",
				media:   "application/octet-stream",
				query: []param{
					{"move", "ID of the attempt."},
					{"session", "ID that the operation open has returned."},
					{"sequence", "Number of the request within the session."},
				},
			},
		},
		{
			method:     "POST",
			path:       "/v1/renew",
			public:     true, // the certificate may have expired, so the handler checks its key
			permission: api.VerbJoin,
			serve:      s.members.ServeRenew,
			doc: doc{
				summary: "Renew the certificate of the calling node",
				in:      reflect.TypeFor[pki.RenewRequest](),
				out:     reflect.TypeFor[pki.JoinResponse](),
			},
		},
		{
			method:     "GET",
			path:       "/v1/tunnel",
			permission: api.VerbConnect,
			routine:    true,
			serve:      s.nodes.ServeTunnel,
			doc: doc{
				summary: "Connect the agent of a node, over a connection that is upgraded to clusterd-tunnel",
				status:  http.StatusSwitchingProtocols,
			},
		},
	}
}

// demandRoutes returns the routes for apps that scale by requests.
func (s *Server) demandRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       "/v1/demand",
			permission: api.VerbRead,
			serve:      s.nodes.ServeDemand,
			doc: doc{
				summary: "Ask all edges for the open requests of apps that scale by them. " +
					"It requires the permission to read the apps of all namespaces",
				out: reflect.TypeFor[api.DemandAnswer](),
			},
		},
		{
			method:     "POST",
			path:       "/v1/nodes/{name}/wake",
			kind:       state.Nodes,
			permission: api.VerbStatus,
			routine:    true,
			serve:      s.nodes.ServeWake,
			doc: doc{
				summary: "Wake the sleeping apps for which the edge of a node holds requests",
				in:      reflect.TypeFor[api.WakeRequest](),
				status:  http.StatusNoContent,
			},
		},
	}
}

// objectRoutes returns the routes that read or write objects, and that not every kind has.
func (s *Server) objectRoutes() []route {
	return []route{
		{
			method:     "DELETE",
			path:       "/v1/namespaces/{name}/deletion",
			operation:  "undelete",
			kind:       state.Namespaces,
			permission: api.VerbDelete,
			serve:      s.objects.ServeCancelDeletion,
			doc: doc{
				summary: "Cancel the deletion of a namespace. Objects that still exist are kept",
				out:     reflect.TypeFor[api.Namespace](),
				header:  writeHeaders,
			},
		},
		{
			method:     "POST",
			path:       "/v1/rebalance",
			permission: api.VerbMove,
			serve:      s.objects.ServeRebalance,
			doc: doc{
				summary: "Move pods so that apps are spread over the nodes and the fullest nodes get less load",
				out:     reflect.TypeFor[api.Rebalance](),
				query:   []param{{"namespace", "Only pods of this namespace."}, dryRunParam},
			},
		},
		{
			method:     "POST",
			path:       "/v1/batch",
			operation:  "batch",
			permission: api.VerbWrite,
			routine:    true,
			serve:      s.objects.ServeBatch,
			doc: doc{
				summary: "Make several writes in one transaction",
				in:      reflect.TypeFor[api.Batch](),
				out:     reflect.TypeFor[api.BatchAnswer](),
				header:  writeHeaders,
			},
		},
		{
			method:     "POST",
			path:       "/v1/events",
			permission: api.VerbReport,
			routine:    true,
			serve:      s.events.ServeEvent,
			doc: doc{
				summary: "Report an event of an object",
				in:      reflect.TypeFor[api.EventReport](),
				status:  http.StatusAccepted,
			},
		},
		{
			method:     "GET",
			path:       "/v1/changes",
			permission: api.VerbRead,
			serve:      s.changes.ServeChanges,
			doc: doc{
				summary: "List who changed which declared object in the last 30 days, newest first. " +
					"Only objects that the caller may read are included",
				out: reflect.TypeFor[api.RecordedChanges](),
				query: []param{
					{"namespace", "Only objects of this namespace, and the namespace itself."},
					{"kind", "Only objects of this kind, such as apps."},
					{"name", "Only objects with this name."},
					{"since", "Only changes of this last duration, such as 24h, or after this time."},
					{
						"limit",
						"Number of changes, from 1 to 1000. Defaults to 100. " +
							"The changes of one transaction are never split, so there may be more.",
					},
					{"continue", "The value continue of the previous page."},
				},
			},
		},
	}
}

// volumeRoutes returns the routes with which users decide which data a volume has.
func (s *Server) volumeRoutes() []route {
	const volumePath = "/v1/namespaces/{namespace}/volumes/{name}"

	return []route{
		{
			method:     "POST",
			path:       volumePath + "/accept-empty",
			operation:  "accept-empty",
			kind:       state.Volumes,
			permission: api.VerbDelete,
			serve:      s.objects.ServeAcceptEmpty,
			doc: doc{
				summary: "Let a lost volume start empty, once. Its pods are replaced",
				out:     reflect.TypeFor[api.Volume](),
				header:  writeHeaders,
			},
		},
		{
			method:     "POST",
			path:       volumePath + "/keep",
			operation:  "keep",
			kind:       state.Volumes,
			permission: api.VerbWrite,
			serve:      s.objects.ServeKeep,
			doc: doc{
				summary: "Confirm the data that a volume has after a restore, so that its pods start",
				out:     reflect.TypeFor[api.Volume](),
				header:  writeHeaders,
			},
		},
		{
			method:     "POST",
			path:       volumePath + "/restore",
			operation:  "restore",
			kind:       state.Volumes,
			permission: api.VerbDelete,
			serve:      s.objects.ServeRestore,
			doc: doc{
				summary: "Replace the data of a volume by one of its backups. Its pods are replaced",
				out:     reflect.TypeFor[api.Volume](),
				query:   []param{{"at", "Which backup, as in from.at."}, {"node", "Node that gets the data."}},
				header:  writeHeaders,
			},
		},
		{
			method:     "GET",
			path:       volumePath + "/repository",
			kind:       state.Volumes,
			permission: api.VerbRead,
			sensitive:  true,
			serve:      s.objects.ServeRepository,
			doc: doc{
				summary: "Read the location and the credentials of a volume's backups. Only its node may read them",
				out:     reflect.TypeFor[api.BackupAccess](),
				query:   []param{{"for", "restore: those of the backup that the volume waits for."}},
			},
		},
		{
			method:     "POST",
			path:       volumePath + "/adopt",
			operation:  "adopt",
			kind:       state.Volumes,
			permission: api.VerbWrite,
			serve:      s.objects.ServeAdopt,
			doc: doc{
				summary: "Give a volume the unknown data that has its name. Its pods are replaced",
				out:     reflect.TypeFor[api.Volume](),
				query:   []param{{"node", "Only data on this node."}, {"id", "Only the data with this ID."}},
				header:  writeHeaders,
			},
		},
		{
			method:     "DELETE",
			path:       "/v1/nodes/{name}/volumes",
			operation:  "free",
			kind:       state.Nodes,
			permission: api.VerbDelete,
			serve:      s.objects.ServeFree,
			doc: doc{
				summary: "Ask a node to delete the data of an unknown volume",
				out:     reflect.TypeFor[api.Node](),
				query:   []param{{"id", "ID of the data."}},
				header:  writeHeaders,
			},
		},
	}
}

// imageRoutes returns the routes that load, list and remove images.
func (s *Server) imageRoutes() []route {
	return []route{
		{
			method:     "POST",
			path:       "/v1/images",
			permission: api.VerbLoad,
			serve:      s.nodes.ServeImages,
			doc: doc{
				summary: "Load an image archive, in OCI layout or Docker's format, onto all connected nodes",
				body:    "application/x-tar",
				media:   "application/x-ndjson",
				out:     reflect.TypeFor[api.ImageProgress](),
			},
		},
		{
			method:     "DELETE",
			path:       "/v1/images",
			permission: api.VerbLoad,
			serve:      s.nodes.ServeRemoveImage,
			doc: doc{
				summary: "Remove an image from all connected nodes without a pod that uses it",
				media:   "application/x-ndjson",
				out:     reflect.TypeFor[api.ImageProgress](),
				query:   []param{{"reference", "Reference of the image."}},
			},
		},
		{
			method:     "GET",
			path:       "/v1/images/{name}/archive",
			kind:       state.Images,
			permission: api.VerbRead,
			serve:      s.nodes.ServeArchive,
			doc: doc{
				summary: "Download a loaded image from a node that has it",
				media:   "application/x-tar",
			},
		},
		{
			method:     "GET",
			path:       "/v1/nodes/{name}/images",
			kind:       state.Nodes,
			permission: api.VerbRead,
			serve:      s.nodes.ForwardToNode("/v1/images"),
			doc: doc{
				summary: "List the images on a node",
				out:     reflect.TypeFor[api.NodeImages](),
			},
		},
	}
}

// monitoringRoutes returns the routes that Prometheus uses to scrape the cluster.
func (s *Server) monitoringRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       "/v1/nodes/{name}/metrics",
			kind:       state.Nodes,
			permission: api.VerbRead,
			serve:      s.nodes.ForwardToNode("/metrics"),
			doc: doc{
				summary: "Read the Prometheus metrics of a node",
				media:   "text/plain",
			},
		},
		{
			method:     "GET",
			path:       "/v1/metrics/objects",
			permission: api.VerbRead,
			serve:      s.monitoring.ServeObjects,
			doc: doc{
				summary: "Read Prometheus metrics of pods, apps, jobs, volumes, nodes and namespaces, " +
					"under the names of kube-state-metrics",
				media: "text/plain",
				query: []param{staleParam},
			},
		},
		{
			method:     "GET",
			path:       "/v1/prometheus/targets",
			permission: api.VerbRead,
			serve:      s.monitoring.ServeTargets,
			doc: doc{
				summary: "List what Prometheus can scrape, in the format of http_sd_configs",
				out:     reflect.TypeFor[monitoring.ScrapeTargets](),
				query: []param{
					{
						"role",
						"pod: TCP ports of running pods. node: metrics of nodes and their containers. server: " +
							"metrics of servers. Defaults to pod.",
					},
					{
						"through",
						"api: scrape pods through the API, from outside the cluster. " +
							"The token of Prometheus needs the permission to connect to pods.",
					},
					staleParam,
				},
			},
		},
	}
}

// clusterRoutes returns the routes for the keys, snapshots and joins of the cluster.
func (s *Server) clusterRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       "/v1/keys",
			permission: api.VerbRotate,
			serve:      s.rotation.ServeKeys,
			doc: doc{
				summary: "List the IDs of the shared keys, and the progress of a rotation",
				out:     reflect.TypeFor[api.Keys](),
			},
		},
		{
			method:     "POST",
			path:       "/v1/keys/{what}",
			permission: api.VerbRotate,
			serve:      s.rotation.ServeRotate,
			doc: doc{
				summary: "Rotate the keys for gossip, secrets or identity tokens, or the certificate authorities",
				out:     reflect.TypeFor[api.Keys](),
				query: []param{
					{
						"forget",
						"true: trust only the newest certificate authority, replace all identity keys at once, " +
							"or remove the previous encryption keys of secrets. " +
							"Earlier backups can then no longer be read.",
					},
				},
			},
		},
		{
			method:     "POST",
			path:       "/v1/snapshot",
			permission: api.VerbSnapshot,
			serve:      s.serveSnapshot,
			doc: doc{
				summary: "Download a snapshot of the cluster",
				in:      reflect.TypeFor[api.SnapshotRequest](),
				media:   "application/x-tar",
			},
		},
		{
			method:     "POST",
			path:       "/v1/join",
			public:     true,
			permission: api.VerbJoin,
			serve:      s.members.ServeJoin,
			doc: doc{
				summary: "Join a machine to the cluster with a join token",
				in:      reflect.TypeFor[pki.JoinRequest](),
				out:     reflect.TypeFor[pki.JoinResponse](),
			},
		},
	}
}

// loginRoutes returns the routes with which users log in and out.
func (s *Server) loginRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       api.LoginPath,
			public:     true,
			permission: api.VerbRead,
			serve:      s.logins.ServeOptions,
			doc:        doc{summary: "List the logins for people", out: reflect.TypeFor[api.LoginOptions]()},
		},
		{
			method:     "POST",
			path:       api.LoginPath,
			public:     true,
			permission: api.VerbLogin,
			serve:      s.logins.ServeLogin,
			doc: doc{
				summary: "Exchange an ID token for a token of the cluster, or renew such a token",
				in:      reflect.TypeFor[api.LoginRequest](),
				out:     reflect.TypeFor[api.LoginResponse](),
			},
		},
		{
			method:     "DELETE",
			path:       api.LoginPath,
			permission: api.VerbLogout,
			serve:      s.logins.ServeLogout,
			doc:        doc{summary: "Revoke the caller's token, which is from a login", status: http.StatusNoContent},
		},
	}
}

// serverRoutes returns the routes about this server and its caller.
func (s *Server) serverRoutes() []route {
	return []route{
		{
			method:     "GET",
			path:       "/v1/me",
			permission: api.VerbRead,
			serve:      s.authenticator.serveMe,
			doc: doc{
				summary: "Read who the caller is, and what it may do",
				out:     reflect.TypeFor[api.Me](),
				header:  []param{allowStale},
			},
		},
		{
			method:     "GET",
			path:       "/v1/openapi.json",
			permission: api.VerbRead,
			serve:      s.serveOpenAPI,
			doc:        doc{summary: "Read this document", media: "application/json"},
		},
		{
			method:     "GET",
			path:       "/metrics",
			permission: api.VerbRead,
			degraded:   true,
			serve:      s.serveMetrics,
			doc:        doc{summary: "Read the Prometheus metrics of this server", media: "text/plain"},
		},
		{
			method:     "GET",
			path:       "/healthz",
			public:     true,
			permission: api.VerbRead,
			serve:      s.serveHealth,
			doc:        doc{summary: "Check that the server process responds", media: "text/plain"},
		},
		{
			method:     "GET",
			path:       "/readyz",
			public:     true,
			permission: api.VerbRead,
			serve:      s.serveReady,
			doc:        doc{summary: "Check that the server can read and write", media: "text/plain"},
		},
	}
}

// describeList returns the description of the lists and watches of a kind.
func describeList(k *state.Kind) doc {
	list := doc{
		summary: "List or watch " + k.Info.Plural,
		header:  []param{allowStale},
		list:    true,
		query: []param{
			{"label", "Only objects with this label, as key=value. It can be repeated."},
			{"limit", "Maximum number of objects. The response has a value for continue if there are more."},
			{"continue", "The value continue of the previous page."},
			{"watch", "true: stream changes as lines of JSON."},
			{
				"from",
				"Only with watch: stream changes after this revision. Without it, the stream starts with all objects.",
			},
			staleParam,
		},
	}
	if k == state.Pods {
		list.query = append(list.query, param{
			"view",
			"brief: return only what an overview of many pods needs: name, namespace, uid, created_at, app, job, " +
				"node, revision, phase, ready, reason, restarts, and the sums of the requested cpu and memory.",
		})
	}

	for _, name := range k.Info.Indexes {
		list.query = append(list.query, param{name, "Only objects with this " + name + "."})
	}

	return list
}

// describeDeletion returns the description of the deletion of an object.
func describeDeletion(k *state.Kind) doc {
	summary := "Delete one object"
	query := []param{
		{"uid", "Delete only the object with this UID."},
		{
			"claim",
			"Delete the object only if it has this claim, or no claim if the value is empty. " +
				"Otherwise the object is returned unchanged.",
		},
		dryRunParam,
	}
	if k.Info.TwoStep {
		summary = "Request the deletion of one object. It is removed when nothing depends on it any more"
		query = append(query, param{
			"final",
			"true: remove an object whose deletion was requested. Only controllers may use it.",
		})
	}

	if k == state.Namespaces {
		query = append(query, param{"force", "true: also delete the objects in it, as with force_destroy."})
	}

	return doc{
		summary: summary,
		query:   query,
		header:  append([]param{ifMatch, originParam}, writeHeaders...),
	}
}

// kindRoutes returns the routes of a kind.
func (s *Server) kindRoutes(k *state.Kind) []route {
	collection := "/v1/" + k.Info.Plural
	rows := []route{s.listRoute(k, collection)}

	if k.Namespaced() {
		collection = "/v1/namespaces/{namespace}/" + k.Info.Plural
		rows = append(rows, s.listRoute(k, collection))
	}

	one := collection + "/{name}"
	rows = slices.Concat(rows, s.commonRoutes(k, one), s.optionalRoutes(k, one))

	for i := range rows {
		rows[i].kind = k
		if rows[i].doc.out == nil {
			rows[i].doc.out = k.Info.Object
		}
	}

	return rows
}

// listRoute returns the route that lists and watches the collection at path.
func (s *Server) listRoute(k *state.Kind, path string) route {
	return route{
		method:     "GET",
		path:       path,
		operation:  operationList,
		permission: api.VerbRead,
		serve:      s.objects.ServeList,
		doc:        describeList(k),
	}
}

// commonRoutes returns the routes that every object has at its path one.
func (s *Server) commonRoutes(k *state.Kind, one string) []route {
	return []route{
		{
			method:     "GET",
			path:       one,
			operation:  "get",
			permission: api.VerbRead,
			serve:      s.objects.ServeGet,
			doc:        doc{summary: "Read one object", query: []param{staleParam}, header: []param{allowStale}},
		},
		{
			method:     "PUT",
			path:       one,
			operation:  "put",
			permission: api.VerbWrite,
			serve:      s.objects.ServePut,
			doc: doc{
				summary: "Create one object, or replace its spec and labels",
				in:      k.Info.Object,
				query:   append([]param{dryRunParam, digestParam}, ownershipParams...),
				header:  append([]param{ifAbsent, ifMatch, originParam}, writeHeaders...),
			},
		},
		{
			method:     "DELETE",
			path:       one,
			operation:  "delete",
			permission: api.VerbDelete,
			serve:      s.objects.ServeDelete,
			doc:        describeDeletion(k),
		},
		{
			method:     "PUT",
			path:       one + "/status",
			operation:  "status",
			permission: api.VerbStatus,
			routine:    true,
			serve:      s.statusHandler(""),
			doc:        doc{summary: "Replace the status of one object", in: k.Info.Object, header: writeHeaders},
		},
	}
}

// optionalRoutes returns the routes below the path one that only the objects of some kinds have.
func (s *Server) optionalRoutes(k *state.Kind, one string) (rows []route) {
	if !k.Info.Derived {
		rows = append(rows, route{
			method:     "POST",
			path:       one + "/replacements",
			operation:  "note-replacement",
			permission: api.VerbWrite,
			serve:      s.objects.ServeNoteReplacement,
			doc: doc{
				summary: "Note that a plan replaces the resource that manages the object. The object does not change",
				in:      reflect.TypeFor[api.Replacement](),
				status:  http.StatusNoContent,
			},
		}, route{
			method:     "GET",
			path:       one + "/replacements",
			operation:  "replacements",
			permission: api.VerbRead,
			serve:      s.objects.ServeReplacements,
			doc: doc{
				summary: "List the planned replacements of the resource that manages the object",
				out:     reflect.TypeFor[api.Replacements](),
			},
		})
	}

	if k.Info.HasProtection() {
		rows = append(rows, route{
			method:     "DELETE",
			path:       one + "/protection",
			operation:  "unprotect",
			permission: api.VerbWrite,
			serve:      s.objects.ServeUnprotect,
			doc: doc{
				summary: "Allow the deletion of the object for an hour, despite its deletion_protection",
				out:     k.Info.Object,
				header:  writeHeaders,
			},
		})
	}

	if !k.Info.Derived {
		rows = append(rows, route{
			method:     "POST",
			path:       one + "/plan",
			operation:  "plan",
			permission: api.VerbPlan,
			serve:      s.objects.ServePlan,
			doc: doc{
				summary: "Compute the effects of a write without writing",
				in:      k.Info.Object,
				out:     reflect.TypeFor[api.WritePlan](),
				query: []param{
					{"nodes", "true: also return for each node whether a pod could run there."},
					{
						"only_images",
						"true: for an app or job, return only the current digests of the images, as for a new object.",
					},
					digestParam,
				},
			},
		})
	}

	if explain.IsSupported(k.Info.Name) {
		rows = append(rows, route{
			method:     "GET",
			path:       one + "/why",
			operation:  "why",
			permission: api.VerbRead,
			serve:      s.objects.ServeExplanation,
			doc: doc{
				summary: "Explain the state of the object, and how to fix problems",
				out:     reflect.TypeFor[api.Explanation](),
				header:  []param{allowStale},
				query:   []param{staleParam},
			},
		})
	}

	for _, part := range k.Info.Parts {
		rows = append(rows, route{
			method:     "PUT",
			path:       one + "/" + part,
			operation:  "status",
			permission: admission.VerbOfPart(part),
			routine:    true,
			serve:      s.statusHandler(part),
			doc: doc{
				summary: "Replace the " + part + " in the status of one object",
				in:      k.Info.Object,
				header:  writeHeaders,
			},
		})
	}

	return rows
}

func (s *Server) statusHandler(part string) handler {
	return func(w http.ResponseWriter, r *request) error { return s.objects.ServeStatus(w, r, part) }
}
