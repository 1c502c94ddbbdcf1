//go:build linux && long

package machinetest

import (
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// BenchmarkOverheadRoutes compares the CPU time of agent and edge for one endpoint change in a cluster with 2,000
// routes and services, and in one with 10.
func BenchmarkOverheadRoutes(b *testing.B) {
	small := startRouteCluster(b, "few", 10)
	large := startRouteCluster(b, "many", 2000)

	testkit.CompareWithFloor(b, "cpu-ms", 1.5,
		func() float64 { return small.measureChange(b) },
		func() float64 { return large.measureChange(b) })
}

// routeCluster has one node, the apps blue and green, and the routes r0, r1 and so on, each with its own service.
type routeCluster struct {
	api     *client.Client
	node    string // address
	daemons []int  // agent and edge
}

func startRouteCluster(b *testing.B, name string, routes int) routeCluster {
	const writers = 10 // as many as Terraform has

	c := startClusterWith(b, name, 1, 1)
	c.loadImages(b, "nginx-1.0")

	r := routeCluster{api: c.newClient(b, 0), node: nodeAddress(c.nodes(b), "w1")}
	b.Cleanup(r.api.Close)

	for _, app := range []string{"blue", "green"} {
		script := "cd /tmp; echo -n " + app + " >index.html; exec httpd -f"

		err := c.put("/v1/namespaces/default/apps/"+app, fmt.Sprintf(`{"kind": "App", "meta": {"name": %q}, "spec": {
			"image": "nginx:1.0", "cpu": "10m", "replicas": 1, "ports": {"http": "80"}, "command": ["sh", "-c", %q],
			"stop": {"grace_period": "1s"}}}`, app, script))
		if err != nil {
			b.Fatal(err)
		}

		r.putService(b, app, app)
		r.putRoute(b, app)
		r.waitForApp(b, app, app)
	}

	var wg sync.WaitGroup

	for first := range writers {
		wg.Go(func() {
			for i := first; i < routes && !b.Failed(); i += writers {
				r.putService(b, fmt.Sprint("r", i), "blue")
				r.putRoute(b, fmt.Sprint("r", i))
			}
		})
	}

	wg.Wait()

	for i := range routes {
		r.waitForApp(b, fmt.Sprint("r", i), "blue")
	}

	testkit.Eventually(b, "all routes have a certificate", func() bool {
		return !slices.ContainsFunc(
			get(b, c, api.Routes),
			func(r *api.Route) bool { return r.Status.Certificate == nil },
		)
	})

	r.daemons = append(c.findParts(b, "w1", "agent"), processes(b, "nodeagent edge ", "/"+name+"/w1/edge")...)
	if len(r.daemons) != 2 {
		b.Fatalf("got the processes %v, want an agent and an edge", r.daemons)
	}

	return r
}

func (r routeCluster) putService(b *testing.B, name, app string) {
	service := &api.Service{
		Meta: api.Meta{Namespace: api.DefaultNamespace, Name: name},
		Spec: api.ServiceSpec{App: app, Ports: map[string]api.ServicePort{"http": {Port: 80}}},
	}
	if _, err := client.Of(r.api, api.Services).Put(b.Context(), service); err != nil {
		b.Error(err)
	}
}

func (r routeCluster) putRoute(b *testing.B, name string) {
	route := &api.Route{
		Meta: api.Meta{Namespace: api.DefaultNamespace, Name: name},
		Spec: api.RouteSpec{Hosts: []string{name + ".test"}, Service: name, HTTP: api.HTTPAllow},
	}
	if _, err := client.Of(r.api, api.Routes).Put(b.Context(), route); err != nil {
		b.Error(err)
	}
}

// waitForApp waits until a pod of an app answers the requests for a route.
func (r routeCluster) waitForApp(b *testing.B, route, app string) {
	testkit.EventuallyNoError(b, "app "+app+" answers for route "+route, func() error {
		req, err := http.NewRequestWithContext(b.Context(), http.MethodGet, "http://"+r.node, nil)
		if err != nil {
			return err
		}

		req.Host = route + ".test"

		resp, err := (&http.Transport{DisableKeepAlives: true}).RoundTrip(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()

		if got, _ := io.ReadAll(resp.Body); string(got) != app {
			return fmt.Errorf("got %s %q", resp.Status, got)
		}

		return nil
	})
}

// measureChange returns the milliseconds of CPU for giving a service other pods. A round takes five seconds, so it
// includes one write of the agent's file with all services.
func (r routeCluster) measureChange(b *testing.B) float64 {
	const (
		changes  = 20
		interval = 250 * time.Millisecond
	)

	before := sumCPU(r.daemons)

	for i := range changes {
		app := []string{"green", "blue"}[i%2]
		r.putService(b, "r0", app)
		time.Sleep(interval) // polling would cost the edge more than the change
		r.waitForApp(b, "r0", app)
	}

	return (sumCPU(r.daemons) - before).Seconds() * 1000 / changes
}
