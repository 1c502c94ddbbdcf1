//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const (
	appsPerAutoscaler = 30
	appsPerCronJob    = 100

	podLossInterval = 2 * time.Second
	scrapeInterval  = 15 * time.Second // as in examples/monitoring
	consoleInterval = 5 * time.Second  // as in clusterd/console
)

// latency is a kind of duration. The first six are those of Kubernetes' scalability SLOs:
// https://github.com/kubernetes/community/blob/master/sig-scalability/slos/slos.md
type latency string

const (
	write         latency = "write"
	readObject    latency = "read-object"
	readNamespace latency = "read-namespace"
	readCluster   latency = "read-cluster"
	podStartup    latency = "pod-startup" // from the creation of a pod until a watch shows it ready
	network       latency = "network"     // from then until all nodes have acknowledged its endpoint
	missingPod    latency = "missing-pod" // from the request that makes a pod necessary until it has a node
	plan          latency = "plan"
	scrape        latency = "scrape"
	wholeRelease  latency = "release"
)

var latencies = []latency{
	write, missingPod, readObject, readNamespace, readCluster, podStartup, network, plan, scrape, wholeRelease,
}

// measureBusy measures a cluster with releases, plans, lost pods, cron jobs, autoscalers, a console and a scraper.
func (c *cluster) measureBusy(ctx context.Context) error {
	// Autoscaled apps are taken out of c.available, so they get no releases (rollouts of a new image). The end of a
	// release is detected by the number of pods, which an autoscaler may change.
	var autoscaled []app
	for range c.filled / appsPerAutoscaler {
		autoscaled = append(autoscaled, <-c.available)
	}

	var withJob []app
	for number := 0; number < c.filled; number += appsPerCronJob {
		withJob = append(withJob, app{number: number})
	}

	err := errors.Join(
		forEach(ctx, autoscaled, func(ctx context.Context, a app) error {
			a.isAutoscaled = true
			return c.putApp(ctx, a)
		}),
		forEach(ctx, withJob, func(ctx context.Context, a app) error {
			return errors.Join(c.loadImage(ctx, a, jobImage), c.put(ctx, a, "jobs"))
		}),
		c.awaitQuiet(ctx),
	)
	if err != nil {
		return err
	}

	// The processes of the simulated nodes (hollows) compete with the servers for CPU, which real nodes would not.
	// Their priority is lowered only now, because they would have starved while the cluster was filled with apps.
	for _, p := range c.hollows {
		p.lowerPriority()
	}

	err = c.report("Busy", c.rounds, func() ([]value, error) {
		round := &busyRound{cluster: c, samples: map[latency][]time.Duration{}}
		return round.measure(ctx)
	})
	if err != nil {
		return err
	}

	// Remove the autoscalers and cron jobs again. isAutoscaled was set only in copies of the apps.
	return errors.Join(
		forEach(ctx, autoscaled, c.putApp),
		forEach(ctx, withJob, func(ctx context.Context, a app) error {
			return c.client.Call(ctx, http.MethodDelete, a.path("jobs"), nil, nil, nil)
		}),
	)
}

// busyRound causes the load of one round, and collects its samples.
type busyRound struct {
	*cluster

	mu       sync.Mutex
	samples  map[latency][]time.Duration
	released []time.Time // when each release ended
}

func (b *busyRound) measure(ctx context.Context) ([]value, error) {
	nodes, jobPods := b.view.listReadyNodes(), b.view.countJobPods()
	if len(nodes) == 0 {
		return nil, errors.New("no node is ready")
	}

	newReader := func(kind latency, path string) func(context.Context, int) error {
		return func(ctx context.Context, _ int) error { return b.get(ctx, kind, path) }
	}

	loads := []load{
		{time.Duration(float64(time.Second) / b.rate), b.timeRelease},
		{podLossInterval, b.deletePod},
		{b.window, b.openConsole},
		{consoleInterval, newReader(readCluster, "/v1/status?stale=true")},
		{consoleInterval, newReader(readCluster, "/v1/changes?since=1h&limit=500")},
		{scrapeInterval, newReader(scrape, "/metrics")},
		{scrapeInterval, newReader(readCluster, "/v1/metrics/objects")},
		{scrapeInterval, newReader(readCluster, "/v1/prometheus/targets")},
		{scrapeInterval / time.Duration(len(nodes)), func(ctx context.Context, i int) error {
			return b.scrapeNode(ctx, nodes[i%len(nodes)])
		}},
	}

	var failures []error

	spent, err := b.measureCost(func() error {
		failures = runLoads(ctx, b.window, loads...)
		return errors.Join(ctx.Err(), b.findExited())
	})

	for _, failure := range failures[:min(len(failures), 5)] {
		fmt.Printf("# failed: %q\n", failure)
	}

	values := append(spent.listValues(),
		value{computeRate(b.released), "releases/s"},
		value{float64(len(failures)), "failures"},
		value{float64(b.view.countJobPods() - jobPods), "cron-runs"})

	for _, kind := range latencies {
		values = append(values,
			value{computeQuantile(b.samples[kind], 0.5), string(kind) + "-p50-ms"},
			value{computeQuantile(b.samples[kind], 0.99), string(kind) + "-p99-ms"})
	}

	return values, err
}

func (b *busyRound) record(kind latency, took time.Duration) {
	b.mu.Lock()
	defer b.mu.Unlock()

	b.samples[kind] = append(b.samples[kind], took)
}

func (b *busyRound) recordSince(kind latency, began time.Time) { b.record(kind, time.Since(began)) }

func (b *busyRound) call(ctx context.Context, kind latency, method, path string, body any) error {
	defer b.recordSince(kind, time.Now())

	if err := b.client.Call(ctx, method, path, nil, body, nil); err != nil {
		return fmt.Errorf("%s %s: %w", method, path, err)
	}

	return nil
}

func (b *busyRound) get(ctx context.Context, kind latency, path string) error {
	defer b.recordSince(kind, time.Now())

	_, err := b.discard(ctx, path)

	return err
}

func (b *busyRound) scrapeNode(ctx context.Context, node string) error {
	err := b.get(ctx, scrape, "/v1/nodes/"+node+"/metrics")
	if api.Is(err, api.NotFound) { // the server has passed the request on, but simulated nodes have no metrics
		return nil
	}

	return err
}

// discard reads a response without decompressing or decoding it, which would take CPU from the server.
func (c *cluster) discard(ctx context.Context, path string) (revision string, err error) {
	header := http.Header{"Accept-Encoding": {"gzip"}}

	resp, err := c.client.Do(ctx, client.Request{Method: http.MethodGet, Path: path, Header: header})
	if err != nil {
		return "", fmt.Errorf("GET %s: %w", path, err)
	}
	defer resp.Body.Close()

	_, err = io.Copy(io.Discard, resp.Body)

	return resp.Header.Get(api.HeaderRevision), err
}

func (b *busyRound) timeRelease(ctx context.Context, _ int) error {
	defer b.recordSince(wholeRelease, time.Now())

	if err := b.release(ctx, b.planAndApply); err != nil {
		return err
	}

	b.mu.Lock()
	defer b.mu.Unlock()

	b.released = append(b.released, time.Now())

	return nil
}

// planAndApply sends what the provider sends for a state with one namespace, and a change of an app and its config.
func (b *busyRound) planAndApply(ctx context.Context, a app) error {
	for _, plural := range []string{"configs", "secrets", "apps", "services", "routes"} {
		err := errors.Join(b.get(ctx, readObject, a.path(plural)), b.get(ctx, readNamespace, a.collection(plural)))
		if err != nil {
			return err
		}
	}

	// This change is only planned. Its write would start a second rollout.
	spec := object{"data": object{"level": "debug"}}

	change, err := api.ProposePut(api.Configs.Ref(a.namespace(), a.name()), nil, spec)
	if err != nil {
		return err
	}

	err = errors.Join(
		b.call(ctx, plan, http.MethodPost, a.path("configs")+"/plan", object{"spec": spec}),
		b.call(ctx, plan, http.MethodPost, "/v1/effects", api.Proposal{Changes: []api.ProposedChange{change}}),
		b.call(ctx, plan, http.MethodPost, a.path("apps")+"/plan", a.declare("apps")),
	)
	if err != nil {
		return err
	}

	pod, err := b.causeNewPod(ctx, a, http.MethodPut, a.path("apps"), a.declare("apps"))
	if err != nil {
		return err
	}

	var answer api.ServedAnswer
	if err := b.client.Call(ctx, http.MethodGet, a.path("apps")+"/served", nil, nil, &answer); err != nil {
		return err
	}

	b.recordSince(network, pod.ready)

	if !answer.Served {
		return fmt.Errorf("%s is not served: %d nodes have not acknowledged its endpoints", a.name(), answer.Waiting)
	}

	return nil
}

func (b *busyRound) deletePod(ctx context.Context, _ int) error {
	a, err := b.takeApp(ctx)
	if err != nil {
		return err
	}

	defer func() { b.available <- a }()

	names := slices.Collect(maps.Keys(b.view.listPods(a)))
	if len(names) == 0 {
		return fmt.Errorf("%s has no pods", a.name())
	}

	_, err = b.causeNewPod(ctx, a, http.MethodDelete, a.collection("pods")+"/"+names[0], nil)

	return err
}

// causeNewPod sends a write after which an app needs a new pod, and waits until that is ready.
func (b *busyRound) causeNewPod(ctx context.Context, a app, method, path string, body any) (pod podTimes, err error) {
	previous, began := b.view.listPods(a), time.Now()

	if err := b.call(ctx, write, method, path, body); err != nil {
		return pod, err
	}

	err = b.await(ctx, a.name()+" has a new pod", func() bool {
		for name, times := range b.view.listPods(a) {
			if _, isOld := previous[name]; !isOld && !times.ready.IsZero() {
				pod = times
			}
		}

		return !pod.ready.IsZero()
	})
	if err != nil {
		return pod, err
	}

	b.record(missingPod, pod.bound.Sub(began))
	b.record(podStartup, pod.ready.Sub(pod.created))

	return pod, nil
}

// openConsole lists what the console of an administrator lists, and watches it until the round ends.
func (b *busyRound) openConsole(ctx context.Context, _ int) error {
	watching, cancel := context.WithTimeout(ctx, b.window)
	defer cancel()

	var watches errgroup.Group

	for _, path := range []string{
		"nodes?", "servers?", "notifications?", "namespaces?", "apps?", "jobs?", "services?", "routes?", "volumes?",
		"images?", "pods?view=brief&",
	} {
		watches.Go(func() error {
			began := time.Now()

			revision, err := b.discard(ctx, "/v1/"+path)
			if err != nil {
				return err
			}

			b.recordSince(readCluster, began)

			if _, err := b.discard(watching, "/v1/"+path+"watch=true&from="+revision); watching.Err() == nil {
				return err
			}

			return nil
		})
	}

	return watches.Wait()
}
