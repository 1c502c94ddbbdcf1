package apiserver

import (
	"fmt"
	"reflect"
	"testing"
	"testing/synctest"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/store"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestCachedPodsEqualStored checks the pods that this server has written. The cache takes them over
// without decoding them from the store. They must be equal to decoded ones.
func TestCachedPodsEqualStored(t *testing.T) {
	bubble(t, func(t *testing.T, s *Server, c *client.Client) {
		makeNode(t, c, "w1", "8", "8Gi")

		two := 2
		for i, change := range []func(*api.Pod){
			func(p *api.Pod) {
				p.Meta.Labels = map[string]string{"a": "b"}
				p.Spec.App = "web"
			},
			func(p *api.Pod) { p.Meta.Owner = &api.Ref{Kind: "App", Namespace: "default", Name: "web"} },
			func(p *api.Pod) {
				p.Spec.Ordinal = &two
				p.Spec.Env = map[string]string{"node": "<&>"}
			},
			func(p *api.Pod) { p.Spec.Ports = map[string]api.Port{"http": "80"} },
			func(p *api.Pod) { p.Spec.Node = "w1" },
		} {
			p := &api.Pod{Kind: "Pod", Meta: api.Meta{Namespace: "default", Name: fmt.Sprint("p", i)}}
			p.Spec.Container = api.Container{Image: "nginx:1", CPU: "100m", Memory: "64Mi"}
			change(p)

			if _, err := c.Batch(t.Context(), []api.BatchWrite{{Create: state.Marshal(p)}}); err != nil {
				t.Fatal(err)
			}

			bindPod(t, c, p.Meta.Name, "w1")
			bindPod(t, c, p.Meta.Name, "w1")

			if err := tryBind(t, c, p.Meta.Name, "w2"); err == nil {
				t.Error("a bound pod was bound to a second node")
			}
		}

		synctest.Wait()

		page, err := s.store.List(t.Context(), store.Range{Prefix: state.Pods.Prefix(""), Limit: 100})
		if err != nil || len(page.Entries) != 5 {
			t.Fatalf("got %d pods (error %v), want 5", len(page.Entries), err)
		}

		typed := 0
		for _, e := range page.Entries {
			want, err := state.Decode(e)
			if err != nil {
				t.Fatal(err)
			}

			got := *s.cache.Current().Get(e.Key)
			if got.Pod != nil {
				typed++

				if pod, err := want.Typed(); err != nil || !reflect.DeepEqual(got.Pod, pod) {
					t.Errorf("%s as a pod (%v):\n got %+v\nwant %+v", e.Key, err, got.Pod, pod)
				}
			}

			got.Pod = nil
			if !reflect.DeepEqual(&got, want) {
				t.Errorf("%s:\n got %+v\nwant %+v", e.Key, got, want)
			}
		}

		if typed == 0 {
			t.Error("no pod in the cache was taken over from a write")
		}
	})
}
