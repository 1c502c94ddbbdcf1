package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/monitoring"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// makeShop creates a cluster with a node, an app and its pods in namespace shop.
func makeShop(t *testing.T, s *Server, c *client.Client) {
	t.Helper()
	put(t, s, "/v1/namespaces/shop", `{"spec":{"quota":{"cpu":"4"}}}`, 201)
	node := makeNode(t, c, "w1", "2", "4Gi")
	node.Status.Address = "10.0.0.5"
	must(client.Of(c, api.Nodes).PutStatus(t.Context(), node))(t)
	put(t, s, "/v1/nodes/w1/health", `{"status":{"health":{"verdict":"ready"}}}`, 200)
	put(t, s, "/v1/namespaces/shop/apps/web",
		`{"meta":{"labels":{"team":"shop","app.kubernetes.io/name":"web"}},"spec":{"image":"nginx:1","replicas":3}}`,
		201)

	pods := client.Of(c, api.Pods)
	for i, phase := range []api.Phase{api.PhaseRunning, api.PhasePending, api.PhaseFailed} {
		p := &api.Pod{
			Meta: api.Meta{
				Namespace: "shop",
				Name:      fmt.Sprintf("web-%d", i),
				Labels:    map[string]string{"team": "shop", "metrics_path": "actuator/prometheus"},
			},
		}
		p.Spec.Container = api.Container{
			Image:  "nginx:1",
			CPU:    "250m",
			Memory: "64Mi",
			Limits: &api.Limits{CPU: "1", Memory: "128Mi"},
			Ports:  map[string]api.Port{"http": "80", "dns": "53/udp"},
		}
		p.Spec.Sidecars = map[string]api.Container{
			"exporter": {Image: "exporter:1", Ports: map[string]api.Port{"metrics": "9102"}},
		}
		p.Spec.App = "web"
		p.Spec.Revision = "r1"

		p.Spec.Node = "w1"
		p = must(pods.Create(t.Context(), p))(t)
		p.Status = api.PodStatus{
			Phase: phase,
			IP:    fmt.Sprintf("10.244.0.%d", i+2),
			Ready: phase == api.PhaseRunning,
			Containers: map[string]api.ContainerStatus{
				"main": {State: api.ContainerRunning, Ready: true, Restarts: 2, Last: &api.Exit{Code: 137, OOM: true}},
			},
		}
		if phase == api.PhasePending {
			p.Status.IP = ""
			p.Status.Containers["main"] = api.ContainerStatus{
				State:  api.ContainerWaiting,
				Reason: api.ReasonImageUnavailable,
			}
		}

		must(pods.PutStatus(t.Context(), p))(t)
	}
}

// TestObjectMetrics checks that objects have the metrics of kube-state-metrics in a valid format, and only
// for callers that may read them.
func TestObjectMetrics(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeShop(t, s, c)
		put(t, s, "/v1/namespaces/other", `{}`, 201)
		put(t, s, "/v1/namespaces/other/configs/config", `{"spec":{"data":{"a":"b"}}}`, 201)
		read := func(token string) []string {
			got := sendRequest(s, nil, token, "GET", "/v1/metrics/objects")
			if got.Code != 200 {
				t.Fatalf("got %d %s, want 200", got.Code, got.Body)
			}

			return strings.Split(
				regexp.MustCompile(`uid="[^"]+",?`).ReplaceAllString(strings.TrimSpace(got.Body.String()), ""), "\n",
			)
		}

		all := read(must(createToken(s, "reader", []api.Rule{rule("*", "*", "read"), rule("", "*", "read")}))(t))
		for _, want := range []string{
			`kube_pod_info{namespace="shop",pod="web-0",node="w1",host_ip="10.0.0.5",pod_ip="10.244.0.2",created_by_kind="ReplicaSet",created_by_name="web-r1",host_network="false"} 1`,
			`kube_pod_owner{namespace="shop",pod="web-0",owner_kind="ReplicaSet",owner_name="web-r1",owner_is_controller="true"} 1`,
			`kube_replicaset_owner{namespace="shop",replicaset="web-r1",owner_kind="Deployment",owner_name="web",owner_is_controller="true"} 1`,
			`kube_pod_status_phase{namespace="shop",pod="web-0",phase="Running"} 1`,
			`kube_pod_status_phase{namespace="shop",pod="web-0",phase="Failed"} 0`,
			`kube_pod_status_phase{namespace="shop",pod="web-2",phase="Failed"} 1`,
			`kube_pod_container_status_restarts_total{namespace="shop",pod="web-0",container="main"} 2`,
			`kube_pod_container_status_last_terminated_reason{namespace="shop",pod="web-0",container="main",reason="OOMKilled"} 1`,
			`kube_pod_container_status_waiting_reason{namespace="shop",pod="web-1",container="main",reason="ImagePullBackOff"} 1`,
			`kube_pod_container_resource_requests{namespace="shop",pod="web-0",container="main",node="w1",resource="cpu",unit="core"} 0.25`,
			`kube_pod_container_resource_limits{namespace="shop",pod="web-0",container="main",node="w1",resource="memory",unit="byte"} 1.34217728e+08`,
			`kube_deployment_spec_replicas{namespace="shop",deployment="web"} 3`,
			`kube_deployment_status_replicas_available{namespace="shop",deployment="web"} 0`,
			`kube_deployment_labels{namespace="shop",deployment="web",label_app_kubernetes_io_name="web",label_team="shop"} 1`,
			`kube_node_status_condition{node="w1",condition="Ready",status="true"} 1`,
			`kube_node_status_allocatable{node="w1",resource="memory",unit="byte"} 4.294967296e+09`,
			`kube_resourcequota{namespace="shop",resourcequota="quota",resource="requests.cpu",type="hard"} 4`,
			`kube_configmap_info{namespace="other",configmap="config"} 1`,
		} {
			if !slices.Contains(all, want) {
				t.Errorf("no line %s", want)
			}
		}

		checkTextFormat(t, all)

		if t.Failed() {
			t.Log(strings.Join(all, "\n"))
		}

		shop := read(must(createToken(s, "shop", []api.Rule{rule("shop", "pods apps", "read")}))(t))
		text := strings.Join(shop, "\n")
		if !strings.Contains(text, `pod="web-0"`) || strings.Contains(text, `"other"`) ||
			strings.Contains(text, "kube_node_info{") || strings.Contains(text, "kube_configmap_info{") {
			t.Errorf("a token for pods and apps of one namespace reads\n%s", text)
		}

		none := must(createToken(s, "none", []api.Rule{rule("shop", "services", "read")}))(t)
		if got := sendRequest(s, nil, none, "GET", "/v1/metrics/objects"); got.Code != 403 {
			t.Errorf("a token without pods: %d %s, want 403", got.Code, got.Body)
		}
	})
}

// checkTextFormat checks that all lines have the text format of Prometheus, that each metric has one
// description before its samples, and that no sample occurs twice.
func checkTextFormat(t *testing.T, lines []string) {
	t.Helper()
	sample := regexp.MustCompile(`^([a-z_]+)(\{([a-zA-Z_][a-zA-Z0-9_]*="([^"\\]|\\.)*",?)*\}) [0-9.e+-]+$`)

	described := map[string]bool{}
	seen := map[string]bool{}
	current := ""
	for _, line := range lines {
		if rest, ok := strings.CutPrefix(line, "# HELP "); ok {
			current, _, _ = strings.Cut(rest, " ")
			if described[current] {
				t.Errorf("metric %s is described twice", current)
			}

			described[current] = true
			continue
		}

		if strings.HasPrefix(line, "# TYPE "+current+" ") {
			continue
		}

		m := sample.FindStringSubmatch(line)
		if m == nil || m[1] != current || seen[m[1]+m[2]] {
			t.Errorf("invalid, misplaced or repeated: %s", line)
			continue
		}

		seen[m[1]+m[2]] = true
	}
}

// TestScrapeTargets checks what Prometheus finds, and that it never gets an empty list because of an error.
func TestScrapeTargets(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		reader := must(createToken(s, "reader", []api.Rule{rule("*", "*", "read"), rule("", "*", "read")}))(t)

		shop := must(createToken(s, "shop", []api.Rule{rule("shop", "pods", "read")}))(t)
		other := must(createToken(s, "other", []api.Rule{rule("other", "services", "read")}))(t)
		read := func(token, query string) (targets []monitoring.ScrapeTarget) {
			t.Helper()

			got := sendRequest(s, nil, token, "GET", "/v1/prometheus/targets"+query)
			if err := json.Unmarshal(got.Body.Bytes(), &targets); got.Code != 200 || err != nil || targets == nil {
				t.Fatalf("got %d %s (error %v), want a list", got.Code, got.Body, err)
			}

			return targets
		}
		if got := read(reader, ""); len(got) != 0 {
			t.Errorf("an empty cluster has the targets %v", got)
		}

		makeShop(t, s, c)

		want := monitoring.ScrapeTarget{
			Targets: []string{"10.244.0.2:9102"},
			Labels: map[string]string{
				"instance":                           "10.244.0.2:9102",
				"__metrics_path__":                   "/actuator/prometheus",
				"__meta_clusterd_namespace":          "shop",
				"__meta_clusterd_pod":                "web-0",
				"__meta_clusterd_container":          "exporter",
				"__meta_clusterd_port":               "metrics",
				"__meta_clusterd_node":               "w1",
				"__meta_clusterd_app":                "web",
				"__meta_clusterd_revision":           "r1",
				"__meta_clusterd_ready":              "true",
				"__meta_clusterd_label_team":         "shop",
				"__meta_clusterd_label_metrics_path": "actuator/prometheus",
			},
		}
		for _, token := range []string{reader, shop} { // the other pods do not run, and the other port is UDP
			if got := read(token, ""); len(got) != 2 || !reflect.DeepEqual(got[0], want) {
				t.Errorf("got the targets %v, want %v and the port http", got, want)
			}
		}

		want.Targets = []string{"example.com"}
		want.Labels["__scheme__"] = "https"
		want.Labels["__metrics_path__"] = "/v1/namespaces/shop/pods/web-0/proxy/9102/actuator/prometheus"
		if got := read(reader, "?through=api"); len(got) != 2 || !reflect.DeepEqual(got[0], want) {
			t.Errorf("got the targets %v through the API, want %v and the port http", got, want)
		}

		pods := client.Of(c, api.Pods)
		pod := must(pods.Get(t.Context(), "shop", "web-0"))(t)
		pod.Meta.Labels["metrics_path"] = "a/../../../../../../../nodes/w1/metrics"
		must(pods.Put(t.Context(), pod))(t)

		got := read(reader, "?through=api")[0].Labels["__metrics_path__"]
		if got != "/v1/namespaces/shop/pods/web-0/proxy/9102/nodes/w1/metrics" {
			t.Errorf("the label of a pod leads Prometheus to %s, which is not the pod", got)
		}

		node := monitoring.ScrapeTarget{
			Targets: []string{"example.com"},
			Labels: map[string]string{
				"instance":             "w1",
				"__scheme__":           "https",
				"__metrics_path__":     "/v1/nodes/w1/metrics",
				"__meta_clusterd_node": "w1",
			},
		}
		if got := read(reader, "?role=node"); len(got) != 1 || !reflect.DeepEqual(got[0], node) {
			t.Errorf("got the nodes %v, want %v", got, node)
		}

		for _, test := range []struct {
			token, query string
			code         int
		}{
			{other, "", 403}, {shop, "?role=node", 403}, {reader, "?role=pods", 400}, {reader, "?through=API", 400},
			{reader, "?namespace=shop", 400}, {"", "", 401},
		} {
			got := sendRequest(s, nil, test.token, "GET", "/v1/prometheus/targets"+test.query)
			if got.Code != test.code {
				t.Errorf("%q with another token or parameter: %d %s, want %d",
					test.query, got.Code, got.Body, test.code)
			}
		}
	})
}

// TestPodProxy checks that a GET request reaches a pod only with the permission to connect to it, and that
// no credential, cookie or redirect passes.
func TestPodProxy(t *testing.T) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}
	c := startTLS(t, Config{Tunnels: tunnels})
	put(t, c.Server, "/v1/namespaces/proxy", `{}`, 201)
	makeNode(t, c.system, "w1", "2", "1Gi")
	pod := &api.Pod{Meta: api.Meta{Namespace: "proxy", Name: "web"}, Spec: api.PodSpec{Node: "w1"}}
	pod.Spec.Container = api.Container{Image: "nginx:1"}
	pod = must(client.Of(c.system, api.Pods).Create(t.Context(), pod))(t)
	requests := make(chan *http.Request, 1)
	tunnels.connect(t, "w1", http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		requests <- r

		for name, value := range map[string]string{
			"Set-Cookie":             "a=b",
			"Location":               "/v1/secrets",
			"Clusterd-Revision":      "1",
			"Content-Type":           "text/html",
			"Service-Worker-Allowed": "/",
		} {
			w.Header().Set(name, value)
		}

		w.WriteHeader(302)
		fmt.Fprint(w, "<script>")
	}))

	path := "/v1/namespaces/proxy/pods/web/proxy/9102/"
	for _, verb := range []string{"read", "logs", "exec"} {
		token := must(createToken(c.Server, verb, []api.Rule{rule("proxy", "pods", verb)}))(t)
		if got := sendRequest(c.Server, nil, token, "GET", path); got.Code != 403 {
			t.Errorf("with the permission to %s: %d %s, want 403", verb, got.Code, got.Body)
		}
	}

	r := httptest.NewRequest("GET", path+"a%2Fb/metrics?x=1&port=22", nil)
	r.Header = http.Header{
		"Authorization": {
			"Bearer " + must(createToken(c.Server, "connect", []api.Rule{rule("proxy", "pods", "connect")}))(t),
		},
		"Cookie":                              {"session=1"},
		"Proxy-Authorization":                 {"Basic x"},
		"X-Api-Key":                           {"x"},
		"Connection":                          {"Upgrade, X-Api-Key"},
		"Upgrade":                             {"websocket"},
		"Te":                                  {"trailers"},
		"Accept":                              {"text/plain"},
		"User-Agent":                          {"Prometheus/2.42.0"},
		"X-Prometheus-Scrape-Timeout-Seconds": {"10"},
		"Accept-Encoding":                     {"gzip"},
	}
	w := httptest.NewRecorder()
	c.ServeHTTP(w, r)

	if w.Code != 302 || w.Body.String() != "<script>" {
		t.Fatalf("got %d %s, want the pod's 302 and its body", w.Code, w.Body)
	}

	got := <-requests
	q := got.URL.Query()
	if got.URL.Path != "/v1/pods/"+pod.Meta.UID+"/proxy" || q.Get("port") != "9102" ||
		q.Get("path") != "/a%2Fb/metrics?x=1&port=22" || len(q["port"]) != 1 {
		t.Errorf("the agent received %s", got.URL)
	}

	want := http.Header{
		"Accept":                              {"text/plain"},
		"User-Agent":                          {"Prometheus/2.42.0"},
		"X-Prometheus-Scrape-Timeout-Seconds": {"10"},
		"Accept-Encoding":                     {"gzip"},
	}
	got.Header.Del("Connection") // of the tunnel

	if !reflect.DeepEqual(got.Header, want) {
		t.Errorf("the agent received the headers %v, want %v", got.Header, want)
	}

	for _, name := range []string{"Set-Cookie", "Location", "Service-Worker-Allowed"} {
		if value := w.Header().Get(name); value != "" {
			t.Errorf("the caller received the header %s: %s", name, value)
		}
	}

	h := w.Header()
	if h.Get("Content-Security-Policy") != "sandbox" || h.Get("Content-Type") != "text/html" ||
		h.Get("Clusterd-Revision") == "1" {
		t.Errorf("the caller received the headers %v", h)
	}
}
