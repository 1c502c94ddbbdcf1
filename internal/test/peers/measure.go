//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/usage"
)

// measurement records one or more rows of the table that compares clusterd with other systems. A trial runs the
// measurements for one system, on a cluster that they share. The system tuned is Kubernetes with tuned settings.
type measurement struct {
	name          string // by which the user selects it in ROWS
	systems       []system
	run           func(*trial, context.Context) error
	needsProvider bool
}

var (
	orchestrators = []system{clusterd, kubernetes, tuned}
	untuned       = []system{clusterd, kubernetes} // for what tuning does not improve
)

// measurements are in the order of a trial. idle needs a new cluster, and the last three destroy it.
var measurements = []measurement{
	{name: "size", systems: untuned, run: (*trial).measureSize, needsProvider: true},
	{name: "up", systems: orchestrators, run: (*trial).measureUp},
	{name: "idle", systems: untuned, run: (*trial).measureIdle},
	{name: "start", systems: orchestrators, run: (*trial).measureStart},
	{name: "terraform", systems: orchestrators, run: (*trial).measureTerraform, needsProvider: true},
	{name: "scale", systems: orchestrators, run: (*trial).measureScaling},
	{name: "scale", systems: []system{bareContainerd}, run: (*trial).measureBareScaling},
	newRollingUpdate(48),
	newRollingUpdate(12),
	newRollingUpdate(3),
	{name: "slow", systems: orchestrators, run: (*trial).measureSlowUpdate},
	{name: "write", systems: untuned, run: (*trial).measureWrites},
	{name: "retained", systems: untuned, run: (*trial).measureRetained},
	{name: "cut", systems: orchestrators, run: (*trial).measurePowerCut},
	{name: "bind", systems: orchestrators, run: (*trial).measureBinding},
	// With its default rate limits, Kubernetes takes many minutes to create the apps.
	{name: "release", systems: []system{clusterd, tuned}, run: (*trial).measureRelease},
}

// selectMeasurements returns the measurements in a list of names, or all for an empty list.
func selectMeasurements(list string) ([]measurement, error) {
	names := strings.Fields(strings.ReplaceAll(list, ",", " "))
	if len(names) == 0 {
		return measurements, nil
	}

	var known []string
	for _, m := range measurements {
		known = append(known, m.name)
	}

	for _, name := range names {
		if !slices.Contains(known, name) {
			return nil, fmt.Errorf("ROWS must have names from %s, got %q",
				strings.Join(slices.Compact(known), ","), name)
		}
	}

	isOmitted := func(m measurement) bool { return !slices.Contains(names, m.name) }

	return slices.DeleteFunc(slices.Clone(measurements), isOmitted), nil
}

const mebibyte = 1 << 20

func (t *trial) measureSize(context.Context) error {
	return errors.Join(
		t.recordSize("programs with CLI, without runc, MB", t.listPrograms(t.system)...),
		t.recordSize("Terraform provider, MB", t.findProvider(t.system)),
	)
}

func (t *trial) recordSize(row string, paths ...string) error {
	var size int64

	for _, path := range paths {
		file, err := os.Stat(path)
		if err != nil {
			return err
		}

		size += file.Size()
	}

	t.record(row, float64(size)/1e6)

	return nil
}

func (t *trial) measureUp(ctx context.Context) error {
	if err := t.bootMachines(nodeCount); err != nil {
		return err
	}

	if err := t.awaitQuiet(ctx); err != nil {
		return err
	}

	spent, err := measureCost(func() error { return t.startCluster(ctx) })
	if err != nil {
		return err
	}

	t.record("empty cluster, until 3 nodes are ready, s", spent.seconds)

	return t.loadImages(ctx)
}

const (
	// idleDelay is how long a cluster must be left alone before it counts as idle.
	idleDelay = 10 * time.Second
	// idleWindow is a multiple of the timer intervals of both systems, which are at most 10 seconds.
	idleWindow = 20 * time.Second
)

// footprint is what an idle machine uses on average.
type footprint struct {
	proportional, anonymous float64 // MiB
	cpu                     float64 // percent of a core
}

func newFootprint(before, after resources, machines int) footprint {
	return footprint{
		proportional: float64(after.Proportional) / mebibyte / float64(machines),
		anonymous:    float64(after.Anonymous) / mebibyte / float64(machines),
		cpu:          100 * (after.cpuSeconds - before.cpuSeconds) / idleWindow.Seconds() / float64(machines),
	}
}

// measureIdle measures nodes with 0, 10 and 20 pods. The first step alone would understate the cost of a pod:
// an empty node still has memory from loading the images, which its pods then reuse.
func (t *trial) measureIdle(ctx context.Context) error {
	const step = 10

	server, previous, err := t.observeIdle(ctx, 0)
	if err != nil {
		return err
	}

	t.recordFootprint("new control plane", server)
	t.recordFootprint("node without pods", previous)

	for _, pods := range []int{step, 2 * step} {
		_, node, err := t.observeIdle(ctx, pods*nodeCount)
		if err != nil {
			return err
		}

		if pods == step {
			t.recordFootprint(fmt.Sprintf("node with %d pods", pods), node)
		}

		row := fmt.Sprintf("per additional pod, from %d to %d", pods-step, pods)
		t.record(row+", MiB PSS", (node.proportional-previous.proportional)/step)
		t.record(row+", MiB anonymous", (node.anonymous-previous.anonymous)/step)

		previous = node
	}

	return nil
}

func (t *trial) measureRetained(ctx context.Context) error {
	server, _, err := t.observeIdle(ctx, 0)
	if err != nil {
		return err
	}

	t.recordFootprint("control plane after the timed rows", server)

	return nil
}

func (t *trial) recordFootprint(of string, f footprint) {
	t.record(of+", MiB PSS", f.proportional)
	t.record(of+", MiB anonymous", f.anonymous)
	t.record(of+", idle, % of a core", f.cpu)
}

// observeIdle leaves a cluster with this many pods alone. All systems get the same time to release memory.
func (t *trial) observeIdle(ctx context.Context, replicas int) (server, node footprint, err error) {
	if err := t.setReplicas(ctx, replicas); err != nil {
		return server, node, err
	}

	var servers, nodes [2]resources

	for i, delay := range []time.Duration{idleDelay, idleWindow} {
		if err := wait.Sleep(ctx, delay); err != nil {
			return server, node, err
		}

		if servers[i], err = readResources(t.lab.server()); err != nil {
			return server, node, err
		}

		if nodes[i], err = readResources(t.lab.nodes()...); err != nil {
			return server, node, err
		}
	}

	return newFootprint(servers[0], servers[1], 1), newFootprint(nodes[0], nodes[1], nodeCount), nil
}

// prepareFirstStart leaves a cluster without pods whose nodes have run the image before.
func (t *trial) prepareFirstStart(ctx context.Context) error {
	if t.web.replicas == 0 {
		if err := t.setReplicas(ctx, nodeCount); err != nil {
			return err
		}
	}

	return t.prepare(ctx, 0)
}

func (t *trial) measureStart(ctx context.Context) error {
	if err := t.prepareFirstStart(ctx); err != nil {
		return err
	}

	spent, err := measureCost(func() error {
		if err := t.deploy(ctx, newWeb(firstImage, 3)); err != nil {
			return err
		}

		return awaitAnswers(ctx, t.lab.nodes(), 3)
	})
	if err != nil {
		return err
	}

	t.record("3 replicas and a service answer, s", spent.seconds)

	return t.awaitRollout(ctx)
}

// The number of replicas before and after scaling.
const (
	scaleFrom = 3
	scaleTo   = 50
)

func (t *trial) measureScaling(ctx context.Context) error {
	if err := t.prepare(ctx, scaleFrom); err != nil {
		return err
	}

	err := t.recordScaling(func() error {
		if err := t.deploy(ctx, newWeb(t.web.image, scaleTo)); err != nil {
			return err
		}

		return await(ctx, "all pods are ready", func() error { return t.view.checkReady(t.web) })
	})
	if err != nil {
		return err
	}

	return t.awaitRollout(ctx)
}

func (t *trial) measureBareScaling(ctx context.Context) error {
	if err := t.bootMachines(nodeCount); err != nil {
		return err
	}

	var nodes []*bareNode

	for _, m := range t.lab.nodes() {
		node, err := t.lab.startBareNode(ctx, m)
		if err != nil {
			return err
		}
		defer node.client.Close()

		nodes = append(nodes, node)
	}

	scale := func(from, to int) error {
		var starts errgroup.Group
		for i := from; i < to; i++ {
			starts.Go(func() error { return nodes[i%len(nodes)].run(ctx, fmt.Sprint(appName, i)) })
		}

		return starts.Wait()
	}

	if err := scale(0, scaleFrom); err != nil {
		return err
	}

	// Otherwise the images would be written to disk during the measurement.
	unix.Sync()

	if err := t.awaitQuiet(ctx); err != nil {
		return err
	}

	return t.recordScaling(func() error { return scale(scaleFrom, scaleTo) })
}

func (t *trial) recordScaling(scale func() error) error {
	spent, err := measureCost(scale)
	if err != nil {
		return err
	}

	t.record("3 to 50 replicas, all ready, s", spent.seconds)
	t.record("3 to 50 replicas, CPU per pod, ms", 1000*spent.cpuSeconds/(scaleTo-scaleFrom))

	return nil
}

func newRollingUpdate(replicas int) measurement {
	return measurement{
		name:    fmt.Sprint("roll", replicas),
		systems: orchestrators,
		run:     func(t *trial, ctx context.Context) error { return t.measureRollingUpdates(ctx, replicas) },
	}
}

// rollingUpdate is the result of a rolling update.
type rollingUpdate struct {
	reported       time.Duration // until the system calls the rollout complete
	replaced       time.Duration // until only ready pods of the new version exist
	failedRequests int
}

// measureRollingUpdates measures an update with each system's defaults, and then with the other one's wait for new
// pods. clusterd waits 5 seconds by default and Kubernetes does not, so their first update stands in one more row.
func (t *trial) measureRollingUpdates(ctx context.Context, replicas int) error {
	name := fmt.Sprintf("rolling update of %d", replicas)

	byDefault, err := t.roll(ctx, app{replicas: replicas})
	if err != nil {
		return err
	}

	t.recordRollingUpdate(name, byDefault)

	withoutWait, withWait := byDefault, byDefault
	if t.system == clusterd {
		withoutWait, err = t.roll(ctx, app{replicas: replicas, healthyFor: "0s"})
	} else {
		withWait, err = t.roll(ctx, app{replicas: replicas, minReadySeconds: 5})
	}

	if err != nil {
		return err
	}

	t.recordRollingUpdate(name+" with `healthy_for = \"0s\"`", withoutWait)
	t.recordRollingUpdate(name+" with `minReadySeconds: 5`", withWait)

	return nil
}

// measureSlowUpdate measures the update to a program that is slow to start. The old pods have started at once, which
// shortens only the preparation.
func (t *trial) measureSlowUpdate(ctx context.Context) error {
	update, err := t.roll(ctx, app{replicas: 12, startDelay: 15 * time.Second})
	if err != nil {
		return err
	}

	t.recordRollingUpdate("rolling update of 12 that start in 15 s", update)

	return nil
}

func (t *trial) recordRollingUpdate(name string, update rollingUpdate) {
	t.record(name+", s", update.replaced.Seconds())
	t.record(name+", reported as complete, s", update.reported.Seconds())
	t.record(name+", failed requests", float64(update.failedRequests))
}

// roll replaces the image of the app web under load. next has its other settings.
func (t *trial) roll(ctx context.Context, next app) (update rollingUpdate, err error) {
	const margin = time.Second // of the load, before and after the update

	if err := t.prepare(ctx, next.replicas); err != nil {
		return update, err
	}

	if err := awaitAnswers(ctx, t.lab.nodes(), next.replicas); err != nil {
		return update, err
	}

	next.name = appName
	next.image = secondImage

	if t.web.image == secondImage {
		next.image = firstImage
	}

	load := startLoad(ctx, t.lab.nodes())
	defer load.finish()

	if err := wait.Sleep(ctx, margin); err != nil {
		return update, err
	}

	began := time.Now()

	if err := t.deploy(ctx, next); err != nil {
		return update, err
	}

	if err := t.awaitReported(ctx); err != nil {
		return update, err
	}

	update.reported = time.Since(began)

	if err := t.awaitRollout(ctx); err != nil {
		return update, err
	}

	update.replaced = time.Since(began)

	if err := wait.Sleep(ctx, margin); err != nil {
		return update, err
	}

	load.finish()

	update.failedRequests = len(load.failures)
	if update.failedRequests > 0 {
		t.printf("  %d of %d requests failed, the first with: %s", update.failedRequests, load.sent, load.failures[0])
	}

	return update, ctx.Err()
}

func (t *trial) measureWrites(ctx context.Context) error {
	const configs, updates = 100, 1000

	if err := t.prepare(ctx, 0); err != nil {
		return err
	}

	var milliseconds []float64

	// The first write of each config creates it. Only the updates after that count.
	for i := range configs + updates {
		began := time.Now()

		if err := t.cluster.putConfig(ctx, fmt.Sprint("config-", i%configs), fmt.Sprint(i), i < configs); err != nil {
			return err
		}

		milliseconds = append(milliseconds, 1000*time.Since(began).Seconds())
	}

	t.record("write, p50, ms", usage.Quantile(milliseconds[configs:], 0.5))
	t.record("write, p99, ms", usage.Quantile(milliseconds[configs:], 0.99))

	return nil
}

// awaitOrGiveUp is await for what takes Kubernetes with defaults many minutes, which only its timers and
// rate limits cause. That system gets 20 seconds.
func (t *trial) awaitOrGiveUp(ctx context.Context, what string, check func() error) (gaveUp bool, err error) {
	if t.system != kubernetes {
		return false, retry(ctx, what, check)
	}

	err = poll(ctx, what, retryInterval, 20*time.Second, check)
	if errors.Is(err, errTimeout) {
		return true, nil
	}

	return false, err
}

func (t *trial) measurePowerCut(ctx context.Context) error {
	const replicas = 3

	if err := t.setReplicas(ctx, 0); err != nil { // new pods are spread evenly
		return err
	}

	if err := t.prepare(ctx, replicas); err != nil {
		return err
	}

	hasPod := func(m *machine) bool {
		return t.view.pods.count(func(p pod) bool { return p.node == m.Hostname }) > 0
	}
	victim := t.lab.nodes()[slices.IndexFunc(t.lab.nodes(), hasPod)]
	began := time.Now()

	if err := victim.powerOff(); err != nil {
		return err
	}

	gaveUp, err := t.awaitOrGiveUp(ctx, "the pod is replaced", func() error {
		ready := t.view.pods.count(func(p pod) bool { return p.isReady && p.node != victim.Hostname })
		return checkCount("ready pods on the other nodes", ready, replicas)
	})
	if err != nil {
		return err
	}

	t.recordSample(
		"power cut, until 3 are ready again, s",
		sample{n: time.Since(began).Seconds(), isLowerBound: gaveUp},
	)

	return nil
}

func (t *trial) measureBinding(ctx context.Context) error {
	const nodes, apps, replicas = 200, 100, 100

	if err := t.startSimulation(ctx, nodes); err != nil {
		return err
	}

	before, err := readResources(t.lab.server())
	if err != nil {
		return err
	}

	began := time.Now()

	if err := t.createApps(ctx, apps, replicas); err != nil {
		return err
	}

	countBound := func() int { return t.view.pods.count(func(p pod) bool { return p.node != "" }) }

	gaveUp, err := t.awaitOrGiveUp(ctx, "all pods have a node", func() error {
		return checkCount("pods with a node", countBound(), apps*replicas)
	})
	if err != nil {
		return err
	}

	t.record(
		"bind 10,000 pods to 200 nodes, pods/s (more is better)",
		float64(countBound())/time.Since(began).Seconds(),
	)

	after, err := readResources(t.lab.server())
	if err != nil || gaveUp { // the cost of fewer pods cannot be compared
		return err
	}

	t.record("bind 10,000 pods, CPU per pod, ms", 1000*(after.cpuSeconds-before.cpuSeconds)/(apps*replicas))
	t.record("bind 10,000 pods, control plane, MiB PSS", float64(after.Proportional)/mebibyte)

	return nil
}

func formatAppName(i int) string { return fmt.Sprint("app-", i) }

// createApps creates apps with the default parallelism of Terraform.
func (t *trial) createApps(ctx context.Context, apps, replicas int) error {
	var writers errgroup.Group
	writers.SetLimit(10)

	for i := range apps {
		a := app{name: formatAppName(i), image: firstImage, replicas: replicas}
		writers.Go(func() error { return t.cluster.putApp(ctx, a) })
	}

	return writers.Wait()
}

// startSimulation replaces the cluster with a quiet one whose nodes run no pods.
func (t *trial) startSimulation(ctx context.Context, nodes int) error {
	if err := t.bootMachines(1); err != nil {
		return err
	}

	// true prepares the control plane for simulated nodes.
	if err := t.startServer(ctx, true); err != nil {
		return err
	}

	if err := t.cluster.simulateNodes(ctx, nodes); err != nil {
		return err
	}

	if err := t.awaitNodes(ctx, nodes); err != nil {
		return err
	}

	return t.awaitQuiet(ctx)
}
