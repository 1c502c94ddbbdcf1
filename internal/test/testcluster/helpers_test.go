package testcluster

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMain(m *testing.M) { Main(m) }

// markSlow marks a test that mostly waits for elections and failure detection. It runs in parallel
// with others, and not with -short.
func markSlow(t *testing.T) {
	t.Helper()
	testkit.SkipIfShort(t, "it waits for elections and failure detection")
	t.Parallel()
}

// pauseClient keeps a client whose request has failed from using the CPU that the servers need.
func pauseClient(ctx context.Context) { _ = wait.Sleep(ctx, 20*time.Millisecond) }

// newApp returns the app web.
func newApp(image string, replicas int) *api.App {
	app := &api.App{Meta: api.Meta{Name: "web", Namespace: api.DefaultNamespace}}
	app.Spec.Image = image
	app.Spec.Replicas = &replicas

	return app
}

func newNamespace(name string) *api.Namespace { return &api.Namespace{Meta: api.Meta{Name: name}} }

// getObject returns an object as soon as the servers are ready.
func getObject[O api.Any](t *testing.T, cl *client.Client, kind *api.Kind[O], namespace, name string) (o O, err error) {
	t.Helper()

	err = retryUnready(t, func() (err error) {
		o, err = client.Of(cl, kind).Get(t.Context(), namespace, name)
		return err
	})

	return o, err
}

// mustList returns the objects of all namespaces as soon as the servers are ready.
func mustList[O api.Any](t *testing.T, cl *client.Client, kind *api.Kind[O]) (all []O) {
	t.Helper()

	err := retryUnready(t, func() (err error) {
		all, _, err = client.Of(cl, kind).List(t.Context(), "", nil)
		return err
	})
	if err != nil {
		t.Fatalf("list %s: %v", kind.Plural, err)
	}

	return all
}

// deleteServer deletes a server. The cluster refuses that while it takes a slow server for dead.
func (c *Cluster) deleteServer(name string) {
	c.t.Helper()

	servers := client.Of(c.Client(), api.Servers)
	isRetry := false

	c.Await(name+" is deleted", func(ctx context.Context) (bool, error) {
		err := servers.Delete(ctx, "", name, "")
		if isRetry && api.Is(err, api.NotFound) { // an earlier attempt has deleted it
			return true, nil
		}

		isRetry = isRetry || !api.Is(err, api.NotFound)

		return err == nil, err
	})
}

// awaitRole waits until a server has one of the roles. The role "" means that there is no such server.
func (c *Cluster) awaitRole(name string, want ...api.ServerRole) {
	c.t.Helper()

	servers := client.Of(c.Client(), api.Servers)
	c.Await(fmt.Sprintf("%s has one of the roles %q", name, want), func(ctx context.Context) (bool, error) {
		var role api.ServerRole

		server, err := servers.Get(ctx, "", name)
		if err == nil {
			role = server.Status.Role
		} else if !api.Is(err, api.NotFound) {
			return false, err
		}

		if !slices.Contains(want, role) {
			return false, fmt.Errorf("got %q", role)
		}

		return true, nil
	})
}

// awaitVoters waits until the servers have a vote.
func (c *Cluster) awaitVoters(names ...string) {
	c.t.Helper()

	for _, name := range names {
		c.awaitRole(name, api.ServerVoter, api.ServerLeader)
	}
}

// awaitOnlyPod waits until the cluster has one pod, which is ready.
func (c *Cluster) awaitOnlyPod() (pod *api.Pod) {
	c.t.Helper()

	pods := client.Of(c.Client(), api.Pods)
	c.Await("the only pod is ready", func(ctx context.Context) (bool, error) {
		all, _, err := pods.List(ctx, "", nil)
		if len(all) != 1 {
			return false, err
		}

		pod = all[0]

		return pod.Status.Ready, nil
	})

	return pod
}

// counter is a number in the cluster, which clients increment with compare-and-swap.
type counter struct {
	t       *testing.T
	cluster *Cluster
	acked   atomic.Int64 // acknowledged increments
	unknown atomic.Int64 // increments with an unknown result

	stop    context.CancelFunc
	clients sync.WaitGroup
}

// startCounter creates a counter, and starts three clients that increment it, and the given number
// of clients that check that it never decreases.
func startCounter(t *testing.T, c *Cluster, readers int) *counter {
	t.Helper()

	mustCreate(t, c.Client(), api.Namespaces, newCounterObject(0))

	ctx, stop := context.WithCancel(t.Context())
	n := &counter{t: t, cluster: c, stop: stop}
	t.Cleanup(n.clients.Wait)

	for range 3 {
		cl := c.Client()
		n.clients.Go(func() { n.increment(ctx, cl) })
	}

	for range readers {
		cl := c.Client()
		n.clients.Go(func() { n.checkReads(ctx, cl) })
	}

	return n
}

func newCounterObject(value int) *api.Namespace {
	return &api.Namespace{Meta: api.Meta{Name: "counter"}, Spec: api.NamespaceSpec{Description: strconv.Itoa(value)}}
}

func readCounter(ctx context.Context, cl *client.Client) (value int, generation int64, err error) {
	object, err := client.Of(cl, api.Namespaces).Get(ctx, "", "counter")
	if err != nil {
		return 0, 0, err
	}

	value, err = strconv.Atoi(object.Spec.Description)

	return value, object.Meta.Generation, err
}

// increment increments the counter until ctx ends.
func (n *counter) increment(ctx context.Context, cl *client.Client) {
	for ctx.Err() == nil {
		value, generation, err := readCounter(ctx, cl)
		if err != nil {
			pauseClient(ctx)
			continue
		}

		_, err = client.Of(cl, api.Namespaces).Replace(ctx, newCounterObject(value+1), generation)

		switch code := api.CodeOf(err); {
		case err == nil:
			n.acked.Add(1)
		case code == api.Precondition || code == api.Conflict: // another client was faster
		default:
			n.unknown.Add(1)
		}
	}
}

// checkReads reads from the servers in turn until ctx ends. Each must return at least the previous value.
func (n *counter) checkReads(ctx context.Context, cl *client.Client) {
	urls := n.cluster.URLs()
	last := 0

	for i := 0; ctx.Err() == nil; i++ {
		first := i % len(urls)
		if err := cl.SetAddresses(slices.Concat(urls[first:], urls[:first])); err != nil {
			n.t.Error(err)
			return
		}

		value, _, err := readCounter(ctx, cl)
		if err != nil {
			pauseClient(ctx)
			continue
		}

		if value < last {
			n.t.Errorf("read the counter as %d, want at least the previous %d", value, last)
			return
		}

		last = value
	}
}

// awaitIncrements waits until the clients have made progress.
func (n *counter) awaitIncrements(what string) {
	n.t.Helper()

	before := n.acked.Load()
	testkit.Eventually(n.t, what, func() bool { return n.acked.Load() > before+30 })
}

// check stops the clients, and fails the test if an increment was lost or counted twice.
func (n *counter) check() {
	n.t.Helper()
	n.stop()
	n.clients.Wait()

	cl := n.cluster.Client()
	value := 0

	err := retryUnready(n.t, func() (err error) {
		value, _, err = readCounter(n.t.Context(), cl)
		return err
	})
	if err != nil {
		n.t.Fatal(err)
	}

	acked := n.acked.Load()
	unknown := n.unknown.Load()
	n.t.Logf("%d acknowledged increments, %d with unknown result, counter is %d", acked, unknown, value)

	if int64(value) < acked || int64(value) > acked+unknown {
		n.t.Errorf("the counter is %d, want %d to %d", value, acked, acked+unknown)
	}
}
