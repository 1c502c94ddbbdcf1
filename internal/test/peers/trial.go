//go:build linux

package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/prometheus/procfs"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	nodeCount = 3

	stepTimeout   = 5 * time.Minute
	checkInterval = 5 * time.Millisecond  // of checks that end a measurement
	retryInterval = 20 * time.Millisecond // of checks that cost more
)

// trial is the turn of one system in one round. Its measurements share a cluster.
type trial struct {
	config

	system  system
	round   int
	results *results
	fail    context.CancelCauseFunc // ends the trial

	lab          *lab
	cluster      cluster
	view         *view
	stopWatching func()
	web          app // as it was last written; without replicas if it does not exist
}

func (t *trial) run(ctx context.Context, selected []measurement) error {
	ctx, t.fail = context.WithCancelCause(ctx)
	defer t.fail(nil)

	return errors.Join(t.measure(ctx, selected), t.removeCluster())
}

func (t *trial) measure(ctx context.Context, selected []measurement) error {
	for _, m := range selected {
		if !slices.Contains(m.systems, t.system) {
			continue
		}

		t.printf("%s", m.name)
		began := time.Now()

		if err := m.run(t, ctx); err != nil {
			return fmt.Errorf("%s: %w", m.name, cmp.Or(context.Cause(ctx), err))
		}

		t.printf("%s took %.0f s", m.name, time.Since(began).Seconds())
	}

	return nil
}

// printf reports progress.
func (t *trial) printf(format string, args ...any) {
	fmt.Fprintf(os.Stderr, "round %d of %d, %s: %s\n", t.round, t.rounds, t.system, fmt.Sprintf(format, args...))
}

func (t *trial) record(row string, n float64) { t.recordSample(row, sample{n: n}) }

func (t *trial) recordSample(row string, s sample) {
	t.printf("  %s: %s", row, s)
	t.results.add(row, t.system, s)
}

// bootMachines replaces the cluster with empty machines.
func (t *trial) bootMachines(nodes int) error {
	if err := t.removeCluster(); err != nil {
		return err
	}

	t.lab = &lab{config: t.config}
	t.lab.logs = filepath.Join(t.logs, fmt.Sprintf("%d-%s", t.round, strings.ReplaceAll(string(t.system), " ", "-")))

	// Only Kubernetes needs the kernel-wide settings that a kubelet changes.
	if t.system == clusterd {
		return t.lab.boot(nodes, nil, t.fail)
	}

	return t.lab.boot(nodes, kubeletSysctls, t.fail)
}

func (t *trial) removeCluster() error {
	if t.lab == nil {
		return nil
	}

	if t.stopWatching != nil {
		t.stopWatching()
	}

	err := t.lab.remove()

	t.lab = nil
	t.cluster = nil
	t.stopWatching = nil
	t.web = app{}

	return err
}

// startServer starts the control plane, and a view of it.
func (t *trial) startServer(ctx context.Context, hasSimulatedNodes bool) error {
	t.cluster = &kubernetesCluster{lab: t.lab, isTuned: t.system == tuned, hasSimulatedNodes: hasSimulatedNodes}
	if t.system == clusterd {
		t.cluster = &clusterdCluster{lab: t.lab}
	}

	if err := t.cluster.startServer(ctx); err != nil {
		return err
	}

	ctx, cancel := context.WithCancel(ctx)
	t.view = &view{}

	var watchers sync.WaitGroup
	for _, watch := range t.cluster.watchers(t.view) {
		watchers.Go(func() { watch(ctx) })
	}

	t.stopWatching = func() {
		cancel()
		watchers.Wait()
	}

	return nil
}

// startCluster starts the server, and then all nodes at once, none of them simulated. It returns when the cluster can
// run pods.
func (t *trial) startCluster(ctx context.Context) error {
	if err := t.startServer(ctx, false); err != nil {
		return err
	}

	var nodes errgroup.Group
	for _, m := range t.lab.nodes() {
		nodes.Go(func() error { return t.cluster.startNode(ctx, m) })
	}

	if err := nodes.Wait(); err != nil {
		return err
	}

	return t.awaitNodes(ctx, nodeCount)
}

func (t *trial) awaitNodes(ctx context.Context, n int) error {
	if err := await(ctx, "all nodes are ready", func() error { return t.view.checkNodes(n) }); err != nil {
		return err
	}

	return t.cluster.awaitAdmission(ctx)
}

// ensureCluster starts a cluster with the images, unless one runs.
func (t *trial) ensureCluster(ctx context.Context) error {
	if t.cluster != nil {
		return nil
	}

	if err := t.bootMachines(nodeCount); err != nil {
		return err
	}

	if err := t.startCluster(ctx); err != nil {
		return err
	}

	return t.loadImages(ctx)
}

func (t *trial) loadImages(ctx context.Context) error {
	defer unix.Sync() // or else the images would be written during a measurement

	return t.cluster.loadImages(ctx)
}

// prepare waits until a cluster runs this many pods of the app and no others, and the machine is quiet.
func (t *trial) prepare(ctx context.Context, replicas int) error {
	if err := t.setReplicas(ctx, replicas); err != nil {
		return err
	}

	return t.awaitQuiet(ctx)
}

// setReplicas creates, scales or deletes the app, and waits for the result.
func (t *trial) setReplicas(ctx context.Context, replicas int) error {
	if err := t.ensureCluster(ctx); err != nil {
		return err
	}

	switch replicas {
	case t.web.replicas:
		return nil
	case 0:
		t.web = app{}

		if err := t.cluster.deleteWeb(ctx); err != nil {
			return err
		}

		return t.awaitEmpty(ctx)
	}

	if err := t.deploy(ctx, newWeb(cmp.Or(t.web.image, firstImage), replicas)); err != nil {
		return err
	}

	return t.awaitRollout(ctx)
}

func newWeb(image string, replicas int) app {
	return app{name: appName, image: image, replicas: replicas}
}

// deploy writes the app, and its service if the app is new.
func (t *trial) deploy(ctx context.Context, web app) error {
	isNew := t.web.replicas == 0
	t.web = web

	if err := t.cluster.putApp(ctx, web); err != nil || !isNew {
		return err
	}

	return t.cluster.putService(ctx)
}

func (t *trial) awaitReported(ctx context.Context) error {
	return await(ctx, "the rollout is complete", func() error { return t.view.checkReported(t.web) })
}

// awaitRollout waits until the system calls the rollout complete, and only ready pods of the new version exist.
func (t *trial) awaitRollout(ctx context.Context) error {
	if err := t.awaitReported(ctx); err != nil {
		return err
	}

	return await(ctx, "all pods are replaced", func() error { return t.view.checkReplaced(t.web) })
}

func (t *trial) awaitEmpty(ctx context.Context) error {
	return await(ctx, "the app is deleted", func() error {
		return checkCount("pods and apps", t.view.pods.size()+t.view.rollouts.size(), 0)
	})
}

// awaitQuiet waits until this machine uses little CPU. Kubernetes still runs CNI plugins when its API
// has deleted the pods, and the kernel removes their networks even later.
func (t *trial) awaitQuiet(ctx context.Context) error {
	const (
		window      = time.Second
		idleCores   = 0.25
		coresPerPod = 0.005 // for health checks
	)

	t.results.preparations++

	for began := time.Now(); time.Since(began) < t.settle; {
		spent, err := measureCost(func() error { return wait.Sleep(ctx, window) })
		if err != nil || spent.cpuSeconds/spent.seconds < idleCores+coresPerPod*float64(t.web.replicas) {
			return err
		}
	}

	t.printf("  the machine is still busy after %s", t.settle)
	t.results.disturbed++

	return nil
}

// cost is the time that an action has taken.
type cost struct {
	seconds    float64
	cpuSeconds float64 // of this whole machine, including the kernel
}

func measureCost(action func() error) (cost, error) {
	before, err := readBusySeconds()
	if err != nil {
		return cost{}, err
	}

	began := time.Now()

	if err := action(); err != nil {
		return cost{}, err
	}

	seconds := time.Since(began).Seconds()
	after, err := readBusySeconds()

	return cost{seconds: seconds, cpuSeconds: after - before}, err
}

func readBusySeconds() (float64, error) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return 0, err
	}

	stat, err := proc.Stat()
	cpu := stat.CPUTotal

	return cpu.User + cpu.Nice + cpu.System + cpu.IRQ + cpu.SoftIRQ, err
}

// errTimeout is the cause of a wait that has reached its limit.
var errTimeout = errors.New("timeout")

// await waits until a cheap check succeeds. what states the condition, such as "the pod is ready".
func await(ctx context.Context, what string, check func() error) error {
	return poll(ctx, what, checkInterval, stepTimeout, check)
}

// retry is await for an attempt that would slow down what it waits for.
func retry(ctx context.Context, what string, attempt func() error) error {
	return poll(ctx, what, retryInterval, stepTimeout, attempt)
}

func poll(ctx context.Context, what string, interval, limit time.Duration, check func() error) error {
	for began := time.Now(); ; {
		err := check()
		if err == nil {
			return nil
		}

		if time.Since(began) > limit {
			return fmt.Errorf("%w: waited %s until %s: %w", errTimeout, limit, what, err)
		}

		if err := wait.Sleep(ctx, interval); err != nil {
			return err
		}
	}
}
