//go:build linux

package main

import (
	"context"
	"fmt"
	"maps"
	"sync"
	"time"
)

// cluster is clusterd or Kubernetes on the machines of a lab. Its methods only send requests. What ends
// a measurement is the same code for all systems.
type cluster interface {
	// startServer starts the control plane, and returns when its API answers.
	startServer(ctx context.Context) error
	// startNode starts the daemons of a node.
	startNode(ctx context.Context, m *machine) error
	// simulateNodes adds nodes that accept pods, but do not run them.
	simulateNodes(ctx context.Context, n int) error
	// runWatchingNodes runs simulated nodes until ctx ends. They watch what real ones do, and report pods as ready.
	runWatchingNodes(ctx context.Context, n int) error
	// awaitAdmission returns when the API accepts pods.
	awaitAdmission(ctx context.Context) error
	// loadImages puts the images on all nodes.
	loadImages(ctx context.Context) error
	// watchers returns the functions that keep a view up to date until their context ends.
	watchers(v *view) []func(context.Context)

	putApp(ctx context.Context, a app) error
	// putService creates the service of the app web, at nodePort.
	putService(ctx context.Context) error
	// putInternalService creates a service without a node port for an app.
	putInternalService(ctx context.Context, app string) error
	// deleteWeb deletes the app web and its service.
	deleteWeb(ctx context.Context) error

	// putConfig writes a config. Kubernetes needs isNew, because it has different requests to create and to update.
	putConfig(ctx context.Context, name, value string, isNew bool) error
	// declare returns a Terraform configuration with an app and its service, and the source of its provider.
	declare(a app) (source string, configuration object)
}

// What all systems get for the app.
const (
	appName    = "web"
	appCPU     = "20m"
	appMemory  = "64Mi"
	healthPath = "/healthz"
	nodePort   = 30080

	firstImage  = "nginx:1.0"
	secondImage = "nginx:2.0"
)

// app is an app of clusterd, or a Deployment.
type app struct {
	name       string
	image      string
	replicas   int
	startDelay time.Duration // before nginx listens

	healthyFor      string // only for clusterd; empty for the default
	minReadySeconds int    // only for Kubernetes
}

// listCommand returns the command of an app with a startDelay.
func (a app) listCommand() []string {
	return []string{"sh", "-c", fmt.Sprintf("sleep %g; exec nginx -g 'daemon off;'", a.startDelay.Seconds())}
}

// pod is what the API reports about a pod.
type pod struct {
	image   string
	node    string
	isReady bool // and not stopping
}

// rollout is what the API reports about an app.
type rollout struct {
	image      string
	replicas   int
	isComplete bool
}

// view has what the API of a cluster reports.
type view struct {
	nodes    table[bool] // whether the node accepts pods
	pods     table[pod]
	rollouts table[rollout]
}

// checkNodes returns an error unless this many nodes accept pods.
func (v *view) checkNodes(want int) error {
	return checkCount("ready nodes", v.nodes.count(func(isReady bool) bool { return isReady }), want)
}

// checkReady returns an error unless all replicas of an app are ready.
func (v *view) checkReady(a app) error {
	ready := v.pods.count(func(p pod) bool { return p.isReady && p.image == a.image })
	return checkCount("ready pods of "+a.image, ready, a.replicas)
}

// checkReported returns an error unless the system calls the rollout of an app complete.
func (v *view) checkReported(a app) error {
	want := rollout{image: a.image, replicas: a.replicas, isComplete: true}
	if got := v.rollouts.clone()[a.name]; got != want {
		return fmt.Errorf("got the rollout %+v, want %+v", got, want)
	}

	return nil
}

// checkReplaced returns an error unless all replicas of an app are ready, and no other pod is left.
func (v *view) checkReplaced(a app) error {
	if err := v.checkReady(a); err != nil {
		return err
	}

	return checkCount("pods", v.pods.size(), a.replicas)
}

func checkCount(what string, got, want int) error {
	if got != want {
		return fmt.Errorf("got %d %s, want %d", got, what, want)
	}

	return nil
}

// table has the objects of one kind by name. It is safe for concurrent use.
type table[V any] struct {
	mu      sync.Mutex
	objects map[string]V
}

func (t *table[V]) update(name string, value V, isDeleted bool) {
	t.mu.Lock()
	defer t.mu.Unlock()

	if t.objects == nil {
		t.objects = map[string]V{}
	}

	t.objects[name] = value

	if isDeleted {
		delete(t.objects, name)
	}
}

func (t *table[V]) count(matches func(V) bool) (n int) {
	t.mu.Lock()
	defer t.mu.Unlock()

	for _, value := range t.objects {
		if matches(value) {
			n++
		}
	}

	return n
}

func (t *table[V]) size() int { return t.count(func(V) bool { return true }) }

func (t *table[V]) clone() map[string]V {
	t.mu.Lock()
	defer t.mu.Unlock()

	return maps.Clone(t.objects)
}
