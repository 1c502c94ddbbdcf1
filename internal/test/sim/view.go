//go:build linux

package main

import (
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// view has what watches report about the cluster. Polling the API would cause much of the measured load.
type view struct {
	mu         sync.Mutex
	readyNodes map[string]bool
	certified  map[string]bool                // by route: whether it has a certificate
	rolledOut  map[string]string              // by app: the image of its last complete rollout
	pods       map[string]map[string]podTimes // by app and name; those of jobs have no app
	jobPods    int                            // how many have been created
}

// podTimes has when a pod was created, and when the watch first showed it with a node, and ready.
type podTimes struct{ created, bound, ready time.Time }

func newView() *view {
	return &view{
		readyNodes: map[string]bool{},
		certified:  map[string]bool{},
		rolledOut:  map[string]string{},
		pods:       map[string]map[string]podTimes{},
	}
}

// listWatchers returns the functions that keep the view up to date until their context ends.
func (v *view) listWatchers(c *client.Client) []func(context.Context) {
	return []func(context.Context){
		newWatcher(&v.mu, client.Of(c, api.Nodes), v.observeNode),
		newWatcher(&v.mu, client.Of(c, api.Apps), v.observeApp),
		newWatcher(&v.mu, client.Of(c, api.Pods), v.observePod),
		newWatcher(&v.mu, client.Of(c, api.Routes), v.observeRoute),
	}
}

func newWatcher[O api.Any](mu *sync.Mutex, kind *client.Kind[O], observe func(o O, exists bool)) func(context.Context) {
	known := map[string]O{} // by UID, to find what was deleted before a list

	update := func(o O, exists bool) {
		mu.Lock()
		defer mu.Unlock()

		observe(o, exists)

		known[o.GetMeta().UID] = o
		if !exists {
			delete(known, o.GetMeta().UID)
		}
	}

	handlers := client.Handlers[O]{
		Listed: func(all []O, _ int64) {
			deleted := maps.Clone(known)
			for _, o := range all {
				delete(deleted, o.GetMeta().UID)
				update(o, true)
			}

			for _, o := range deleted {
				update(o, false)
			}
		},
		Changed: func(event api.WatchEvent[O]) {
			if event.Type != api.EventBookmark {
				update(event.Object, event.Type == api.EventPut)
			}
		},
	}

	return func(ctx context.Context) { _ = client.ListAndWatch(ctx, kind, "", nil, handlers) } // it ends only with ctx
}

func (v *view) observeNode(node *api.Node, exists bool) {
	if exists && node.Status.Health.Schedulable() {
		v.readyNodes[node.Meta.Name] = true
	} else {
		delete(v.readyNodes, node.Meta.Name)
	}
}

func (v *view) observeApp(a *api.App, _ bool) {
	if a.Status.ObservedGeneration == a.Meta.Generation && a.Status.Rollout.Phase == api.RolloutComplete {
		v.rolledOut[a.Meta.Name] = a.Spec.Image
	}
}

func (v *view) observePod(pod *api.Pod, exists bool) {
	if v.pods[pod.Spec.App] == nil {
		v.pods[pod.Spec.App] = map[string]podTimes{}
	}

	siblings := v.pods[pod.Spec.App]
	if !exists {
		delete(siblings, pod.Meta.Name)
		return
	}

	times, isKnown := siblings[pod.Meta.Name]
	if !isKnown && pod.Spec.Job != "" {
		v.jobPods++
	}

	if pod.Spec.Node != "" && times.bound.IsZero() {
		times.bound = time.Now()
	}

	if pod.Status.Ready && times.ready.IsZero() {
		times.ready = time.Now()
	}

	times.created = pod.Meta.CreatedAt
	siblings[pod.Meta.Name] = times
}

func (v *view) observeRoute(route *api.Route, _ bool) {
	v.certified[route.Meta.Name] = route.Status.Certificate != nil
}

func (v *view) hasCertificate(a app) bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	return v.certified[a.name()]
}

func (v *view) listReadyNodes() []string {
	v.mu.Lock()
	defer v.mu.Unlock()

	return slices.Collect(maps.Keys(v.readyNodes))
}

func (v *view) countJobPods() int {
	v.mu.Lock()
	defer v.mu.Unlock()

	return v.jobPods
}

// listPods returns the pods of an app by name.
func (v *view) listPods(a app) map[string]podTimes {
	v.mu.Lock()
	defer v.mu.Unlock()

	return maps.Clone(v.pods[a.name()])
}

// isRolledOut reports whether the rollout of an app's version is complete, and no previous pod is left.
func (v *view) isRolledOut(a app) bool {
	v.mu.Lock()
	defer v.mu.Unlock()

	return v.rolledOut[a.name()] == a.image() && len(v.pods[a.name()]) == replicas
}
