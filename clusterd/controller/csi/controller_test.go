package csi

import (
	"context"
	"fmt"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// TestQueuedCallIsDroppedWhenItsPlanHasChanged has one call more than a hung driver may get at a time.
func TestQueuedCallIsDroppedWhenItsPlanHasChanged(t *testing.T) {
	node := &api.Node{Meta: api.Meta{Name: "w1"}}
	passive := &api.Namespace{Meta: api.Meta{Name: api.DefaultNamespace}}
	passive.Status.PassiveSince = api.Now()

	initial := []api.ObjectWrite{{Ref: api.Nodes.Ref("", "w1"), Object: node}, writeDriverPod("hung")}

	var deletions []api.ObjectWrite

	for i := range workers + 1 {
		v := &api.Volume{Meta: api.Meta{Namespace: "default", Name: fmt.Sprint("data-", i), Revision: 1}}
		v.Kind = api.Volumes.Name
		v.Effective.Driver = &api.VolumeDriver{Name: "d"}
		v.Status.Driver.Requested = true
		v.Status = computePlan(state{volume: v, hasController: true}).status

		initial = append(initial, api.ObjectWrite{Ref: v.Ref(), Object: v})
		deletions = append(deletions, api.ObjectWrite{Ref: v.Ref()})
	}

	for name, test := range map[string]struct {
		change []api.ObjectWrite
		want   int32
	}{
		"nothing changes":    {nil, workers + 1},
		"volumes are gone":   {deletions, workers},
		"driver is replaced": {[]api.ObjectWrite{writeDriverPod("next")}, workers},
		"cluster is passive": {[]api.ObjectWrite{{Ref: api.Namespaces.Ref("", "default"), Object: passive}}, workers},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				log := hclog.NewNullLogger()
				feed := make(fakeFeed)
				cache := reconcile.NewCache(feed, log)
				driver := &hungDriver{resume: make(chan struct{})}

				var wg sync.WaitGroup
				wg.Go(func() { _ = cache.Run(t.Context()) })
				wg.Go(func() { NewLoop(driver).Run(t.Context(), cache, client.InProcess(http.NotFoundHandler()), log) })
				t.Cleanup(wg.Wait)

				feed.publish(initial)
				feed.publish(test.change)
				close(driver.resume)
				synctest.Wait()

				if got := driver.calls.Load(); got != test.want {
					t.Errorf("got %d calls of the hung pod, want %d", got, test.want)
				}
			})
		})
	}
}

func writeDriverPod(uid string) api.ObjectWrite {
	pod := &api.Pod{Meta: api.Meta{Namespace: "default", Name: "driver", UID: uid}}
	pod.Spec.Node = "w1"
	pod.Spec.Driver = &api.Driver{Name: "d"}
	pod.Status.Ready = true

	return api.ObjectWrite{Ref: api.Pods.Ref("default", "driver"), Object: pod}
}

// hungDriver counts the calls of the pod with the UID "hung", and answers none until resume is closed.
type hungDriver struct {
	resume chan struct{}
	calls  atomic.Int32
}

func (d *hungDriver) CallDriver(
	_ context.Context, _ *api.Volume, _ api.DriverAction, _ string, controller *api.Pod,
) (api.DriverResult, error) {
	if controller.Meta.UID == "hung" {
		d.calls.Add(1)
	}

	<-d.resume

	return api.DriverResult{IsPostponed: true}, nil
}

// fakeFeed is a reconcile.Feed without a server.
type fakeFeed chan []api.ObjectWrite

// publish returns when the controller has reacted to a transaction.
func (f fakeFeed) publish(writes []api.ObjectWrite) {
	f <- writes

	synctest.Wait()
}

func (f fakeFeed) Next(ctx context.Context, after int64) (api.ChangeSet, error) {
	select {
	case writes := <-f:
		return api.ChangeSet{Revision: after + 1, Writes: writes}, nil
	case <-ctx.Done():
		return api.ChangeSet{}, ctx.Err()
	}
}

func (fakeFeed) ReadRevision(context.Context) (int64, error) { return 1, nil }
