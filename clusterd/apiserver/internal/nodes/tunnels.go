// Package nodes serves the agents of nodes, and passes requests on to them: logs, commands and
// ports of pods, their usage, images, and the drain of connections.
package nodes

import (
	"encoding/json"
	"io"
	"log"
	"net/http"
	"net/http/httputil"
	"net/url"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/spool"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// Tunnels are connections that the agents of nodes have opened to this server. The server sends its requests to
// the agents through them.
type Tunnels interface {
	// ServeUpgrade upgrades the request of an agent to a tunnel. It returns when the tunnel has closed, and closes
	// it when the request's context ends.
	ServeUpgrade(w http.ResponseWriter, r *http.Request, node string)
	// Client returns a client that sends all requests to the agent of node.
	Client(node string) (*http.Client, error)
	// Connected returns the nodes whose agents are connected to this server.
	Connected() []string
}

// Config is what a Manager needs.
type Config struct {
	Tunnels     Tunnels // nil: agents cannot connect
	Cache       *state.Cache
	Admission   *admission.Controller
	Connections *auth.Connections
	Spool       spool.Dir
	Log         hclog.Logger

	// Refuse writes the response for an error, and Problem returns the error that it has.
	Refuse  func(http.ResponseWriter, *http.Request, error) api.Code
	Problem func(*http.Request, error) *api.Error
	// Audit records a stream when it begins.
	Audit func(*httpapi.Request)
}

// Manager manages the connections to agents.
type Manager struct {
	Config
	applied   *proxyRevisions
	usages    usageCache
	transfers chan struct{} // has an element for each image that is copied between nodes
}

// New returns a Manager.
func New(c Config) *Manager {
	return &Manager{Config: c, applied: newProxyRevisions(), transfers: make(chan struct{}, maxTransfers)}
}

// Connected returns the nodes whose agents are connected to this server.
func (m *Manager) Connected() []string {
	if m.Tunnels == nil {
		return nil
	}

	return m.Tunnels.Connected()
}

// ServeTunnel answers GET /v1/tunnel.
func (m *Manager) ServeTunnel(w http.ResponseWriter, r *httpapi.Request) error {
	if r.By.Role != state.RoleNode {
		return api.Errorf(api.Denied, "only a node with a client certificate can open a tunnel")
	}

	if m.Tunnels == nil {
		return errNoTunnels()
	}

	r, stop := r.WithRevocation(m.Connections, auth.Action{})
	defer stop()
	m.Tunnels.ServeUpgrade(w, r.Request, r.By.Name)

	return nil
}

func errNoTunnels() error {
	return api.Errorf(api.Unready, "this server accepts no connections from nodes")
}

// pod returns the pod in the request's path if the client has the permission verb for it.
func (m *Manager) pod(r *httpapi.Request, verb api.Verb) (*state.Object, *state.Snapshot, error) {
	key, err := r.Key()
	if err != nil {
		return nil, nil, err
	}

	snap, err := r.Latest(m.Cache)
	if err != nil {
		return nil, nil, err
	}

	o := snap.Get(key)
	if o != nil || r.By.Role != state.RoleNode { // a node may learn that its own pod was deleted
		if err := auth.Authorize(r.By, r.Action(verb, o)); err != nil {
			return nil, nil, err
		}
	}

	if o == nil {
		return nil, nil, snap.Missing(r.Ref())
	}

	return o, snap, nil
}

// ServePodStream returns a handler for …/exec or …/connect of a pod.
func (m *Manager) ServePodStream(subpath string) func(http.ResponseWriter, *httpapi.Request) error {
	return func(w http.ResponseWriter, r *httpapi.Request) error {
		o, _, err := m.pod(r, r.Permission)
		if err != nil {
			return err
		}

		return m.streamFromPod(w, r, o, subpath)
	}
}

// streamFromPod forwards the request to the agent of the pod's node.
func (m *Manager) streamFromPod(w http.ResponseWriter, r *httpapi.Request, o *state.Object, subpath string) error {
	node, client, err := m.agentOfPod(o)
	if err != nil {
		return err
	}

	if r.Flag("dry_run") {
		w.WriteHeader(http.StatusNoContent)
		return nil
	}

	m.Audit(r)
	m.forward(
		w, r, r.Action(r.Permission, nil), client, "/v1/pods/"+url.PathEscape(o.Meta.UID)+"/"+subpath, o.Ref(), node,
	)

	return nil
}

// agentOfPod returns the node of a pod, and a client of its agent.
func (m *Manager) agentOfPod(o *state.Object) (node string, client *http.Client, err error) {
	node = state.BoundNode(o)
	if node == "" {
		return "", nil, state.Conflict(api.Conflict, o.Ref(), "has not started yet: %s", podMessage(o))
	}

	client, err = m.agent(o.Ref(), node)

	return node, client, err
}

// agent returns a client of the node's agent.
func (m *Manager) agent(ref api.Ref, node string) (*http.Client, error) {
	if m.Tunnels == nil {
		return nil, errNoTunnels()
	}

	client, err := m.Tunnels.Client(node)
	if err != nil {
		return nil, state.Conflict(api.Unready, ref,
			"node %s is not connected: check that the machine and its nodeagent are running", node)
	}

	return client, nil
}

// forward forwards the request to an agent, and streams the response to the client. It also supports upgraded
// connections.
func (m *Manager) forward(
	w http.ResponseWriter,
	r *httpapi.Request,
	a auth.Action,
	client *http.Client,
	path string,
	ref api.Ref,
	node string,
) {
	r, stop := r.WithRevocation(m.Connections, a)
	defer stop()
	answered := true
	proxy := &httputil.ReverseProxy{
		Rewrite: func(p *httputil.ProxyRequest) {
			p.Out.URL = &url.URL{Scheme: "http", Host: node, Path: path, RawQuery: p.In.URL.RawQuery}
			p.Out.Host = node
			p.Out.Header.Del("Authorization") // the agent authenticates the server, not its users
			p.Out.Header.Del("Cookie")
		},
		Transport:     client.Transport,
		FlushInterval: -1,
		ErrorLog:      m.stdlog(),
		ErrorHandler: func(w http.ResponseWriter, hr *http.Request, err error) {
			answered = false

			switch why := auth.RevocationReason(hr.Context()); {
			case why != nil:
				m.Refuse(w, hr, why)
			case hr.Context().Err() == nil:
				m.Refuse(w, hr,
					state.Conflict(api.Unready, ref, "node %s did not complete its response: %s", node, err))
			}
		},
	}
	proxy.ServeHTTP(w, r.Request)

	if answered && auth.RevocationReason(r.Context()) != nil {
		// The client's permission was revoked. Its connection is aborted, because the response would look
		// complete otherwise. Clients that follow a stream then retry, and get the reason.
		panic(http.ErrAbortHandler)
	}
}

func (m *Manager) stdlog() *log.Logger {
	return m.Log.StandardLogger(&hclog.StandardLoggerOptions{ForceLevel: hclog.Debug})
}

// podMessage returns why a pod has not started.
func podMessage(o *state.Object) string {
	typed, err := o.Typed()
	if err != nil {
		return ""
	}

	return explain.PodMessage(typed.(*api.Pod))
}

// readProblem returns the message in an error response of an agent.
func readProblem(resp *http.Response) string {
	b, _ := io.ReadAll(io.LimitReader(resp.Body, 4<<10))
	var p struct{ Detail string }
	json.Unmarshal(b, &p)

	if p.Detail != "" {
		return p.Detail
	}

	if len(b) > 0 {
		return resp.Status + ": " + string(b[:min(len(b), 300)])
	}

	return resp.Status
}
