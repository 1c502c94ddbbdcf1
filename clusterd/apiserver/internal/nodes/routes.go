package nodes

import (
	"net/http"
	"reflect"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Routes returns the routes that reach the agents of nodes, and those that agents call.
func (m *Manager) Routes() []httpapi.Route {
	all := []httpapi.Route{
		{
			Pattern:    "GET " + httpapi.PodPath + "/logs",
			Kind:       state.Pods,
			Permission: api.VerbLogs,
			Serve:      m.serveLogs,
			Summary:    "Read the logs of a container. They remain after the pod was deleted",
			Media:      "text/plain",
			Query: []httpapi.Param{
				{Name: "container", Doc: "Name of the container. Defaults to the main container."},
				{Name: "follow", Doc: "true: continue with new lines."},
				{Name: "tail", Doc: "Number of last lines to return. Defaults to all lines."},
				httpapi.LogSinceParam,
				httpapi.LogUntilParam,
				httpapi.LogGrepParam,
				{Name: "previous", Doc: "true: return the logs of the run before the last restart."},
				{Name: "timestamps", Doc: "true: start each line with its time."},
				{Name: "uid", Doc: "UID of the pod, if another one has its name now."},
				{Name: "node", Doc: "Node that has the logs of a deleted pod. By default, all nodes are asked."},
			},
		},
		{
			Pattern:    "GET " + httpapi.PodPath + "/log-tail",
			Internal:   true,
			Kind:       state.Pods,
			Permission: api.VerbLogs,
			Serve:      m.serveLogTail,
			Summary:    "Read the last 10 log lines of a container, without the values of secrets",
			Query:      []httpapi.Param{{Name: "container", Doc: "Its name. Defaults to the main container."}},
			Out:        reflect.TypeFor[api.LogTail](),
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/logs",
			Kind:       state.Pods,
			Permission: api.VerbLogs,
			Serve:      m.serveLogList,
			Summary:    "List the pods whose logs can be read, including deleted pods",
			Out:        reflect.TypeFor[api.PodLogs](),
			Query: []httpapi.Param{
				{Name: "app", Doc: "Only pods of this app."},
				{Name: "job", Doc: "Only pods of this job."},
				{Name: "since", Doc: "No pods that ended before this time: in RFC 3339, or a duration ago."},
				{Name: "until", Doc: "No pods that were created after this time, which is like since."},
			},
		},
		{
			Pattern:    "GET " + httpapi.PodPath + "/usage",
			Kind:       state.Pods,
			Permission: api.VerbRead,
			Serve:      m.servePodUsage,
			Summary:    "Measure the resource usage of a pod",
			Out:        reflect.TypeFor[api.UsageAnswer](),
		},
		{
			Pattern:    "GET " + httpapi.PodPath + "/ports",
			Internal:   true,
			Kind:       state.Pods,
			Permission: api.VerbRead,
			Serve:      m.servePorts,
			Summary:    "Measure whether a pod listens on the ports to which services send",
			Out:        reflect.TypeFor[api.PodFacts](),
		},
		{
			Pattern:    "GET /v1/usage",
			Permission: api.VerbRead,
			Serve:      m.serveUsage,
			Summary:    "Measure the resource usage of pods",
			Out:        reflect.TypeFor[api.UsageAnswer](),
			Query: []httpapi.Param{
				{Name: "namespace", Doc: "Only pods of this namespace."},
				{Name: "app", Doc: "Only pods of apps with this name."},
				{Name: "node", Doc: "Only pods on this node."},
			},
		},
		{
			Pattern:    "GET /v1/usage/history",
			Permission: api.VerbRead,
			Serve:      m.serveUsageHistory,
			Summary:    "Read what apps and namespaces have used. It requires the permission to read pods",
			Out:        reflect.TypeFor[api.UsageHistory](),
			Query: []httpapi.Param{
				{Name: "namespace", Doc: "Only this namespace. Defaults to all whose pods the caller may read."},
				{Name: "since", Doc: "Length of the period, up to 7d, the default. It is extended to a full hour."},
			},
		},
		{
			Pattern:    "GET /v1/usage/nodes",
			Permission: api.VerbRead,
			Serve:      m.serveNodeUsage,
			Summary:    "Measure the CPU, memory and disk of machines. It requires the permission to read nodes",
			Out:        reflect.TypeFor[api.NodeUsages](),
			Header:     []httpapi.Param{httpapi.AllowStaleHeader},
			Query:      []httpapi.Param{{Name: "node", Doc: "Only this node."}},
		},
		{
			Pattern:    "POST " + httpapi.PodPath + "/exec",
			Kind:       state.Pods,
			Permission: api.VerbExec,
			Serve:      m.servePodStream("exec"),
			Summary:    "Run a command in a container, over a connection that is upgraded to clusterd-exec",
			Status:     http.StatusSwitchingProtocols,
			Query: []httpapi.Param{
				{Name: "container", Doc: "Name of the container. Defaults to the main container."},
				{Name: "command", Doc: "Program and arguments, one parameter for each. None starts a one-off command."},
				{Name: "tty", Doc: "true: allocate a terminal."},
				{Name: "stdin", Doc: "true: send input to the command."},
				httpapi.CheckOnlyParam,
			},
		},
		{
			Pattern:    "POST " + httpapi.PodPath + "/debug",
			Kind:       state.Pods,
			Permission: api.VerbExec,
			Serve:      m.serveDebug,
			Summary: "Run a command in a temporary container from another image, " +
				"over a connection that is upgraded to clusterd-exec",
			Status: http.StatusSwitchingProtocols,
			Query: []httpapi.Param{
				{Name: "image", Doc: "Image that has the program. The namespace must allow it."},
				{Name: "container", Doc: "Container to join. Defaults to the main container."},
				{Name: "command", Doc: "Program and arguments, one parameter for each."},
				{Name: "tty", Doc: "true: allocate a terminal."},
				{Name: "stdin", Doc: "true: send input to the command."},
				httpapi.CheckOnlyParam,
			},
		},
		{
			Pattern:    "POST " + httpapi.PodPath + "/connect",
			Kind:       state.Pods,
			Permission: api.VerbConnect,
			Serve:      m.servePodStream("connect"),
			Summary:    "Connect to a port of a pod, over a connection that is upgraded to clusterd-exec",
			Status:     http.StatusSwitchingProtocols,
			Query:      []httpapi.Param{{Name: "port", Doc: "Port number."}, httpapi.CheckOnlyParam},
		},
		{
			Pattern:    "GET " + httpapi.PodPath + "/proxy/{port}/{path...}",
			Kind:       state.Pods,
			Permission: api.VerbRead,
			Serve:      m.servePodProxy,
			Summary: "Send a GET request to a port of a pod. Credentials, cookies and redirects do not pass. " +
				"All but a scrape of its port metrics requires the permission connect",
			Media: "*/*",
		},
		{
			Pattern:    "GET " + httpapi.PodPath + "/gauge",
			Internal:   true,
			Kind:       state.Pods,
			Permission: api.VerbConnect,
			Serve:      m.servePodGauge,
			Summary:    "Read a Prometheus gauge at the port metrics of a pod, as scale.metric does",
			Out:        reflect.TypeFor[api.GaugeReading](),
			Query: []httpapi.Param{
				{Name: "metric", Doc: "Name of the gauge."},
				{Name: "label", Doc: "Only series with this label, as NAME=VALUE. It can be repeated."},
			},
		},
		{
			Pattern:    "GET " + httpapi.PodPath + "/drained",
			Internal:   true,
			Kind:       state.Pods,
			Permission: api.VerbRead,
			Serve:      m.serveDrained,
			Summary:    "Wait until no node sends new connections to the pod",
			Out:        reflect.TypeFor[api.DrainedAnswer](),
			Query: []httpapi.Param{
				{Name: "timeout", Doc: "Maximum time to wait. Defaults to 2s."},
				{Name: "answered", Doc: "true: also wait until the pod has answered all requests of edges."},
				{
					Name: "pending",
					Doc:  "A node of the previous answer. It stays pending until it reports or dies. Repeatable.",
				},
			},
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/routes/{name}/edges",
			Internal:   true,
			Kind:       state.Routes,
			Permission: api.VerbRead,
			Serve:      m.serveEdges,
			Summary:    "Wait until all edges serve the route, and list those that do not",
			Out:        reflect.TypeFor[api.RouteEdges](),
			Header:     []httpapi.Param{httpapi.AllowStaleHeader},
			Query:      []httpapi.Param{{Name: "timeout", Doc: "Maximum time to wait. Defaults to 2s."}},
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/domains/{name}/edges",
			Internal:   true,
			Kind:       state.Domains,
			Permission: api.VerbRead,
			Serve:      m.serveEdges,
			Summary:    "Wait until all edges serve the domain, and list those that do not",
			Out:        reflect.TypeFor[api.RouteEdges](),
			Query:      []httpapi.Param{{Name: "timeout", Doc: "Maximum time to wait. Defaults to 2s."}},
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/routes/{name}/ask",
			Internal:   true,
			Kind:       state.Routes,
			Permission: api.VerbStatus,
			Serve:      m.serveQuestion,
			Summary:    "Let an edge ask the app of a route with on_demand whether a host is its own",
			Out:        reflect.TypeFor[api.DomainAnswer](),
			Query:      []httpapi.Param{{Name: "host", Doc: "Host name to ask for."}},
		},
		{
			Pattern:    "GET /v1/namespaces/{namespace}/routes/{name}/logs",
			Kind:       state.Routes,
			Permission: api.VerbLogs,
			Serve:      m.serveAccessLog,
			Summary: "Read the access log of the route on one node. " +
				"It requires the permission to read the logs of pods",
			Media: "text/plain",
			Query: []httpapi.Param{
				{Name: "node", Doc: "Name of the node."},
				{Name: "follow", Doc: "true: continue with new lines."},
				{Name: "tail", Doc: "Number of last lines to return. Defaults to all lines."},
				httpapi.LogSinceParam,
				httpapi.LogUntilParam,
				httpapi.LogGrepParam,
				{Name: "timestamps", Doc: "true: start each line with its time."},
			},
		},
		{
			Pattern:    "POST /v1/namespaces/{namespace}/volumes/{name}/transfer/{operation}",
			Internal:   true,
			Kind:       state.Volumes,
			Permission: api.VerbStatus,
			Routine:    true,
			Serve:      m.ServeTransfer,
			Summary:    "Send a request to the target of a volume's move. Only its source node may do that",
			Body:       "application/octet-stream",
			Media:      "application/octet-stream",
			Query: []httpapi.Param{
				{Name: "move", Doc: "ID of the attempt."},
				{Name: "session", Doc: "ID that the operation open has returned."},
				{Name: "sequence", Doc: "Number of the request within the session."},
			},
		},
		{
			Pattern:    "GET /v1/tunnel",
			Internal:   true,
			Permission: api.VerbConnect,
			Routine:    true,
			Serve:      m.serveTunnel,
			Summary:    "Connect the agent of a node, over a connection that is upgraded to clusterd-tunnel",
			Status:     http.StatusSwitchingProtocols,
		},
		{
			Pattern:    "GET /v1/demand",
			Internal:   true,
			Permission: api.VerbRead,
			Serve:      m.serveDemand,
			Summary: "Ask all edges for the open requests of apps that scale by them. " +
				"It requires the permission to read the apps of all namespaces",
			Out: reflect.TypeFor[api.DemandAnswer](),
		},
		{
			Pattern:    "GET /v1/responses",
			Internal:   true,
			Permission: api.VerbRead,
			Serve:      m.serveResponses,
			Summary: "Ask all edges how the requests of the last three minutes have ended. " +
				"It requires the permission to read the apps and routes of all namespaces",
			Out: reflect.TypeFor[api.ResponsesAnswer](),
			Query: []httpapi.Param{
				{Name: "app", Doc: "An app, as NAMESPACE/NAME. It can be repeated, for at most 100 apps and routes."},
				{Name: "route", Doc: "A route, in the same way."},
				{Name: "failing", Doc: "true: also list the routes that fail more than 5% of requests at any edge."},
			},
		},
		{
			Pattern:    "GET /v1/front-pages",
			Internal:   true,
			Permission: api.VerbRead,
			Serve:      m.serveFrontPages,
			Summary: "Let one edge ask two revisions of an app for the front pages of its routes. " +
				"It requires the permission to read the apps and routes of all namespaces",
			Out: reflect.TypeFor[api.FrontPagesAnswer](),
			Query: []httpapi.Param{
				{Name: "namespace", Doc: "Namespace of the app."},
				{Name: "app", Doc: "Name of the app."},
				{Name: "revision", Doc: "Its new revision."},
			},
		},
		{
			Pattern:    "POST /v1/nodes/{name}/wake",
			Internal:   true,
			Kind:       state.Nodes,
			Permission: api.VerbStatus,
			Routine:    true,
			Serve:      m.serveWake,
			Summary:    "Wake the sleeping apps for which the edge of a node holds requests",
			In:         reflect.TypeFor[api.WakeRequest](),
			Status:     http.StatusNoContent,
		},
		{
			Pattern:    "GET /v1/nodes/{name}/images",
			Kind:       state.Nodes,
			Permission: api.VerbRead,
			Serve:      m.newForwarder("/v1/images"),
			Summary:    "List the images on a node",
			Out:        reflect.TypeFor[api.NodeImages](),
		},
		{
			Pattern:    "GET /v1/nodes/{name}/metrics",
			Kind:       state.Nodes,
			Permission: api.VerbRead,
			Serve:      m.newForwarder("/metrics"),
			Summary:    "Read the Prometheus metrics of a node",
			Media:      "text/plain",
		},
	}

	for _, k := range []*state.Kind{state.Apps, state.Services} {
		all = append(all, httpapi.Route{
			Pattern:    "GET /v1/namespaces/{namespace}/" + k.Info.Plural + "/{name}/served",
			Internal:   true,
			Kind:       k,
			Permission: api.VerbRead,
			Serve:      m.serveServed,
			Summary:    "Wait up to 20 seconds until the nodes route to the ready pods, and resolve their names",
			Out:        reflect.TypeFor[api.ServedAnswer](),
		})
	}

	for _, k := range []*state.Kind{state.Routes, state.Services} {
		all = append(all, httpapi.Route{
			Pattern:    "GET /v1/namespaces/{namespace}/" + k.Info.Plural + "/{name}/clients",
			Internal:   true,
			Kind:       k,
			Permission: api.VerbRead,
			Serve:      m.serveClients,
			Summary:    "List the clients of the last day that would miss the object",
			Out:        reflect.TypeFor[api.RecentClients](),
		})
	}

	for _, k := range []*state.Kind{state.Apps, state.Routes, state.Nodes} {
		prefix := "GET /v1/"
		if k.Namespaced() {
			prefix += "namespaces/{namespace}/"
		}

		all = append(all, httpapi.Route{
			Pattern:    prefix + k.Info.Plural + "/{name}/series",
			Kind:       k,
			Permission: api.VerbRead,
			Serve:      m.serveSeries,
			Summary:    "Read up to a week of resource usage, and for apps and routes of requests, errors and latency",
			Query: []httpapi.Param{
				{Name: "range", Doc: "Length of the series, up to 168h. Defaults to 1h."},
				{Name: "until", Doc: "End of the series, in RFC 3339. Defaults to now."},
			},
			Out:    reflect.TypeFor[api.Series](),
			Header: []httpapi.Param{httpapi.AllowStaleHeader},
		})
	}

	return all
}
