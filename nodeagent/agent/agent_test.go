package agent_test

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/tunnel"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// node is a simulated node with a pod of one container, and the address of its agent.
type node struct {
	*testing.T
	rt     *fake.Runtime
	client *client.Client
	pod    *api.Pod
	addr   string
}

// start runs a pod whose image has the given script.
func start(t *testing.T, script ...string) *node {
	t.Parallel()

	ctx, cancel := context.WithCancel(t.Context())

	srv, err := apiserver.Open(ctx, apiserver.Config{})
	if err != nil {
		t.Fatal(err)
	}

	ended := make(chan error, 2)
	go func() { ended <- srv.Run(ctx) }()
	c := client.InProcess(srv.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"}))
	n := &node{T: t, rt: fake.New(), client: c}
	n.rt.AddImage("script:1", fake.Image{Script: script})

	nodes := client.Of(c, api.Nodes)
	w1 := must(nodes.Create(ctx, &api.Node{Meta: api.Meta{Name: "w1"}}))
	must(nodes.PutPart(ctx, &api.Node{
		Meta:   api.Meta{Name: w1.Meta.Name},
		Status: api.NodeStatus{Health: api.NodeHealth{Verdict: api.VerdictReady}},
	}, "health"))

	a := hollow.New(hollow.Config{Name: "w1", Client: c, Runtime: n.rt, Logs: t.TempDir()}).Agent()
	go func() { ended <- a.Run(ctx) }()
	web := httptest.NewServer(a.Handler())
	n.addr = web.Listener.Addr().String()
	t.Cleanup(func() {
		web.CloseClientConnections()
		web.Close()
		cancel()

		for range 2 {
			if err := <-ended; err != nil {
				t.Error(err)
			}
		}

		srv.Close()
	})
	await(t, c, api.Nodes, func(o *api.Node) bool { return o.Status.Allocatable.Pods > 0 })
	n.pod = must(client.Of(c, api.Pods).Create(ctx, &api.Pod{
		Meta: api.Meta{Name: "web-1", Namespace: "default"},
		Spec: api.PodSpec{
			PodTemplate: api.PodTemplate{
				Container: api.Container{Image: "script:1"},
				Stop:      &api.Stop{GracePeriod: "1s"},
			},
		},
	}))
	must(c.Batch(ctx, []api.BatchWrite{
		{Bind: &api.Binding{Namespace: "default", Pod: "web-1", UID: n.pod.Meta.UID, Node: "w1"}},
	}))

	return n
}

// in returns the node for a subtest.
func (n *node) in(t *testing.T) *node {
	sub := *n
	sub.T = t

	return &sub
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}

	return v
}

// await waits until an object of a kind fulfils a condition.
func await[O api.Any](t *testing.T, c *client.Client, k *api.Kind[O], ok func(O) bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), testkit.Timeout)
	defer cancel()

	for ev, err := range client.Watch(ctx, client.Of(c, k), "", nil, 0) {
		if err != nil {
			t.Fatal(err)
		}

		if ev.Type == api.EventPut && ok(ev.Object) {
			return
		}
	}

	t.Fatalf("no object of kind %s fulfils the condition", k.Name)
}

func (n *node) awaitPod(ok func(api.PodStatus) bool) {
	n.Helper()
	await(n.T, n.client, api.Pods, func(p *api.Pod) bool { return ok(p.Status) })
}

func ready(st api.PodStatus) bool { return st.Ready }

func (n *node) get(path string) (string, int) {
	n.Helper()

	resp, err := http.Get("http://" + n.addr + "/v1/pods/" + n.pod.Meta.UID + path)
	if err != nil {
		n.Fatal(err)
	}
	defer resp.Body.Close()

	return string(must(io.ReadAll(resp.Body))), resp.StatusCode
}

func TestLogs(t *testing.T) {
	n := start(t, "print=one", "warn=two", "print=three", "forever")
	n.awaitPod(ready)
	testkit.Eventually(t, "the container has printed all lines", func() bool {
		log, _ := n.get("/logs")
		return strings.Contains(log, "three")
	})

	for path, want := range map[string]string{
		"/logs":                   "one\ntwo\nthree\n",
		"/logs?tail=1":            "three\n",
		"/logs?tail=0":            "",
		"/logs?since=1h":          "one\ntwo\nthree\n",
		"/logs?container=main":    "one\ntwo\nthree\n",
		"/logs?since=" + stamp(1): "",
	} {
		t.Run(path, func(t *testing.T) {
			if got, code := n.in(t).get(path); code != 200 || got != want {
				t.Errorf("%s = %d %q, want 200 %q", path, code, got, want)
			}
		})
	}

	got, _ := n.get("/logs?timestamps=true&tail=1")
	if !strings.HasSuffix(got, " three\n") || !strings.HasPrefix(got, "20") {
		t.Errorf("with timestamps: %q, want a time and three", got)
	}

	for path, want := range map[string]string{
		"/logs?container=nope":                           `no container \"nope\" that has run on this node: it has main`,
		"/logs?container=..":                             `no container \"..\"`,
		"/logs?container=../" + n.pod.Meta.UID + "/main": "no container",
		"/logs?tail=x":                                   "a number of lines",
		"/logs?since=then":                               "a duration such as 5m",
		"/logs?follow=perhaps":                           "true or false",
		"/logs?previous=true":                            "no previous run",
	} {
		t.Run(path, func(t *testing.T) {
			if got, code := n.in(t).get(path); code < 400 || !strings.Contains(got, want) {
				t.Errorf("%s = %d %s, want an error with %q", path, code, got, want)
			}
		})
	}
}

func stamp(hours int) string {
	return time.Now().Add(time.Duration(hours) * time.Hour).UTC().Format(time.RFC3339)
}

// Following a log continues with the next run and ends with the pod.
func TestLogsFollowRestarts(t *testing.T) {
	n := start(t, "print=begin", "listen", "on-term=0", "forever")
	n.awaitPod(ready)
	resp := must(http.Get("http://" + n.addr + "/v1/pods/" + n.pod.Meta.UID + "/logs?follow=true"))
	defer resp.Body.Close()

	lines := bufio.NewScanner(resp.Body)
	if !lines.Scan() || lines.Text() != "begin" {
		t.Fatalf("first line is %q, want begin", lines.Text())
	}

	n.rt.Crash(n.pod.Meta.UID+".main.0", 1)

	if !lines.Scan() || lines.Text() != "begin" {
		t.Fatalf("line after the restart is %q (error %v), want begin", lines.Text(), lines.Err())
	}

	if got, code := n.get("/logs?previous=true"); code != 200 || got != "begin\n" {
		t.Errorf("log of the previous run: %d %q, want 200 and the line begin", code, got)
	}

	if got, code := n.get("/logs?since=1h"); code != 200 || got != "begin\nbegin\n" {
		t.Errorf("log of the last hour: %d %q, want 200 and the lines of both runs", code, got)
	}

	if err := client.Of(n.client, api.Pods).Delete(t.Context(), "default", "web-1", ""); err != nil {
		t.Fatal(err)
	}

	if lines.Scan() || lines.Err() != nil {
		t.Errorf("after the pod's end: line %q, error %v, want the end of the stream", lines.Text(), lines.Err())
	}

	n.awaitPod(func(st api.PodStatus) bool { return st.Phase.HasEnded() })

	if got, code := n.get("/logs?tail=1"); code != 200 || got != "begin\n" {
		t.Errorf("the log of a pod that ended: %d %q, want 200 and the line begin", code, got)
	}

	for query, want := range map[string]int{
		"namespace=default": 1, "namespace=default&pod=web-1": 1, "namespace=default&uid=" + n.pod.Meta.UID: 1,
		"": 0, "namespace=shop": 0, "namespace=default&pod=web-2": 0, "namespace=default&app=web": 0,
	} {
		t.Run(query, func(t *testing.T) {
			resp := must(http.Get("http://" + n.addr + "/v1/logs?" + query))
			var logs api.PodLogs
			err := json.NewDecoder(resp.Body).Decode(&logs)
			resp.Body.Close()

			isOther := func(l api.PodLog) bool { return l.Pod != "web-1" || !l.CreatedAt.Equal(n.pod.Meta.CreatedAt) }
			if err != nil || len(logs.Items) != want || slices.ContainsFunc(logs.Items, isOther) {
				t.Errorf("the list of logs for %q is %+v (%v), want %d", query, logs, err, want)
			}
		})
	}
}

// The log of an init container can be read. Following it ends when the container ends.
func TestLogsOfInit(t *testing.T) {
	n := start(t, "listen", "forever")
	n.rt.AddImage("migrate:1", fake.Image{Script: []string{"print=migrated"}})
	n.pod = must(client.Of(n.client, api.Pods).Create(t.Context(), &api.Pod{
		Meta: api.Meta{Name: "web-2", Namespace: "default"},
		Spec: api.PodSpec{PodTemplate: api.PodTemplate{
			Container: api.Container{Image: "script:1"},
			Init:      []api.Init{{Name: "migrate", Image: "migrate:1"}},
			Stop:      &api.Stop{GracePeriod: "1s"},
		}},
	}))
	must(n.client.Batch(t.Context(), []api.BatchWrite{
		{Bind: &api.Binding{Namespace: "default", Pod: "web-2", UID: n.pod.Meta.UID, Node: "w1"}},
	}))
	await(t, n.client, api.Pods, func(p *api.Pod) bool { return p.Meta.Name == "web-2" && p.Status.Ready })

	if got, code := n.get("/logs?container=migrate&follow=true"); code != 200 || got != "migrated\n" {
		t.Errorf("log = %d %q, want 200 and migrated", code, got)
	}
}

// session runs a command and returns its output and exit status.
func (n *node) session(query, stdin string) (out, errOut string, exit tunnel.Exit, err error) {
	n.Helper()
	conn := must(net.Dial("tcp", n.addr))
	r := must(http.NewRequest(http.MethodPost, "http://"+n.addr+"/v1/pods/"+n.pod.Meta.UID+"/exec?"+query, nil))

	up, err := tunnel.Upgrade(n.Context(), conn, r, tunnel.ExecProtocol)
	if err != nil {
		return "", "", exit, err
	}
	defer up.Close()

	f := tunnel.NewFrames(up)

	// Writes fail if the command has ended and the agent has closed the connection. Its output can still be read.
	writeErr := errors.Join(
		f.Write(tunnel.FrameStdin, []byte(stdin)),
		f.WriteJSON(tunnel.FrameResize, tunnel.Size{Cols: 100, Rows: 40}),
		f.Write(tunnel.FrameCloseStdin, nil),
	)

	for {
		kind, data, err := f.Read()
		if err != nil {
			n.Fatalf("read the output: %v", errors.Join(err, writeErr))
		}

		switch kind {
		case tunnel.FrameStdout:
			out += string(data)
		case tunnel.FrameStderr:
			errOut += string(data)
		case tunnel.FrameExit:
			return out, errOut, exit, json.Unmarshal(data, &exit)
		}
	}
}

func TestExec(t *testing.T) {
	n := start(t, "forever")
	n.awaitPod(ready)

	for query, want := range map[string]string{
		"command=echo&command=a&command=b":                           "a b\n//0",
		"command=/toolbox&command=warn%3Doops&command=exit%3D3":      "/oops\n/3",
		"command=/toolbox&command=oom":                               "//137 a process in container main was killed",
		"command=cat&stdin=true":                                     "typed//0",
		"command=cat":                                                "//0",
		"command=/toolbox&command=size&tty=true":                     "100x40\n//0",
		"command=nosuch":                                             "//127 cannot start",
		"command=true&container=main":                                "//0",
		"command=/toolbox&command=print%3Da&command=warn%3Db&tty=no": "tty must be true or false, got \"no\"",
		"":                          "command must be the program",
		"command=ls&container=nope": "no container \"nope\" that has run on this node: it has main",
	} {
		t.Run(query, func(t *testing.T) {
			out, errOut, exit, err := n.in(t).session(query, "typed")
			got := fmt.Sprintf("%s/%s/%d", out, errOut, exit.Code)
			if exit.MissingProgram != (query == "command=nosuch") {
				t.Errorf("%s: MissingProgram is %t, want true only for nosuch", query, exit.MissingProgram)
			}

			if exit.Error != "" {
				got += " " + exit.Error
			}

			if err != nil {
				got = err.Error()
			}

			if !strings.Contains(got, want) {
				t.Errorf("%s: got %q, want %q", query, got, want)
			}
		})
	}

	if body, code := n.post("/exec?command=ls"); code != 400 || !strings.Contains(body, "upgrade") {
		t.Errorf("without an upgrade: %d %s, want 400 and a request to upgrade", code, body)
	}
}

func (n *node) post(path string) (string, int) {
	n.Helper()
	resp := must(http.Post("http://"+n.addr+"/v1/pods/"+n.pod.Meta.UID+path, "", nil))
	defer resp.Body.Close()

	return string(must(io.ReadAll(resp.Body))), resp.StatusCode
}

// Pods that wait for an image start immediately when it is loaded.
func TestLoadedImageStartsWaitingPods(t *testing.T) {
	n := start(t, "forever")
	must(client.Of(n.client, api.Pods).Create(t.Context(), &api.Pod{
		Meta: api.Meta{Name: "web-2", Namespace: "default"},
		Spec: api.PodSpec{PodTemplate: api.PodTemplate{Container: api.Container{Image: "missing:1"}}},
	}))
	uid := must(client.Of(n.client, api.Pods).Get(t.Context(), "default", "web-2")).Meta.UID
	must(n.client.Batch(t.Context(), []api.BatchWrite{
		{Bind: &api.Binding{Namespace: "default", Pod: "web-2", UID: uid, Node: "w1"}},
	}))
	n.awaitPod(func(st api.PodStatus) bool { return st.Reason == "image_unavailable" })

	archive := archivetest.Build("missing:1")
	image := &api.Image{
		Meta: api.Meta{Name: "missing", Namespace: "default"},
		Spec: must(imagearchive.Read(bytes.NewReader(archive), int64(len(archive)), nil))[0].Spec,
	}

	target := "http://" + n.addr + "/v1/images?reference=" + api.NameOnNodes(image)
	resp := must(http.DefaultClient.Do(must(http.NewRequest(http.MethodPut, target, bytes.NewReader(archive)))))
	resp.Body.Close()

	if resp.StatusCode != http.StatusNoContent {
		t.Fatalf("loading = %s, want 204", resp.Status)
	}

	must(client.Of(n.client, api.Images).Create(t.Context(), image)) // last, as in a load
	await(t, n.client, api.Pods, func(p *api.Pod) bool { return p.Meta.Name == "web-2" && p.Status.Ready })
	resp = must(http.Get("http://" + n.addr + "/v1/images"))
	defer resp.Body.Close()

	if body := string(must(io.ReadAll(resp.Body))); !strings.Contains(body, api.NameOnNodes(image)) ||
		!strings.Contains(body, "script:1") {
		t.Errorf("images = %s, want the loaded one and script:1", body)
	}
}
