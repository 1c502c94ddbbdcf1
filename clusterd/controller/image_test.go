package controller

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/health"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/imagearchive/archivetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
)

// agentTunnels lets the API server call the agents of simulated nodes.
type agentTunnels struct {
	mu     sync.Mutex
	agents map[string]http.Handler
}

func (*agentTunnels) ServeUpgrade(http.ResponseWriter, *http.Request, string) {}

func (a *agentTunnels) Client(node string) (*http.Client, error) {
	if !slices.Contains(a.Connected(), node) {
		return nil, errors.New("not connected")
	}

	return &http.Client{Transport: a}, nil
}

func (a *agentTunnels) Connected() []string {
	a.mu.Lock()
	defer a.mu.Unlock()

	return slices.Collect(maps.Keys(a.agents))
}

func (a *agentTunnels) RoundTrip(r *http.Request) (*http.Response, error) {
	a.mu.Lock()
	agent := a.agents[r.Host]
	a.mu.Unlock()

	if agent == nil {
		return nil, errors.New("disconnected")
	}

	w := httptest.NewRecorder()
	agent.ServeHTTP(w, r)

	return w.Result(), nil
}

// imageNode is a simulated node that the API server can reach.
type imageNode struct {
	*hollow.Node
	powerOff func()
}

func (tc *testCluster) startImageNode(name string) imageNode {
	tc.t.Helper()

	created, err := client.Of(tc.client, api.Nodes).Create(tc.ctx, &api.Node{Meta: api.Meta{Name: name}})
	if err != nil {
		tc.t.Fatal(err)
	}

	own := client.InProcess(tc.server.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: name}))
	node := hollow.New(hollow.Config{Name: name, Client: own, Subnet: netip.MustParsePrefix(created.Effective.Subnet)})
	agent := node.Agent()
	ctx, cancel := context.WithCancel(tc.ctx)

	var running sync.WaitGroup

	running.Go(func() { _ = agent.Run(ctx) }) // it ends only with its context

	tc.tunnels.mu.Lock()
	tc.tunnels.agents[name] = agent.Handler()
	tc.tunnels.mu.Unlock()

	tc.signals.set(name, health.GossipAlive, agentConnected)
	tc.waitFor(name+" is ready", time.Minute, func() bool { return tc.getVerdict(name) == api.VerdictReady })

	return imageNode{node, func() {
		cancel()
		running.Wait()
		tc.signals.set(name, health.GossipDead, agentDisconnected)

		tc.tunnels.mu.Lock()
		defer tc.tunnels.mu.Unlock()

		delete(tc.tunnels.agents, name)
	}}
}

func (tc *testCluster) loadImage(name, code string) (response string) {
	tc.t.Helper()

	resp, err := tc.client.Do(tc.ctx, client.Request{
		Method: http.MethodPost,
		Path:   client.Path(api.Images.Info(), tc.ns, ""),
		Stream: bytes.NewReader(archivetest.Build(name, "base", code)),
	})
	if err != nil {
		tc.t.Fatal(err)
	}
	defer resp.Body.Close()

	got, err := io.ReadAll(resp.Body)
	if !strings.Contains(string(got), `{"status":"done"`) {
		tc.t.Fatalf("load %s: got %s (%v), want success", name, got, err)
	}

	return string(got)
}

func (tc *testCluster) listImages() []*api.Image {
	tc.t.Helper()

	images, _, err := client.Of(tc.client, api.Images).List(tc.ctx, "", nil)
	if err != nil {
		tc.t.Fatal(err)
	}

	return images
}

func (n imageNode) countImages(t *testing.T) int {
	images, err := n.Runtime.Images(t.Context())
	if err != nil {
		t.Fatal(err)
	}

	return len(images)
}

func TestFiftyReleasesLeaveFewImages(t *testing.T) {
	testkit.SkipIfRacing(t, "tests with fewer releases run the same goroutines")
	t.Parallel()

	runCluster(t, 0, nil, func(tc *testCluster) {
		node := tc.startImageNode("w1")
		defer node.powerOff()

		for n := range 50 {
			name := fmt.Sprint("web:commit-", n)
			tc.loadImage(name, name)

			spec := `{"image":"` + name + `","update":{"healthy_for":"0s"}}`
			tc.requirePhase(tc.rollOut("web", spec, time.Minute), api.RolloutComplete)
		}

		time.Sleep(clock.Notice(api.ImageRetention))

		// A day of virtual time would take too long.
		for _, image := range tc.listImages() {
			if !image.Status.UnusedSince.IsZero() {
				image.Status.UnusedSince = image.Status.UnusedSince.Add(-api.ImageRetention)

				if _, err := client.Of(tc.client, api.Images).PutStatus(tc.ctx, image); err != nil {
					t.Fatal(err)
				}
			}
		}

		app := tc.getApp("web")
		kept := max(len(app.Status.History)+1, 10) // by the history, or by their tags

		tc.waitFor("the node has only the images that are kept", 5*time.Minute, func() bool {
			return node.countImages(t) == kept && len(tc.listImages()) == kept && kept < 20
		})

		oldest := app.Status.History[len(app.Status.History)-1]
		declared := &client.Declared{Meta: app.Meta, Spec: oldest.Spec}

		app, err := client.Edit(tc.client, api.Apps).
			RestoreRollout(tc.ctx, declared, app.Meta.Generation, oldest.Number)
		if err != nil {
			t.Fatal(err)
		}

		tc.requirePhase(tc.waitForRollout("web", app.Meta.Generation, time.Minute), api.RolloutComplete)
	})
}

func TestImageOutlivesItsNodes(t *testing.T) {
	t.Parallel()

	runCluster(t, 0, nil, func(tc *testCluster) {
		tc.ns = "shop"
		tc.setNamespace(api.NamespaceSpec{})

		status := func() api.ImageStatus { return tc.listImages()[0].Status }
		isReadyOn := func(node string) func() bool {
			return func() bool {
				return slices.ContainsFunc(tc.listPods(), func(p *api.Pod) bool {
					return p.Spec.Node == node && p.Status.Ready
				})
			}
		}

		first := tc.startImageNode("w1")
		defer first.powerOff()

		tc.loadImage("web", "code")
		tc.rollOut("web", `{"image":"web"}`, time.Minute)

		second := tc.startImageNode("w2")
		defer second.powerOff()

		tc.waitFor("the new node has a copy", time.Minute, func() bool { return len(status().Nodes) == 2 })
		first.powerOff()
		tc.waitFor("the pod runs there", time.Minute, isReadyOn("w2"))
		second.powerOff()

		third := tc.startImageNode("w3")
		defer third.powerOff()

		tc.waitFor("the image is lost, and the pod says so", 10*time.Minute, func() bool {
			return status().IsLost() && slices.ContainsFunc(tc.listPods(), func(p *api.Pod) bool {
				return strings.Contains(p.Status.Message, "no live node has it")
			})
		})

		tc.loadImage("web", "code")
		tc.waitFor("the pod runs again", time.Minute, isReadyOn("w3"))

		for _, name := range []string{"w1", "w2"} {
			if err := client.Of(tc.client, api.Nodes).Delete(tc.ctx, "", name, ""); err != nil {
				t.Fatal(err)
			}
		}

		err := tc.client.Call(tc.ctx, http.MethodDelete, "/v1/namespaces/shop?force=true", nil, nil, nil)
		if err != nil {
			t.Fatal(err)
		}

		tc.waitFor("the images of the namespace are gone", 10*time.Minute, func() bool {
			return len(tc.listImages()) == 0 && third.countImages(t) == 0
		})
	})
}

func TestLoadNamesTheAppsThatKeepAnOlderDigest(t *testing.T) {
	t.Parallel()

	runCluster(t, 0, nil, func(tc *testCluster) {
		node := tc.startImageNode("w1")
		defer node.powerOff()

		tc.loadImage("web", "first")
		tc.rollOut("name", `{"image":"web"}`, time.Minute)
		tc.rollOut("tag", `{"image":"web:latest"}`, time.Minute)
		tc.rollOut("digest", `{"image":"`+tc.listImages()[0].Spec.Reference()+`"}`, time.Minute)

		want := `["app/` + tc.ns + `/name","app/` + tc.ns + `/tag"]`
		if got := tc.loadImage("web", "second"); !strings.Contains(got, want) {
			t.Errorf("got %s, want the apps %s", got, want)
		}
	})
}

func TestLaterTaintMovesAnImageWithoutLosingIt(t *testing.T) {
	t.Parallel()

	runCluster(t, 0, nil, func(tc *testCluster) {
		first := tc.startImageNode("w1")
		defer first.powerOff()

		tc.loadImage("web", "code")

		taint := map[string]api.NodeSpec{"spec": {Taints: map[string]string{"team": "other:no_execute"}}}
		if err := tc.client.Call(tc.ctx, http.MethodPut, "/v1/nodes/w1", nil, taint, nil); err != nil {
			t.Fatal(err)
		}

		time.Sleep(5 * time.Second)

		second := tc.startImageNode("w2")
		defer second.powerOff()

		tc.waitFor("only the node without the taint has the image", time.Minute, func() bool {
			status := tc.listImages()[0].Status
			return first.countImages(t) == 0 && fmt.Sprint(status.Nodes, status.Targets) == "[w2] []"
		})
	})
}

func TestReleasesGoOnInAFullQuota(t *testing.T) {
	t.Parallel()

	runCluster(t, 0, nil, func(tc *testCluster) {
		tc.ns = "shop"
		tc.setNamespace(api.NamespaceSpec{Quota: &api.Quota{Storage: "24Mi"}})

		node := tc.startImageNode("w1")
		defer node.powerOff()

		for n := range 4 {
			name := fmt.Sprint("web:", n)
			tc.loadImage(name, archivetest.NewSparseLayer(name, 10<<20))

			spec := `{"image":"` + name + `","update":{"healthy_for":"0s"}}`
			tc.requirePhase(tc.rollOut("web", spec, time.Minute), api.RolloutComplete)
			tc.waitFor("the previous pod is gone", time.Minute, func() bool { return len(tc.listPods()) == 1 })
		}

		tc.waitFor("the node and the usage have two releases", 10*time.Second, func() bool {
			ns, err := client.Of(tc.client, api.Namespaces).Get(tc.ctx, "", tc.ns)
			return err == nil && ns.Status.Used.Storage == "21Mi" && node.countImages(t) == 2
		})
	})
}

func TestSharedImageFollowsItsUsersInOtherNamespaces(t *testing.T) {
	t.Parallel()

	runCluster(t, 0, nil, func(tc *testCluster) {
		node := tc.startImageNode("w1")
		defer node.powerOff()

		expectUse := func(want api.ImageUse) {
			tc.waitFor(fmt.Sprintf("the use is %q", want), time.Minute, func() bool {
				return tc.listImages()[0].Status.Use == want
			})
		}

		tc.ns = ""
		tc.loadImage("web", "shared")

		tc.ns = "shop"
		tc.setNamespace(api.NamespaceSpec{})

		tc.rollOut("web", `{"image":"web"}`, time.Minute)
		expectUse(api.ImageInUse)

		tc.loadImage("other", "own")
		tc.rollOut("web", `{"image":"other"}`, time.Minute)
		expectUse(api.ImageInHistory)

		deleteAndWait(tc, api.Apps, tc.ns, "web")
		expectUse("")
	})
}
