//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// releaseReplicas is the size of all apps in the benchmark "release".
const releaseReplicas = 2

// measureRelease measures the CPU of the control plane for one release at a time, among many apps with services.
// The systems take different times for a release, so what each uses in that time when idle is left out.
func (t *trial) measureRelease(ctx context.Context) error {
	if err := t.bootMachines(1); err != nil {
		return err
	}

	if err := t.startServer(ctx, true); err != nil { // with simulated nodes
		return err
	}

	var nodes sync.WaitGroup
	defer nodes.Wait()

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	nodes.Go(func() {
		if err := t.cluster.runWatchingNodes(ctx, t.watchingNodes); err != nil && ctx.Err() == nil {
			t.fail(err)
		}
	})

	if err := t.fillWithServices(ctx); err != nil {
		return err
	}

	idle, err := t.measureServerCost(func() error { return wait.Sleep(ctx, idleWindow) })
	if err != nil {
		return err
	}

	releases := min(8, t.apps)

	spent, err := t.measureServerCost(func() error { return t.releaseApps(ctx, releases) })
	if err != nil {
		return err
	}

	idleCores := idle.cpuSeconds / idle.seconds
	t.printf("  %d releases took %.1f s and %.2f s of CPU; idle: %.1f%% of a core",
		releases, spent.seconds, spent.cpuSeconds, 100*idleCores)

	row := fmt.Sprintf("release of 2 pods among %d apps on %d nodes, control plane CPU, ms", t.apps, t.watchingNodes)
	t.record(row, 1000*(spent.cpuSeconds-idleCores*spent.seconds)/float64(releases))

	return nil
}

// fillWithServices creates the apps and their services, and waits until the machine is quiet.
func (t *trial) fillWithServices(ctx context.Context) error {
	if err := t.awaitNodes(ctx, t.watchingNodes); err != nil {
		return err
	}

	if err := t.createApps(ctx, t.apps, releaseReplicas); err != nil {
		return err
	}

	err := retry(ctx, "all apps are rolled out", func() error {
		return checkCount("rollouts", t.view.rollouts.count(func(r rollout) bool { return r.isComplete }), t.apps)
	})
	if err != nil {
		return err
	}

	for i := range t.apps {
		if err := t.cluster.putInternalService(ctx, formatAppName(i)); err != nil {
			return err
		}
	}

	return errors.Join(wait.Sleep(ctx, idleDelay), t.awaitQuiet(ctx))
}

// releaseApps replaces the image of the first n apps, one after the other.
func (t *trial) releaseApps(ctx context.Context, n int) error {
	for i := range n {
		next := app{name: formatAppName(i), image: secondImage, replicas: releaseReplicas}
		if err := t.cluster.putApp(ctx, next); err != nil {
			return err
		}

		err := retry(ctx, "all pods are replaced", func() error {
			return errors.Join(
				t.view.checkReported(next),
				checkCount("pods", t.view.pods.size(), t.apps*releaseReplicas),
			)
		})
		if err != nil {
			return err
		}

		if err := wait.Sleep(ctx, time.Second); err != nil { // the last changes are on their way to the nodes
			return err
		}
	}

	return nil
}

// measureServerCost is measureCost with the CPU time of the control plane alone.
func (t *trial) measureServerCost(action func() error) (cost, error) {
	before, err := readResources(t.lab.server())
	if err != nil {
		return cost{}, err
	}

	began := time.Now()

	if err := action(); err != nil {
		return cost{}, err
	}

	after, err := readResources(t.lab.server())

	return cost{seconds: time.Since(began).Seconds(), cpuSeconds: after.cpuSeconds - before.cpuSeconds}, err
}
