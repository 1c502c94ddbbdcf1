package apiserver

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/json"
	"encoding/pem"
	"io"
	"maps"
	"net"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/httpapi"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// twoNodes is a TLS server with the nodes w1 and w2. Each node runs a pod with its own secret, config
// and volume, which have the name of the node, such as x-w1.
type twoNodes struct {
	*tlsCluster
	clients map[string]*http.Client // by node, with its certificate
	hash    map[string]string       // version of a secret or config, such as "secret/x-w1"
	agents  map[string]*countingAgent
}

// countingAgent responds to all requests, and counts them.
type countingAgent struct{ atomic.Int32 }

func (a *countingAgent) RoundTrip(r *http.Request) (*http.Response, error) {
	a.Add(1)

	return &http.Response{
		StatusCode: 200,
		Header:     http.Header{},
		Body:       io.NopCloser(strings.NewReader("{}")),
		Request:    r,
	}, nil
}

func startTwoNodes(t *testing.T) *twoNodes {
	t.Helper()
	p := &twoNodes{
		clients: map[string]*http.Client{},
		hash:    map[string]string{},
		agents:  map[string]*countingAgent{"w1": {}, "w2": {}},
	}
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	p.tlsCluster = startTLS(t, Config{Tunnels: tunnels, Logins: plainVerifier{}})
	ctx := t.Context()
	// Neither node is an edge.
	put(t, p.Server, "/v1/networks/"+api.NetworkName, `{"spec":{"edge":{"nodes":{"edge":"yes"}}}}`, 201)

	tok := p.token(t, api.TokenSpec{MaxUses: 2})
	for _, n := range []string{"w1", "w2"} {
		res, err := pki.Join(ctx, p.addr, tok, pki.JoinRequest{Name: n, Address: "10.0.0.1:7946"})
		if err != nil {
			t.Fatal(err)
		}

		tunnels.nodes[n] = &http.Client{Transport: p.agents[n]}
		tr := &http.Transport{TLSClientConfig: res.Identity.ClientTLS(), ForceAttemptHTTP2: true}
		t.Cleanup(tr.CloseIdleConnections)
		p.clients[n] = &http.Client{Transport: tr}
		o := must(client.Of(p.system, api.Nodes).Get(ctx, "", n))(t)
		o.Status.Allocatable = api.Resources{CPU: "2", Memory: "1Gi", Pods: 100}
		must(client.Of(p.system, api.Nodes).PutStatus(ctx, o))(t)

		for _, k := range api.Kinds { // an object of each kind, except those that are created below
			i := k.Info()
			name := "x-" + n

			if slices.Contains([]string{"Node", "Pod", "Content", "Events", "Network"}, i.Name) {
				continue
			}

			spec := map[string]string{
				"Secret": `{"data":{"k":"hunter2 of ` + n + `"}}`,
				"Config": `{"data":{"k":"` + n + `"}}`,
			}[i.Name]
			if spec == "" {
				spec = strings.ReplaceAll(sample(i), "shop.test", n+".test")
			}

			put(t, p.Server, client.Path(i, api.DefaultNamespace, name), `{"spec":`+spec+`}`, 201)
		}

		pod := &api.Pod{Meta: api.Meta{Name: "x-" + n, Namespace: "default"}}
		pod.Spec.Container = api.Container{
			Image:             "nginx:1",
			CPU:               "10m",
			Memory:            "16Mi",
			ContainerSettings: api.ContainerSettings{Mounts: map[string]api.Mount{"/d": {Volume: "x-" + n}}},
		}
		pod.Spec.App = "x-" + n
		pod.Spec.Identities = map[string]api.Identity{"vault": {Audience: "vault"}}
		p.hash["secret/x-"+n] = must(client.Of(p.system, api.Secrets).Get(ctx, "default", "x-"+n))(t).Spec.Hash
		p.hash["config/x-"+n] = api.ConfigSpec{Data: map[string]string{"k": n}}.Hash("config/x-" + n)
		pod.Spec.Contents = map[string]string{
			"secret/x-" + n: p.hash["secret/x-"+n],
			"config/x-" + n: p.hash["config/x-"+n],
		}
		must(client.Of(p.system, api.Pods).Create(ctx, pod))(t)
		bindPod(t, p.system, "x-"+n, n)

		if err := p.system.RecordEvent(ctx, api.Pods.Ref("default", "x-"+n), api.Event{Reason: "test"}); err != nil {
			t.Fatal(err)
		}

		if err := p.events.Flush(ctx); err != nil {
			t.Fatal(err)
		}
	}

	return p
}

// sendAs sends a request with the certificate of node, and returns the response. It returns no body for
// a watch, which does not end.
func (p *twoNodes) sendAs(t *testing.T, node, method, path, body string) (int, string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	r, err := http.NewRequestWithContext(ctx, method, "https://"+p.addr+path, strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}

	resp, err := p.clients[node].Do(r)
	if err != nil {
		t.Fatalf("%s %s: %v", method, path, err)
	}
	defer resp.Body.Close()

	if strings.Contains(path, "watch=true") && resp.StatusCode == http.StatusOK {
		return resp.StatusCode, ""
	}

	b, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Errorf("%s %s: %v", method, path, err)
	}

	return resp.StatusCode, string(b)
}

// readRevisions returns the revision of each store key. It omits internal keys, and keys with the given
// suffix.
func (p *twoNodes) readRevisions(t *testing.T, except string) map[string]int64 {
	t.Helper()

	page, err := p.store.List(t.Context(), store.Range{Prefix: state.Root})
	if err != nil {
		t.Fatal(err)
	}

	all := map[string]int64{}
	for _, e := range page.Entries {
		if !strings.HasSuffix(e.Key, except) && !strings.HasPrefix(e.Key, state.Root+".") {
			all[e.Key] = e.Revision
		}
	}

	return all
}

// buildRequest returns a valid request to rt for an object that belongs to node. Lists of pods and volumes
// select those of the node.
func (p *twoNodes) buildRequest(rt httpapi.Route, node string) (path, body string) {
	name := "x-" + node
	of := ""
	switch {
	case rt.Kind == nil:
	case rt.Kind.Info.Plural == "nodes":
		name = node
	case rt.Kind.Info.Plural == "networks":
		name = api.NetworkName
	case rt.Kind.Info.Plural == "contents":
		name = api.ContentName("secret/x-"+node, p.hash["secret/x-"+node])
	case rt.Kind.Info.Plural == "events":
		name = api.EventsOf(api.Pods.Ref("default", "x-"+node)).Name
	default:
		of = strings.ToLower(rt.Kind.Info.Name) + "/x-" + node
	}

	path = strings.NewReplacer(
		"{namespace}", "default", "{name}", name, "{hash}", p.hash[of], "{what}", "secrets",
	).Replace(rt.Path())
	switch {
	case rt.Operation == "list" && slices.Contains(rt.Kind.Info.Indexes, "node"):
		path += "?node=" + node
	case strings.HasSuffix(rt.Path(), "/drained"):
		path += "?timeout=0s"
	}

	switch {
	case rt.Path() == "/v1/batch":
		body = `{"writes":[{"status":{"kind":"Pod","meta":{"name":"x-` + node +
			`","namespace":"default"},"status":{"phase":"running"}}}]}`
	case rt.Path() == "/v1/events":
		body = `{"subject":{"kind":"Pod","namespace":"default","name":"x-` + node + `"},"event":{"reason":"r"}}`
	case rt.Operation == "put" || rt.Operation == "plan":
		body = `{"spec":` + sample(rt.Kind.Info) + `}`
	case rt.Operation == "status":
		body = `{"status":{}}`
	case rt.In != nil:
		body = `{}`
	}

	return path, body
}

// allowedForNodes are the routes that a node may use for all objects.
var allowedForNodes = []string{
	"GET /v1/nodes",
	"GET /v1/nodes/{name}",
	"GET /v1/servers",
	"GET /v1/servers/{name}",
	"GET /v1/images",
	"GET /v1/namespaces/{namespace}/images",
	"GET /v1/namespaces/{namespace}/images/{name}",
	"GET /v1/namespaces/{namespace}/usable-images",
	"PUT /v1/namespaces/{namespace}/images/{name}/copy", // it changes only the caller's entry
	"GET /v1/namespaces",
	"GET /v1/namespaces/{name}",
	"GET /v1/services",
	"GET /v1/namespaces/{namespace}/services",
	"GET /v1/namespaces/{namespace}/services/{name}",
	"GET /v1/endpoints",
	"GET /v1/namespaces/{namespace}/endpoints",
	"GET /v1/namespaces/{namespace}/endpoints/{name}",
	"GET /v1/routes",
	"GET /v1/namespaces/{namespace}/routes",
	"GET /v1/namespaces/{namespace}/routes/{name}",
	"GET " + api.RouteCAPath,
	"GET /v1/networks",
	"GET /v1/networks/{name}",
	"GET /v1/accessgroups",
	"GET /v1/namespaces/{namespace}/accessgroups",
	"GET /v1/namespaces/{namespace}/accessgroups/{name}",
	"GET /v1/openapi.json",
	"GET /metrics",
	"GET " + api.DiscoveryPath,
	"GET " + api.JWKSPath,
	"GET /healthz",
	"GET /readyz",
	"GET /v1/me",
	"POST /v1/renew",
	"GET /v1/tunnel", // these concern only the caller
	"POST /v1/join",  // requires a join token
	"GET /v1/login",
	"POST /v1/login", // requires an ID token
}

// allowedForOwnObjects are the routes that a node may use only for itself, its pods and its volumes.
var allowedForOwnObjects = []string{
	"GET /v1/pods",
	"GET /v1/namespaces/{namespace}/pods",
	"GET " + httpapi.PodPath,
	"GET " + httpapi.PodPath + "/usage",
	"GET " + httpapi.PodPath + "/ports",
	"GET " + httpapi.PodPath + "/drained",
	"PUT " + httpapi.PodPath + "/status",
	"POST " + httpapi.PodPath + "/identity",
	"GET /v1/volumes",
	"GET /v1/namespaces/{namespace}/volumes",
	"GET /v1/namespaces/{namespace}/volumes/{name}",
	"PUT /v1/namespaces/{namespace}/volumes/{name}/data",
	"PUT /v1/namespaces/{namespace}/volumes/{name}/backup",
	"GET /v1/namespaces/{namespace}/volumes/{name}/repository",
	"GET /v1/namespaces/{namespace}/secrets/{name}/versions/{hash}",
	"GET /v1/namespaces/{namespace}/configs/{name}/versions/{hash}",
	"PUT /v1/nodes/{name}/status",
	"PUT /v1/nodes/{name}/volumes",
	"GET /v1/nodes/{name}/objects",
	"POST /v1/nodes/{name}/lease",
	"POST /v1/batch",
	"POST /v1/events",
}

// expectedFailures are the HTTP statuses of allowed requests that fail in this test for other reasons.
var expectedFailures = map[string]int{
	"POST /v1/join": 422, "POST /v1/renew": 422, // the request has no CSR
	"POST /v1/login": 400, // nor a login
	"GET /v1/namespaces/{namespace}/volumes/{name}/repository": 409, // the volume has no backups
	// no leader, no metrics
	"POST /v1/nodes/{name}/lease": 503, "GET /metrics": 404,
}

// TestNodePermissionsOnAllRoutes checks every route with the certificate of a node. The node can use its
// own objects. For objects of another node it gets an error, nothing changes, and the agent of the other
// node receives no request.
func TestNodePermissionsOnAllRoutes(t *testing.T) {
	t.Parallel()

	p := startTwoNodes(t)
	before := p.readRevisions(t, "w1")
	for _, node := range []string{"w2", "w1"} { // the objects of the other node first
		for _, rt := range p.routes() {
			pattern := rt.Pattern

			isOwnObject := node == "w1" && slices.Contains(allowedForOwnObjects, pattern)

			allowed := slices.Contains(allowedForNodes, pattern) || isOwnObject
			path, body := p.buildRequest(rt, node)
			paths := []string{path}
			if rt.Operation == "list" {
				separator := "?"
				if strings.Contains(path, "?") {
					separator = "&"
				}

				paths = append(paths, path+separator+"watch=true")
			}

			for _, path := range paths {
				var code int
				var got string

				testkit.Eventually(t, "/readyz does not time out", func() bool { // as it may on a busy machine
					code, got = p.sendAs(t, "w1", rt.Method(), path, body)
					return path != "/readyz" || code != http.StatusServiceUnavailable
				})

				isExpected := code == http.StatusForbidden
				if allowed {
					isExpected = code < 300 || code == expectedFailures[pattern]
				}

				leaksSecret := !strings.Contains(path, "/versions/") && strings.Contains(got, "hunter2")
				if !isExpected || leaksSecret {
					t.Errorf("%s %s: got %d %s, want it allowed: %v", rt.Method(), path, code, got, allowed)
				}
			}
		}

		if n := p.agents["w2"].Load(); node == "w2" && n > 0 {
			t.Errorf("the agent of w2 received %d requests, want none", n)
		}
	}

	if after := p.readRevisions(t, "w1"); !maps.Equal(before, after) {
		t.Errorf("the store has changed: revisions are %v, were %v", after, before)
	}
}

// TestNodeForgesRequests checks that a node cannot access objects of others with forged names, batches
// that also contain its own objects, query parameters or path tricks.
func TestNodeForgesRequests(t *testing.T) {
	t.Parallel()
	p := startTwoNodes(t)
	const pods = "/v1/namespaces/default/pods/"
	status := func(name, node string) string {
		return `{"status":{"kind":"Pod","meta":{"name":"` + name +
			`","namespace":"default"},"status":{"phase":"running","message":"of ` + node + `"}}}`
	}
	batch := func(writes string) string { return `{"writes":[` + writes + `]}` }

	own := "/versions/" + p.hash["secret/x-w1"]
	others := "/versions/" + p.hash["secret/x-w2"]
	before := p.readRevisions(t, "none")
	for _, tc := range []struct {
		method, path, body string
		want               int
	}{
		{"PUT", "/v1/nodes/w1/status", `{"meta":{"name":"w2"},"status":{"address":"10.9.9.9"}}`, 422},
		{"PUT", pods + "x-w1/status", `{"meta":{"name":"x-w2"},"status":{"phase":"failed"}}`, 422},
		{"PUT", pods + "x-w1/../x-w2/status", `{"status":{"phase":"failed"}}`, 403},
		{"PUT", pods + "x-w1%2f..%2fx-w2/status", `{"status":{"phase":"failed"}}`, 404},
		{
			"PUT",
			pods + "x-w2/status",
			`{"meta":{"labels":{"node":"w1"}},"spec":{"node":"w1"},"status":{"phase":"failed"}}`,
			403,
		},
		{"PATCH", pods + "x-w2/status", `{"status":{"phase":"failed"}}`, 405},
		{"PATCH", "/v1/nodes/w2", `{"status":{}}`, 405},
		{"POST", "/v1/batch", batch(status("x-w1", "w1") + "," + status("x-w2", "w1")), 403},
		{
			"POST",
			"/v1/batch",
			batch(`{"status":{"kind":"Node","meta":{"name":"w2"},"status":{"address":"10.9.9.9"}}}`),
			403,
		},
		{"POST", "/v1/batch", batch(`{"bind":{"namespace":"default","pod":"x-w2","node":"w1"}}`), 403},
		{"POST", "/v1/batch", batch(`{"put":{"kind":"Node","meta":{"name":"w1"},"spec":{}}}`), 403},
		{
			"POST",
			"/v1/batch",
			batch(
				`{"create":{"kind":"Pod","meta":{"name":"mine","namespace":"default"},` +
					`"spec":{"image":"nginx:1","node":"w1","contents":{"secret/x-w2":"` +
					p.hash["secret/x-w2"] + `"}}}}`,
			),
			403,
		},
		{
			"POST",
			"/v1/batch",
			batch(`{"put":{"kind":"Token","meta":{"name":"t"},"spec":` + samples["Token"] + `}}`),
			403,
		},
		{
			"POST",
			"/v1/batch",
			batch(`{"delete":{"ref":{"kind":"Pod","namespace":"default","name":"x-w1"},"final":true}}`),
			403,
		},
		{
			"POST",
			"/v1/batch",
			`{"preconditions":[{"ref":{"kind":"Secret","namespace":"default","name":"x-w1"},"generation":1}],` +
				batch(status("x-w1", "w1"))[1:],
			403,
		},
		{
			"POST",
			"/v1/batch",
			`{"preconditions":[{"ref":{"kind":"Pod","namespace":"default","name":"x-w2"},"generation":1}],` +
				batch(status("x-w1", "w1"))[1:],
			403,
		},
		{
			"POST",
			"/v1/events",
			`{"subject":{"kind":"Secret","namespace":"default","name":"x-w1"},"event":{"reason":"r"}}`,
			403,
		},
		{"GET", "/v1/pods", "", 403},
		{"GET", "/v1/pods?watch=true", "", 403},
		{"GET", "/v1/pods?node=w2&node=w1", "", 403},
		{"GET", "/v1/pods?label=node=w1", "", 403},
		{"GET", "/v1/pods?Node=w1", "", 400},
		{"GET", "/v1/volumes", "", 403},
		{"GET", "/v1/secrets?node=w1", "", 400},
		{"GET", "/v1/namespaces/default/secrets/x-w1" + others, "", 403},
		{"GET", "/v1/namespaces/default/secrets/x-w2" + own, "", 403},
		{"GET", "/v1/namespaces/default/configs/x-w1" + own, "", 403},
		{"GET", "/v1/namespaces/x-w1/secrets/x-w1" + own, "", 403},
		{"GET", "/v1/namespaces/default/secrets/X-W1" + own, "", 403},
		{"POST", "/v1/keys/gossip", "", 403},
		{"POST", "/v1/keys/authorities?forget=true", "", 403},
		{"POST", "/v1/snapshot", `{"passphrase":"mine"}`, 403},
		{"PUT", "/v1/tokens/t", `{"spec":` + samples["Token"] + `}`, 403},
		{"PUT", "/v1/roles/admin", `{"spec":` + samples["Role"] + `}`, 403},
		{"PUT", "/v1/nodes/w3", `{}`, 403},
		{"DELETE", "/v1/nodes/w2", "", 403},
		{"DELETE", "/v1/nodes/w1", "", 403},
	} {
		t.Run(tc.method+" "+tc.path, func(t *testing.T) {
			code, got := p.sendAs(t, "w1", tc.method, tc.path, tc.body)
			if code != tc.want || strings.Contains(got, "hunter2") {
				t.Errorf("body %s: got %d %s, want %d", tc.body, code, got, tc.want)
			}
		})
	}

	if after := p.readRevisions(t, "none"); !maps.Equal(before, after) {
		t.Errorf("the store has changed: revisions are %v, were %v", after, before)
	}

	// The next page of a list that somebody else started, with a selector for its own pods.
	_, got := call(p.Server, system, "GET", "/v1/pods?limit=1", "")
	var page struct{ Continue string }
	if err := json.Unmarshal([]byte(got), &page); err != nil || page.Continue == "" {
		t.Fatalf("got the page %s (error %v), want a continue token", got, err)
	}

	code, got := p.sendAs(t, "w1", "GET", "/v1/pods?node=w1&node=w2&continue="+url.QueryEscape(page.Continue), "")
	if strings.Contains(got, "x-w2") {
		t.Errorf("the next page contains a pod of w2: %d %s", code, got)
	}

	// A node can read the secrets of its pods only until these have ended.
	code, got = p.sendAs(t, "w1", "GET", "/v1/namespaces/default/secrets/x-w1"+own, "")
	if code != 200 || !strings.Contains(got, "hunter2 of w1") {
		t.Errorf("secret of a running pod: got %d %s, want 200", code, got)
	}

	if code, got := p.sendAs(t, "w1", "PUT", pods+"x-w1/status", `{"status":{"phase":"failed"}}`); code != 200 {
		t.Fatalf("end the pod: got %d %s, want 200", code, got)
	}

	code, got = p.sendAs(t, "w1", "GET", "/v1/namespaces/default/secrets/x-w1"+own, "")
	if code != 403 || strings.Contains(got, "hunter2") {
		t.Errorf("secret of an ended pod: got %d %s, want 403", code, got)
	}

	// The certificate has the name of the caller, regardless of the names in the CSR.
	key := must(ecdsa.GenerateKey(elliptic.P256(), rand.Reader))(t)
	der := must(x509.CreateCertificateRequest(rand.Reader, &x509.CertificateRequest{
		Subject:     pkix.Name{CommonName: "server:s1"},
		DNSNames:    []string{"s1", "w2"},
		IPAddresses: []net.IP{net.IPv4(10, 0, 0, 9)},
	}, key))(t)
	csr := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE REQUEST", Bytes: der})

	renewal := pki.RenewRequest{CSR: string(csr), Machine: pki.Machine{Address: "10.0.0.1:7946"}}
	code, got = p.sendAs(t, "w1", "POST", "/v1/renew", string(must(json.Marshal(renewal))(t)))

	var renewed pki.JoinResponse
	if err := json.Unmarshal([]byte(got), &renewed); err != nil || code != 200 {
		t.Fatalf("renewal: got %d %s (error %v), want 200", code, got, err)
	}

	c := parseCertificate(t, renewed.Certificate)
	if c.Subject.CommonName != "node:w1" || len(c.DNSNames)+len(c.IPAddresses) > 0 || c.IsCA {
		t.Errorf("the new certificate has the subject %s and the names %v %v, want only node:w1",
			c.Subject, c.DNSNames, c.IPAddresses)
	}
}
