package apiserver

import (
	"encoding/json"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission/pods"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/keys"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestBind checks that a pod is bound to one node only, and only if the node has enough free resources.
func TestBind(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		makeNode(t, c, "w1", "1", "1Gi")
		makeNode(t, c, "w2", "1", "1Gi")
		makePod(t, c, "a", "600m", "64Mi")
		makePod(t, c, "b", "600m", "64Mi")
		bindPod(t, c, "a", "w1")
		bindPod(t, c, "a", "w1") // a repeated bind succeeds

		wantError(t, tryBind(t, c, "b", ""), api.Invalid, "name of a node")
		wantError(t, tryBind(t, c, "a", "w2"), api.Conflict, "already bound to node w1")
		wantError(t, tryBind(t, c, "b", "w1"), api.Conflict, "needs 600m cpu and 400m are free")
		wantError(t, tryBind(t, c, "b", "w9"), api.Conflict, "node w9 does not exist")

		pods := client.Of(c, api.Pods)

		p := must(pods.Get(ctx, "default", "a"))(t)
		if p.Spec.Node != "w1" || p.Spec.Image != "nginx:1" || p.Meta.Generation != 2 {
			t.Errorf("pod after the bind: got %+v, want its image on w1 at generation 2", p)
		}

		p.Spec.Node = "w2"
		_, err := pods.Put(ctx, p)
		wantCode(t, err, api.Invalid)
		// An ended pod frees its resources.
		p.Spec.Node = "w1"
		p.Status.Phase = api.PhaseFailed
		must(pods.PutStatus(ctx, p))(t)
		bindPod(t, c, "b", "w1")

		items, _, err := pods.List(ctx, "", client.By("node", "w1"))
		if err != nil || len(items) != 2 {
			t.Errorf("pods on w1: %v, %v; want 2", items, err)
		}

		// The creation of a pod with a node checks the resources, too.
		q := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "q"}}
		q.Spec.Container = api.Container{Image: "nginx:1", CPU: "600m", Memory: "64Mi"}
		q.Spec.Node = "w1"
		_, err = pods.Create(ctx, q)
		wantCode(t, err, api.Conflict)
	})
}

// TestBindRejectsUnhealthyNodes checks that no pod is bound to a node that is dead or has left, even if
// the scheduler has not seen the change of its health yet.
func TestBindRejectsUnhealthyNodes(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		n := makeNode(t, c, "w1", "1", "1Gi")
		makePod(t, c, "a", "100m", "64Mi")

		for _, v := range []api.Verdict{api.VerdictDead, api.VerdictLeft} {
			n.Status.Health.Verdict = v
			n = must(client.Of(c, api.Nodes).PutPart(t.Context(), n, "health"))(t)
			wantError(t, tryBind(t, c, "a", "w1"), api.Conflict, "node w1 is "+string(v))
		}

		n.Status.Health.Verdict = api.VerdictReady
		must(client.Of(c, api.Nodes).PutPart(t.Context(), n, "health"))(t)
		bindPod(t, c, "a", "w1")
	})
}

// TestBatchIsAtomic checks that a batch is applied completely or not at all, and that the error names
// each failed write.
func TestBatchIsAtomic(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		makeNode(t, c, "w1", "1", "1Gi")

		var ops []api.BatchWrite
		for i := range 3 {
			makePod(t, c, fmt.Sprint("p", i), "400m", "64Mi")
			ops = append(ops, api.BatchWrite{
				Bind: &api.Binding{Namespace: "default", Pod: fmt.Sprint("p", i), Node: "w1"},
			})
		}

		_, err := c.Batch(ctx, ops)
		e, ok := errors.AsType[*api.Error](err)
		if !ok || e.Code != api.Conflict || len(e.Fields) != 1 || e.Fields[0].Path != "writes[2]" {
			t.Fatalf("batch with a pod too many: %v, want a conflict at writes[2]", err)
		}

		items, _, _ := client.Of(c, api.Pods).List(ctx, "", client.By("node", "w1"))
		if len(items) != 0 {
			t.Fatalf("the failed batch bound %d pods", len(items))
		}

		if _, err := c.Batch(ctx, ops[:2]); err != nil {
			t.Fatal(err)
		}

		// Each write sees those before it, so a batch can create a namespace and an app in it.
		raw := func(v string) json.RawMessage { return json.RawMessage(v) }

		_, err = c.Batch(ctx, []api.BatchWrite{
			{Create: raw(`{"kind":"Namespace","meta":{"name":"shop"}}`)},
			{Create: raw(`{"kind":"App","meta":{"name":"web","namespace":"shop"},"spec":{"image":"n:1"}}`)},
			{Put: raw(`{"kind":"App","meta":{"name":"web","namespace":"shop"},"spec":{"image":"n:2"}}`)},
			{
				Delete: &api.BatchDelete{
					Ref:   api.Ref{Kind: "Pod", Namespace: "default", Name: "p0"},
					UID:   "previous",
					Final: true,
				},
			},
		})
		if err != nil {
			t.Fatal(err)
		}

		a := must(client.Of(c, api.Apps).Get(ctx, "shop", "web"))(t)
		if a.Spec.Image != "n:2" || a.Meta.Generation != 2 {
			t.Errorf("app after the batch: got %+v, want image n:2 at generation 2", a)
		}

		_, err = c.BatchIf(ctx, []api.BatchPrecondition{{Ref: a.Ref(), Generation: 1}}, ops[:1])
		wantCode(t, err, api.Precondition)
		// Resources of a deleted pod are available to the writes after it, and are counted once.
		makePod(t, c, "p3", "400m", "64Mi")
		p0 := must(client.Of(c, api.Pods).Get(ctx, "default", "p0"))(t)
		deleteUID := api.BatchWrite{Delete: &api.BatchDelete{Ref: p0.Ref(), UID: p0.Meta.UID, Final: true}}
		bind := api.BatchWrite{Bind: &api.Binding{Namespace: "default", Pod: "p3", Node: "w1"}}
		_, err = c.Batch(ctx, []api.BatchWrite{ops[2], deleteUID, bind}) // ops[2] comes before the deletion
		wantCode(t, err, api.Conflict)
		deleteAny := api.BatchWrite{Delete: &api.BatchDelete{Ref: p0.Ref(), Final: true}}
		create := api.BatchWrite{
			Create: raw(`{"kind":"Pod","meta":{"name":"p0","namespace":"default"},"spec":{"image":"n:1"}}`),
		}
		_, err = c.Batch(ctx, []api.BatchWrite{deleteAny, create, deleteAny, ops[2], bind})
		wantCode(t, err, api.Conflict)

		if _, err := c.Batch(ctx, []api.BatchWrite{deleteUID, deleteUID, ops[2]}); err != nil {
			t.Error(err)
		}
	})
}

// TestBindBorrowsOneReservation checks that two pods share a reservation until one of them has ended, and no others.
func TestBindBorrowsOneReservation(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		ctx := t.Context()
		pods := client.Of(c, api.Pods)
		makeNode(t, c, "w1", "1", "1Gi")

		create := func(name, app string, memory api.Memory) *api.Pod {
			pod := &api.Pod{Meta: api.Meta{Namespace: "default", Name: name}}
			pod.Spec = api.PodSpec{App: app, Revision: name, MayBorrow: true}
			pod.Spec.Container = api.Container{Image: "n:1", CPU: "100m", Memory: memory}

			return must(pods.Create(ctx, pod))(t)
		}
		borrow := func(lender *api.Pod, names ...string) error {
			var writes []api.BatchWrite
			for _, name := range names {
				binding := api.Binding{Namespace: "default", Pod: name, Node: "w1", Lender: lender.Meta.UID}
				writes = append(writes, api.BatchWrite{Bind: &binding})
			}

			_, err := c.Batch(ctx, writes)

			return err
		}

		old := create("old", "web", "600Mi")
		next := create("next", "web", "700Mi")
		create("third", "web", "600Mi")
		create("huge", "web", "1100Mi")
		create("stranger", "other", "600Mi")
		create("small", "other", "300Mi")
		bindPod(t, c, "old", "w1")

		wantCode(t, borrow(old, "stranger"), api.Conflict)
		wantCode(t, borrow(old, "huge"), api.Conflict)
		wantCode(t, borrow(old, "next", "third"), api.Conflict)

		if err := borrow(old, "next"); err != nil {
			t.Fatal(err)
		}

		wantCode(t, borrow(old, "third"), api.Conflict)
		wantCode(t, borrow(next, "third"), api.Conflict)
		bindPod(t, c, "small", "w1")

		forged := must(pods.Get(ctx, "default", "small"))(t)
		forged.Spec.Lender = next.Meta.UID
		_, err := pods.Put(ctx, forged)
		wantCode(t, err, api.Invalid)

		_, err = c.Batch(ctx, []api.BatchWrite{{Delete: &api.BatchDelete{Ref: old.Ref(), Final: true}}})
		if err != nil {
			t.Fatal(err)
		}

		wantCode(t, tryBind(t, c, "stranger", "w1"), api.Conflict)
		wantCode(t, borrow(old, "third"), api.Conflict)

		if err := borrow(next, "third"); err != nil {
			t.Errorf("a former borrower cannot lend: %v", err)
		}
	})
}

// TestOnlyAReplacementBorrows has a node with room for all pods. A wrong loan must be refused there, too, because later
// binds would get what it seems to save.
func TestOnlyAReplacementBorrows(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "8", "8Gi")
		makeNamespace(t, c, "bank", api.NamespaceSpec{})

		create := func(namespace, name, fields string) api.Meta {
			body := `{"spec":{"image":"a:1","app":"web",` + fields + `}}`
			return put(t, s, "/v1/namespaces/"+namespace+"/pods/"+name, body, 201).Meta
		}

		lender := create("default", "old", `"revision":"1","node":"w1"`)
		remove := api.BatchWrite{Delete: &api.BatchDelete{Ref: api.Pods.Ref("default", "old"), Final: true}}

		borrow := func(namespace, name, fields string) api.BatchWrite {
			create(namespace, name, fields)
			return api.BatchWrite{Bind: &api.Binding{Namespace: namespace, Pod: name, Node: "w1", Lender: lender.UID}}
		}

		const replacement = `"revision":"2","may_borrow":true`

		next := borrow("default", "next", replacement)

		for name, writes := range map[string][]api.BatchWrite{
			"without may_borrow":       {borrow("default", "plain", `"revision":"2"`)},
			"of the same revision":     {borrow("default", "twin", `"revision":"1","may_borrow":true`)},
			"of another namespace":     {borrow("bank", "next", replacement)},
			"after another in a batch": {next, borrow("default", "third", replacement)},
			"from a removed pod":       {remove, next},
		} {
			if _, err := c.Batch(t.Context(), writes); !strings.Contains(fmt.Sprint(err), "cannot borrow") {
				t.Errorf("%s: got the error %v, want one with %q", name, err, "cannot borrow")
			}
		}

		must(c.Batch(t.Context(), []api.BatchWrite{next}))(t)
	})
}

func TestNodeTakesItsNumberOfPods(t *testing.T) {
	bubble(t, func(t *testing.T, _ *Server, c *client.Client) {
		node := makeNode(t, c, "w1", "8", "8Gi")
		node.Status.Allocatable.Pods = 1
		must(client.Of(c, api.Nodes).PutStatus(t.Context(), node))(t)

		makePod(t, c, "a", "100m", "64Mi")
		makePod(t, c, "b", "100m", "64Mi")

		bindPod(t, c, "a", "w1")
		wantError(t, tryBind(t, c, "b", "w1"), api.Conflict, "which is its maximum")
	})
}

// TestConcurrentBindsNeverOvercommit checks that concurrent schedulers fill the nodes exactly.
func TestConcurrentBindsNeverOvercommit(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		const schedulers, podsEach, nodes = 8, 12, 2
		for n := range nodes {
			makeNode(t, c, fmt.Sprint("w", n), "1", "10Gi")
		}

		for r := range schedulers {
			for i := range podsEach {
				makePod(t, c, fmt.Sprintf("p%d-%d", r, i), "100m", "16Mi")
			}
		}

		var wg sync.WaitGroup
		var mu sync.Mutex
		bound := 0
		for r := range schedulers {
			wg.Go(func() {
				for i := range podsEach {
					err := tryBind(t, c, fmt.Sprintf("p%d-%d", r, i), fmt.Sprint("w", (r+i)%nodes))
					if err != nil && !api.Is(err, api.Conflict) {
						t.Error(err)
					}

					if err == nil {
						mu.Lock()
						bound++
						mu.Unlock()
					}
				}
			})
		}

		wg.Wait()

		if bound != nodes*10 {
			t.Errorf("%d pods of 100m were bound to %d nodes of 1 cpu, want %d", bound, nodes, nodes*10)
		}

		for n := range nodes {
			items, _, err := client.Of(c, api.Pods).List(t.Context(), "", client.By("node", fmt.Sprint("w", n)))
			if err != nil || len(items) != 10 {
				t.Errorf("w%d has %d pods, want 10: %v", n, len(items), err)
			}
		}
	})
}

// TestHostPortConflict checks that a port of a node is used by at most one pod with host_network at a
// time.
func TestHostPortConflict(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "4", "4Gi")
		makeNode(t, c, "w2", "4", "4Gi")
		must(client.Of(c, api.Namespaces).Put(t.Context(), &api.Namespace{
			Meta: api.Meta{Name: "default"},
			Spec: api.NamespaceSpec{Allow: &api.Allow{HostNetwork: new(true)}},
		}))(t)

		pods := client.Of(c, api.Pods)
		newPod := func(name, node string, ports map[string]api.Port) *api.Pod {
			p := &api.Pod{Meta: api.Meta{Namespace: "default", Name: name}}
			p.Spec.Container = api.Container{Image: "nginx:1", Ports: ports}
			p.Spec.HostNetwork = new(true)
			p.Spec.Node = node

			return p
		}
		for _, name := range []string{"a", "b"} {
			must(pods.Create(t.Context(), newPod(name, "", map[string]api.Port{"dns": "53/udp"})))(t)
		}

		// TCP does not conflict with UDP
		must(pods.Create(t.Context(), newPod("c", "", map[string]api.Port{"dns": "53"})))(t)
		bind := func(pod, node string) api.BatchWrite {
			return api.BatchWrite{Bind: &api.Binding{Namespace: "default", Pod: pod, Node: node}}
		}

		_, err := c.Batch(t.Context(), []api.BatchWrite{bind("a", "w1"), bind("b", "w1")})
		wantError(t, err, api.Conflict, "uses host port 53/udp")

		if _, err := c.Batch(t.Context(), []api.BatchWrite{bind("a", "w1"), bind("c", "w1")}); err != nil {
			t.Error(err)
		}

		wantError(t, tryBind(t, c, "b", "w1"), api.Conflict, "default/a uses host port 53/udp")

		_, err = pods.Create(t.Context(), newPod("d", "w1", map[string]api.Port{"dns": "53/udp"}))
		wantCode(t, err, api.Conflict)
		bindPod(t, c, "b", "w2")

		must(pods.Create(t.Context(), newPod("e", "", map[string]api.Port{"dns": "53/udp"})))(t)
		a := must(pods.Get(t.Context(), "default", "a"))(t)
		a.Status.Phase = api.PhaseSucceeded
		must(pods.PutStatus(t.Context(), a))(t)
		bindPod(t, c, "e", "w1")
	})
}

// TestLargestBatch creates as many objects as a batch may have. Secrets need more keys than a
// transaction can have.
func TestLargestBatch(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, _ *client.Client) {
		for _, test := range []struct {
			kind string
			code int
			want string
		}{{"Config", 200, "revision"}, {"Secret", 413, "split the batch"}} {
			writes := make([]string, api.MaxBatchWrites)
			for i := range writes {
				writes[i] = fmt.Sprintf(
					`{"create":{"kind":%q,"meta":{"name":"c%d","namespace":"default"},"spec":{"data":{"a":"b"}}}}`,
					test.kind, i,
				)
			}

			code, got := call(s, ann, "POST", "/v1/batch", `{"writes":[`+strings.Join(writes, ",")+`]}`)
			if code != test.code || !strings.Contains(got, test.want) {
				t.Errorf("%s: got %d %.300s, want %d %s", test.kind, code, got, test.code, test.want)
			}
		}
	})
}

// TestConcurrentBindsConflict checks that two servers cannot bind pods to the same free space of a
// node. The second transaction fails.
func TestConcurrentBindsConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		set := must(keys.New("test"))(t)
		memory := store.NewMemory()

		s1, stop := run(t, Config{Name: "s1", Keys: set, Store: memory})
		defer stop()

		s2, stop := run(t, Config{Name: "s2", Keys: set, Store: memory})
		defer stop()

		c := client.InProcess(s2.InProcess(system))
		planBind := func(s *Server, pod, node string) store.Txn {
			txn := s.admission.Begin(must(s.cache.Latest(t.Context()))(t), state.Caller{Identity: system})
			if err := pods.Bind(txn, api.Binding{Namespace: "default", Pod: pod, Node: node}); err != nil {
				t.Fatal(err)
			}

			return txn.Transaction()
		}

		for node, order := range map[string][]*Server{"w1": {s1, s2}, "w2": {s2, s1}} {
			makeNode(t, c, node, "1", "1Gi")
			makePod(t, c, node+"-first", "600m", "64Mi")
			makePod(t, c, node+"-second", "600m", "64Mi")

			first := planBind(order[0], node+"-first", node)
			second := planBind(order[1], node+"-second", node)
			must(memory.Commit(t.Context(), first))(t)

			_, err := memory.Commit(t.Context(), second)
			if _, isConflict := errors.AsType[*store.ConflictError](err); !isConflict {
				t.Errorf("second bind to %s, through %s: got %v, want a conflict", node, order[1].cfg.Name, err)
			}
		}

		guards := must(memory.List(t.Context(), store.Range{Prefix: state.GuardPrefix}))(t)
		if len(guards.Entries) != 1 {
			t.Errorf("got the guard keys %v, want one for all nodes", guards.Entries)
		}
	})
}
