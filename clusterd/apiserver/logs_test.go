package apiserver

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// TestLogsOfDeletedPods checks that logs of deleted pods are found on the nodes, only with the permission
// for their namespace, and that nodes without a response are named.
func TestLogsOfDeletedPods(t *testing.T) {
	tunnels := &fakeTunnels{nodes: map[string]*http.Client{}}

	c := startTLS(t, Config{Tunnels: tunnels})
	for _, ns := range []string{"shop", "other"} {
		put(t, c.Server, "/v1/namespaces/"+ns, `{}`, 201)
	}

	for _, node := range []string{"w1", "w2", "w3"} {
		makeNode(t, c.system, node, "2", "1Gi")
	}

	now := time.Now().Add(time.Second)

	kept := map[string][]api.PodLog{
		"w1": {
			{Namespace: "shop", Pod: "web-1", UID: "older", App: "web", CreatedAt: now},
			{Namespace: "other", Pod: "api-1", UID: "api", App: "api", CreatedAt: now},
		},
		"w2": {
			{Namespace: "shop", Pod: "web-1", UID: "newer", App: "web", CreatedAt: now.Add(time.Minute)},
			{Namespace: "shop", Pod: "web-9", UID: "previous-namespace", App: "web", CreatedAt: now.Add(-time.Hour)},
		},
	}
	for node, logs := range kept {
		mux := http.NewServeMux()
		mux.HandleFunc("GET /v1/logs", func(w http.ResponseWriter, r *http.Request) {
			if got := c.userQueue.Stats().InUse; got != 0 {
				t.Errorf("%d slots of flow control are in use while a node is asked, want 0", got)
			}

			out := api.PodLogs{}
			for _, l := range logs {
				q := r.URL.Query()
				hasPod := !q.Has("pod") || q.Get("pod") == l.Pod
				hasUID := !q.Has("uid") || q.Get("uid") == l.UID

				if l.Namespace == q.Get("namespace") && hasPod && hasUID {
					out.Items = append(out.Items, l)
				}
			}

			if err := json.NewEncoder(w).Encode(out); err != nil {
				t.Error(err)
			}
		})
		mux.HandleFunc("GET /v1/pods/{uid}/logs", func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, "%s on %s, tail %s", r.PathValue("uid"), node, r.URL.Query().Get("tail"))
		})
		tunnels.connectInProcess(node, mux)
	}

	shop := must(createToken(c.Server, "shop", []api.Rule{rule("shop", "pods", "logs")}))(t)
	reader := must(createToken(c.Server, "reader", []api.Rule{rule("*", "*", "read")}))(t)
	for _, test := range []struct {
		token, path string
		code        int
		want        string
	}{
		{shop, "shop/pods/web-1/logs?tail=5", 200, "newer on w2, tail 5"},
		{shop, "shop/pods/web-1/logs?uid=older", 200, "older on w1"},
		{shop, "shop/pods/web-1/logs?uid=older&node=w2", 404, "no node has its log"},
		{shop, "shop/pods/web-2/logs", 404, "not found, and no node has its log. Not reachable: w3"},
		{shop, "shop/pods/web-9/logs", 404, "no node has its log"},
		{shop, "shop/pods/api-1/logs", 404, "no node has its log"},
		{shop, "shop/pods/web-1/logs?uid=api", 404, "no node has its log"},
		{shop, "other/pods/api-1/logs", 403, "only in namespace shop"},
		{shop, "other/logs", 403, "only in namespace shop"},
		{reader, "shop/pods/web-1/logs", 403, "may not"},
		{reader, "shop/logs", 403, "may not"},
		{shop, "shop/logs", 200, `"unreachable":["w3"]`},
	} {
		t.Run(test.path, func(t *testing.T) {
			got := sendRequest(c.Server, nil, test.token, "GET", "/v1/namespaces/"+test.path)
			if got.Code != test.code || !strings.Contains(got.Body.String(), test.want) {
				t.Errorf("got %d %s, want %d %s", got.Code, got.Body, test.code, test.want)
			}
		})
	}

	var list api.PodLogs

	err := json.Unmarshal(sendRequest(c.Server, nil, shop, "GET", "/v1/namespaces/shop/logs").Body.Bytes(), &list)
	if err != nil {
		t.Fatal(err)
	}

	if len(list.Items) != 2 || list.Items[0].UID != "newer" || list.Items[0].Node != "w2" ||
		list.Items[1].UID != "older" {
		t.Errorf("the list of logs is %+v, want those of newer and older", list.Items)
	}
}
