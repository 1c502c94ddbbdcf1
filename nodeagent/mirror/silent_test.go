package mirror

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream/streamtest"
)

// newSlice returns a slice of the service web.
func newSlice(name string, pods ...api.Endpoint) *api.Endpoints {
	return &api.Endpoints{Meta: api.Meta{Name: name}, Spec: api.EndpointsSpec{Service: "web", Addresses: pods}}
}

// formatPods returns the nodes and states of the pods in a slice.
func formatPods(slice *api.Endpoints) string {
	var pods []string
	for _, e := range slice.Spec.Addresses {
		pods = append(pods, e.Node+" "+e.State())
	}

	return strings.Join(pods, ", ")
}

func TestAvoidSilent(t *testing.T) {
	type pods = []api.Endpoint

	off, on := api.Endpoint{Node: "off"}, api.Endpoint{Node: "on"}
	draining := api.Endpoint{Node: "on", Draining: true}
	fallback := api.Endpoint{Node: "on", Draining: true, Fallback: true}

	for name, tc := range map[string]struct {
		pods, otherSlice pods
		role             string
		isOfApp          bool
		want             string
	}{
		"another pod remains":      {pods: pods{off, on}, want: "on ready"},
		"it is in another slice":   {pods: pods{off}, otherSlice: pods{on}, want: ""},
		"no other pod":             {pods: pods{off, off}, want: "off ready, off ready"},
		"the other pod drains":     {pods: pods{off, draining}, want: "off ready, on draining"},
		"the other is a fallback":  {pods: pods{off, fallback}, want: "on not ready"},
		"primary":                  {pods: pods{off, on}, role: api.PodsPrimary, want: "off ready, on ready"},
		"standby":                  {pods: pods{off, on}, role: api.PodsStandby, want: "on ready"},
		"an app keeps its members": {pods: pods{off, on}, isOfApp: true, want: "off not ready, on ready"},
		"last ready pod of an app": {pods: pods{off, fallback}, isOfApp: true, want: "off ready, on not ready"},
	} {
		t.Run(name, func(t *testing.T) {
			slice := newSlice("web-0", tc.pods...)
			if tc.isOfApp {
				slice.Spec.Service, slice.Spec.App = "", "web"
			}

			ofOtherTeam := newSlice("web-0", on)
			ofOtherTeam.Meta.Namespace = "blog"

			all := map[string]savedService{
				"services//web":        {Service: &api.Service{Effective: api.ServiceSpec{Pods: tc.role}}},
				"endpoints//web-0":     {Endpoints: slice},
				"endpoints//web-1":     {Endpoints: newSlice("web-1", tc.otherSlice...)},
				"endpoints/blog/web-0": {Endpoints: ofOtherTeam},
			}
			before := formatPods(slice)

			got := before
			if avoided := avoidSilent(all, map[string]bool{"off": true})["endpoints//web-0"]; avoided != nil {
				got = formatPods(avoided)
			}

			if got != tc.want || formatPods(slice) != before {
				t.Errorf("got %q from the original %q, want %q from %q", got, formatPods(slice), tc.want, before)
			}
		})
	}
}

// peers is the network of a node, and the sink with the slice that the node uses.
type peers struct {
	mu      sync.Mutex
	off     string // the node that does not answer
	err     error
	probed  map[string]bool
	largest int // number of nodes in one probe
	slice   *api.Endpoints
}

func (p *peers) with(f func()) {
	p.mu.Lock()
	defer p.mu.Unlock()

	f()
}

func (p *peers) probe(_ context.Context, nodes []string) (map[string]bool, error) {
	p.mu.Lock()
	defer p.mu.Unlock()

	p.largest = max(p.largest, len(nodes))

	silent := map[string]bool{}
	for _, node := range nodes {
		p.probed[node] = true

		if node == p.off {
			silent[node] = true
		}
	}

	return silent, p.err
}

func (p *peers) Reset(_ []*api.Service, endpoints []*api.Endpoints, _ int64) {
	p.with(func() { p.slice = endpoints[0] })
}

func (p *peers) Service(api.WatchEvent[*api.Service]) {}

func (p *peers) Endpoints(event api.WatchEvent[*api.Endpoints]) {
	if event.Object != nil {
		p.with(func() { p.slice = event.Object })
	}
}

// startAgent runs the services of a node with a directory. Without reach, it finds no server.
func (p *peers) startAgent(
	t *testing.T, dir string,
) (server *streamtest.Server, reach func() (lose func()), stop func()) {
	server, objects := streamtest.New()
	services := NewServices(objects, dir, hclog.NewNullLogger(), p)
	services.Avoidance = Avoidance{Probe: p.probe, Sinks: []ServiceSink{p}, Path: filepath.Join(dir, "silent.json")}

	start := func(run func(context.Context) error) (stop func()) {
		var running sync.WaitGroup

		ctx, cancel := context.WithCancel(t.Context())
		running.Go(func() { _ = run(ctx) })

		return func() {
			cancel()
			running.Wait()
		}
	}

	return server, func() func() { return start(objects.Run) }, start(services.Run)
}

func putSlice(nodes ...string) string {
	slice := newSlice("web-0")
	for _, node := range nodes {
		slice.Spec.Addresses = append(slice.Spec.Addresses, api.Endpoint{Node: node})
	}

	return streamtest.Encode(nodestream.Endpoints, api.EventPut, slice)
}

func TestSilentNodeIsAvoidedWithoutAServer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const both, one = "w1 ready, w2 ready", "w1 ready"

		dir := t.TempDir()
		p := &peers{off: "w2", probed: map[string]bool{}}
		expect := func(when string, after time.Duration, want string) {
			t.Helper()
			time.Sleep(after)
			synctest.Wait()

			p.with(func() {
				if got := formatPods(p.slice); got != want {
					t.Fatalf("%s: got %q, want %q", when, got, want)
				}
			})
		}

		server, reach, stop := p.startAgent(t, dir)
		lose := reach()

		server.Send(putSlice("w1", "w2"), streamtest.Bookmark(3))
		server.Send(streamtest.Bookmark(4))
		expect("with a server", time.Minute, both)

		p.with(func() { p.err = errors.New("too many open files") })
		lose()
		expect("after failed probes", time.Minute, both)

		p.with(func() { p.err = nil })
		expect("without a server", 3*time.Second, one)

		stop()

		server, reach, stop = p.startAgent(t, dir)
		defer stop()

		expect("after a restart", 0, one)

		p.with(func() { p.off = "" })
		expect("the node is back", 3*time.Second, both)

		p.with(func() { p.off = "w2" })
		expect("the node is silent again", 3*time.Second, one)

		defer reach()()

		server.Send(putSlice("w1", "w2"), streamtest.Bookmark(5))
		server.Send(putSlice("w1", "w2", "w3"), streamtest.Bookmark(6))
		expect("the server has not noticed yet", time.Minute, "w1 ready, w3 ready")

		server.Send(putSlice("w2"), streamtest.Bookmark(7))
		expect("only the silent node is left", 0, "w2 ready")

		server.Send(putSlice("w1"), streamtest.Bookmark(8))
		expect("the server has removed the pod", time.Minute, one)

		server.Send(putSlice("w1", "w2"), streamtest.Bookmark(9))
		expect("the server trusts the node again", time.Minute, both)
	})
}

func TestProbesOfManyNodesAreSpread(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		nodes := map[string]bool{}
		for i := range 2*maxProbes + 1 {
			nodes[fmt.Sprint("w", i)] = true
		}

		p := &peers{probed: map[string]bool{}}
		server, reach, stop := p.startAgent(t, t.TempDir())
		lose := reach()

		server.Send(putSlice(slices.Collect(maps.Keys(nodes))...), streamtest.Bookmark(3))
		synctest.Wait()
		lose()
		time.Sleep(time.Minute)
		stop()

		if !maps.Equal(p.probed, nodes) || p.largest != maxProbes {
			t.Errorf("probed %d nodes, %d at once; want %d, %d", len(p.probed), p.largest, len(nodes), maxProbes)
		}
	})
}
