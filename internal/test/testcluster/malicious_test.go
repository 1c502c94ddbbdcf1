package testcluster

import (
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// TestMaliciousNode checks a machine that joined regularly and then attacks the cluster. It
// must be able to read only its own data and what every node needs, but not the secret of
// an app on another node. After it is deleted, it must have no access at all.
func TestMaliciousNode(t *testing.T) {
	t.Parallel()
	c := Start(t, Config{Nodes: 1})
	ctx := t.Context()
	admin := c.Client()

	mustCreate(t, admin, api.Secrets, &api.Secret{
		Meta: api.Meta{Name: "db", Namespace: "default"},
		Spec: api.SecretSpec{Data: map[string]string{"url": "hunter2"}},
	})

	app := &api.App{
		Meta: api.Meta{Name: "web", Namespace: "default"},
		Spec: api.AppSpec{
			PodTemplate: api.PodTemplate{
				Container: api.Container{
					Image:             "nginx:1.27",
					ContainerSettings: api.ContainerSettings{Secrets: map[string]string{"URL": "db/url"}},
				},
			},
		},
	}
	mustCreate(t, admin, api.Apps, app)

	pod := c.awaitOnlyPod()

	tok, err := pki.ParseJoinToken(c.NewJoinToken())
	if err != nil {
		t.Fatal(err)
	}

	joined, err := pki.Join(ctx, c.Addr(), tok, pki.JoinRequest{Name: "w2", Address: "127.0.0.1"})
	if err != nil {
		t.Fatal(err)
	}

	w2, err := client.New(client.Config{Addresses: c.URLs(), TLS: joined.Identity.ClientTLS()})
	if err != nil {
		t.Fatal(err)
	}

	t.Cleanup(w2.Close)

	at := client.Path(api.Pods.Info(), pod.Meta.Namespace, pod.Meta.Name)
	version := client.Path(api.Secrets.Info(), "default", "db") + "/versions/" + pod.Spec.Contents["secret/db"]
	for _, tc := range []struct {
		name, method, path string
		in                 any
		want               api.Code
	}{
		{"secret of another node", http.MethodGet, version, nil, api.Denied},
		{"pod of another node", http.MethodGet, at, nil, api.Denied},
		{"all pods", http.MethodGet, "/v1/pods", nil, api.Denied},
		{"logs", http.MethodGet, at + "/logs", nil, api.Denied},
		{"exec", http.MethodPost, at + "/exec?command=id", nil, api.Denied},
		{"connect", http.MethodPost, at + "/connect?port=80", nil, api.Denied},
		{
			"status of a pod",
			http.MethodPut,
			at + "/status",
			api.Pod{Status: api.PodStatus{Phase: api.PhaseFailed}},
			api.Denied,
		},
		{
			"status of another node",
			http.MethodPut,
			"/v1/nodes/w1/status",
			api.Node{Status: api.NodeStatus{Address: "10.9.9.9"}},
			api.Denied,
		},
		{"own health", http.MethodPut, "/v1/nodes/w2/health", api.Node{}, api.Denied},
		{"lease of another node", http.MethodPost, "/v1/nodes/w1/lease", nil, api.Denied},
		{
			"binding",
			http.MethodPost,
			"/v1/batch",
			api.Batch{
				Writes: []api.BatchWrite{{Bind: &api.Binding{Namespace: "default", Pod: pod.Meta.Name, Node: "w2"}}},
			},
			api.Denied,
		},
		{"snapshot", http.MethodPost, "/v1/snapshot", api.SnapshotRequest{Passphrase: "mine"}, api.Denied},
		{"keys", http.MethodGet, "/v1/keys", nil, api.Denied},
		{"tokens", http.MethodGet, "/v1/tokens", nil, api.Denied},
		{"nodes", http.MethodGet, "/v1/nodes", nil, 0},
		{"own pods", http.MethodGet, "/v1/pods?node=w2", nil, 0},
		{
			"own status",
			http.MethodPut,
			"/v1/nodes/w2/status",
			api.Node{Status: api.NodeStatus{Address: "127.0.0.1"}},
			0,
		},
	} {
		t.Run(tc.name, func(t *testing.T) {
			path, query, _ := strings.Cut(tc.path, "?")

			values, err := url.ParseQuery(query)
			if err != nil {
				t.Fatal(err)
			}

			if err := w2.Call(ctx, tc.method, path, values, tc.in, nil); api.CodeOf(err) != tc.want {
				t.Errorf("got %v, want the code %d", err, tc.want)
			}
		})
	}

	now, err := client.Of(admin, api.Pods).Get(ctx, "default", pod.Meta.Name)
	if err != nil || !now.Status.Ready || now.Spec.Node != "w1" {
		t.Errorf("got the pod %+v (%v), want it ready on w1", now, err)
	}

	if err := client.Of(admin, api.Nodes).Delete(ctx, "", "w2", ""); err != nil {
		t.Fatal(err)
	}

	_, _, err = client.Of(w2, api.Nodes).List(ctx, "", nil)
	if !api.Is(err, api.Unauthenticated) ||
		!strings.Contains(err.Error(), "node w2 was deleted: join it again with a new token") {
		t.Errorf("request of a deleted node: got %v, want that it was deleted", err)
	}
}
