package hollow_test

import (
	"context"
	"fmt"
	"net/http"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/hollow"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/fake"
)

// cluster is a real API server in memory with one simulated node.
type cluster struct {
	*testing.T
	node   *hollow.Node
	agent  *hollow.Agent // the one that runs, or ran last
	rt     *fake.Runtime
	client *client.Client
	pods   *client.Kind[*api.Pod]
	cut    atomic.Bool  // the node cannot reach the API
	inodes atomic.Int64 // percent of the disk's inodes that are used
	disk   atomic.Int64 // percent of the node's disk, of 100 GiB, that is used
	queued atomic.Bool  // the edge of w2 has pending requests for all pods
	later  atomic.Bool  // the server has a later version, whose pods have one more field
	stop   func()

	garbled atomic.Bool // the pods of the app "garbled" reach the node with a field of another type
}

// run calls f in a bubble of virtual time.
func run(t *testing.T, f func(c *cluster)) {
	t.Parallel()

	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())

		srv, err := apiserver.Open(ctx, apiserver.Config{})
		if err != nil {
			t.Fatal(err)
		}

		done := make(chan error, 1)
		go func() { done <- srv.Run(ctx) }()
		led := make(chan struct{})
		leads := make(chan struct{})
		go func() {
			defer close(led)

			for fence := range srv.LeaderTerms(ctx) { // it grants leases
				if fence != 0 {
					close(leads)
				}
			}
		}()
		<-leads

		h := srv.InProcess(apiserver.Identity{Role: apiserver.RoleSystem, Name: "test"})
		c := &cluster{T: t, client: client.InProcess(h)}
		c.pods = client.Of(c.client, api.Pods)
		if _, err := client.Of(c.client, api.Nodes).Create(ctx, &api.Node{Meta: api.Meta{Name: "w1"}}); err != nil {
			t.Fatal(err)
		}

		node := &api.Node{Meta: api.Meta{Name: "w1"}}
		node.Status.Health.Verdict = api.VerdictReady

		if _, err := client.Of(c.client, api.Nodes).PutPart(ctx, node, "health"); err != nil {
			t.Fatal(err)
		}

		own := srv.InProcess(apiserver.Identity{Role: apiserver.RoleNode, Name: "w1"})
		gate := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if c.cut.Load() {
				w.Header().Set("Content-Type", "application/problem+json")
				w.WriteHeader(http.StatusServiceUnavailable)
				fmt.Fprint(w, `{"status":503,"detail":"cannot reach the server"}`)

				return
			}

			if c.queued.Load() && strings.HasSuffix(r.URL.Path, "/drained") {
				if r.URL.Query().Has("answered") {
					_ = wait.Sleep(r.Context(), 2*time.Second) // the response does not matter then
				}

				fmt.Fprint(w, `{"drained":true,"pending":["w2"]}`)

				return
			}

			if c.later.Load() && strings.HasSuffix(r.URL.Path, "/objects") {
				w = laterWriter{w}
			}

			if strings.HasSuffix(r.URL.Path, "/objects") {
				w = garblingWriter{w, &c.garbled}
			}

			own.ServeHTTP(w, r)
		})
		c.rt = fake.New()
		c.node = hollow.New(hollow.Config{
			Name: "w1",
			Disk: func() (int64, int64, error) { return c.disk.Load() << 30, 100 << 30, nil },
			Layers: func() (diskspace.Usage, error) {
				return diskspace.Usage{
					Size:      100 << 30,
					Free:      (100 - c.disk.Load()) << 30,
					Files:     100,
					FreeFiles: 100 - c.inodes.Load(),
				}, nil
			},
			Client:   client.InProcess(gate),
			Runtime:  c.rt,
			Logs:     t.TempDir(),
			Lease:    filepath.Join(t.TempDir(), "lease"),
			Contents: t.TempDir(),
			Log:      hclog.New(&hclog.LoggerOptions{Level: hclog.Debug, Output: t.Output()}),
		})
		c.start()
		c.after(time.Second)
		f(c)
		c.stop()
		cancel()
		<-led

		if err := <-done; err != nil {
			t.Error(err)
		}

		srv.Close()
	})
}

// start starts the node's agent. stop ends it.
func (c *cluster) start() {
	ctx, cancel := context.WithCancel(c.Context())
	done := make(chan struct{})
	c.agent = c.node.Agent()
	go func() {
		defer close(done)

		if err := c.agent.Run(ctx); err != nil {
			c.Error(err)
		}
	}()
	c.stop = func() {
		cancel()
		<-done
	}
}

// allow grants privileges to the pods of namespace default.
func (c *cluster) allow(p api.Allow) {
	c.Helper()
	must(client.Of(c.client, api.Namespaces).Put(c.Context(), &api.Namespace{
		Meta: api.Meta{Name: api.DefaultNamespace},
		Spec: api.NamespaceSpec{Allow: &p},
	}))
}

// create creates a pod on the node.
func (c *cluster) create(name string, change func(*api.PodSpec)) {
	c.Helper()

	p := &api.Pod{
		Meta: api.Meta{Name: name, Namespace: "default"},
		Spec: api.PodSpec{
			App:      "web",
			Revision: "r1",
			PodTemplate: api.PodTemplate{
				Container: api.Container{
					Image:  "nginx:1",
					CPU:    "100m",
					Memory: "64Mi",
					Ports:  map[string]api.Port{"http": "80"},
				},
				Stop: &api.Stop{GracePeriod: "10s"},
			},
		},
	}
	if change != nil {
		change(&p.Spec)
	}

	if h := p.Spec.Health; h != nil && h.FromImage == nil && h.Threshold == nil { // it lacks the defaults of the API
		h.Interval = "2s"
		h.Timeout = "1s"
		h.GracePeriod = "10s"
		h.Threshold = new(3)
	}

	lender := p.Spec.Lender // only the bind may set it
	p.Spec.Lender = ""

	got, err := c.pods.Create(c.Context(), p)
	if err != nil {
		c.Fatal(err)
	}

	_, err = c.client.Batch(c.Context(), []api.BatchWrite{
		{Bind: &api.Binding{Namespace: "default", Pod: name, UID: got.Meta.UID, Node: "w1", Lender: lender}},
	})
	if err != nil {
		c.Fatal(err)
	}
}

func (c *cluster) get(name string) *api.Pod {
	c.Helper()

	p, err := c.pods.Get(c.Context(), "default", name)
	if err != nil {
		c.Fatal(err)
	}

	return p
}

func (c *cluster) after(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

// deletePod asks the node to stop a pod.
func (c *cluster) deletePod(name string) {
	c.Helper()

	if err := c.pods.Delete(c.Context(), "default", name, ""); err != nil {
		c.Fatal(err)
	}
}

// loseCheckpoints deletes the checkpoints of all pods. The agent must be stopped.
func (c *cluster) loseCheckpoints() {
	c.Helper()

	for uid := range must(c.node.Store.Load()) {
		if err := c.node.Store.Delete(uid); err != nil {
			c.Fatal(err)
		}
	}
}
