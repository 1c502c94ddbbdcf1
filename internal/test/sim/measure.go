//go:build linux

package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// idleDelay is how long the cluster must be left alone before it counts as idle.
const idleDelay = 15 * time.Second

// measureIdle measures CPU usage and memory of the processes, and writes to the store, while
// nothing changes.
func (s sizes) measureIdle(ctx context.Context, name string, c *cluster, processes ...*process) error {
	if err := wait.Sleep(ctx, idleDelay); err != nil {
		return err
	}

	revision := func() (int64, error) {
		_, rev, err := client.Of(c.client, api.Servers).List(ctx, "", nil)
		return rev, err
	}

	before, err := revision()
	if err != nil {
		return err
	}

	was := make([]time.Duration, len(processes))
	for i, p := range processes {
		was[i] = p.readCPU()
	}

	began := time.Now()

	if err := wait.Sleep(ctx, s.steady); err != nil {
		return err
	}

	took := time.Since(began)

	after, err := revision()
	if err != nil {
		return err
	}

	share := func(p *process, was time.Duration) float64 {
		return 100 * (p.readCPU() - was).Seconds() / took.Seconds()
	}
	values := []value{
		{float64(after-before) / took.Seconds(), "writes/s"},
		{processes[0].readMemory(), "server-MB"},
		{share(processes[0], was[0]), "server-%core"},
	}

	if len(processes) > 1 {
		var mb, core float64
		for i, p := range processes[1:] {
			mb += p.readMemory()
			core += share(p, was[i+1])
		}

		values = append(values, value{mb, "nodes-MB"}, value{core, "nodes-%core"})
	}

	report(name, 1, took, values...)

	return nil
}

// measurePods measures the time from the creation of apps until all their pods have a node, or
// until all are ready.
func (s sizes) measurePods(ctx context.Context, c *cluster, what string, nodes, pods int) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()

	_, from, err := client.Of(c.client, api.Servers).List(ctx, "", nil)
	if err != nil {
		return err
	}

	cpu := func() (server, nodes time.Duration) {
		for _, p := range c.hollows {
			nodes += p.readCPU()
		}

		return c.readCPU(), nodes
	}
	server, hollow := cpu()

	committed, conflicts, err := c.readTransactions(ctx)
	if err != nil {
		return err
	}

	began := time.Now()
	failed := make(chan error, 1)
	go func() { failed <- s.createApps(ctx, c, pods) }()

	watch := tally{
		pods:   pods,
		uids:   map[string]bool{},
		from:   from,
		counts: func(p *countedPod) bool { return p.Spec.Node != "" },
	}
	if what == "Running" {
		watch.counts = func(p *countedPod) bool { return p.Status.Ready }
	}

	if err := watch.follow(ctx, c.client); err != nil {
		return err
	}

	took := time.Since(began)
	each := float64(pods)
	srv, at := cpu()
	values := []value{
		{each / took.Seconds(), "pods/s"},
		{float64((srv - server).Microseconds()) / each, "server-cpu-us/pod"},
		{float64((at - hollow).Microseconds()) / each, "nodes-cpu-us/pod"},
		{c.server.readMemory(), "server-MB"},
	}

	_, to, err := client.Of(c.client, api.Servers).List(ctx, "", nil)
	if err != nil {
		return err
	}

	committedNow, conflictsNow, err := c.readTransactions(ctx)
	if err != nil {
		return err
	}

	refused := conflictsNow - conflicts
	if all := committedNow - committed + refused; all > 0 {
		values = append(values, value{100 * refused / all, "conflict-%"})
	}

	values = append(values, value{float64(to-from) / each, "txns/pod"})
	report(fmt.Sprintf("%s/nodes=%d/pods=%d", what, nodes, pods), pods, took, values...)

	return <-failed
}

// readTransactions returns how many transactions of the first server were committed, and how
// many failed because of a conflict.
func (c *cluster) readTransactions(ctx context.Context) (accepted, conflicts float64, err error) {
	metrics, err := c.readMetrics(ctx)
	return metrics["clusterd_store_transactions_total"], metrics["clusterd_store_conflicts_total"], err
}

// readMetrics returns the metrics of the first server, by name and labels.
func (c *cluster) readMetrics(ctx context.Context) (map[string]float64, error) {
	resp, err := c.client.Do(ctx, client.Request{Method: http.MethodGet, Path: "/metrics"})
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	metrics := map[string]float64{}

	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		name, text, _ := strings.Cut(lines.Text(), " ")
		if n, err := strconv.ParseFloat(text, 64); err == nil { // other lines are comments
			metrics[name] = n
		}
	}

	return metrics, lines.Err()
}

// createApps creates the apps with a few concurrent writers.
func (s sizes) createApps(ctx context.Context, c *cluster, pods int) error {
	const writers = 8

	todo := make(chan int)
	errs := make([]error, writers)
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			for i := range todo {
				app := &api.App{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: fmt.Sprintf("app-%d", i)}}
				app.Spec.Image = "web:1"
				app.Spec.CPU = "50m"
				app.Spec.Memory = "32Mi"
				app.Spec.Replicas = new(min(s.replicas, pods-i*s.replicas))

				if _, err := client.Of(c.client, api.Apps).Create(ctx, app); err != nil {
					errs[w] = errors.Join(errs[w], err)
				}
			}
		})
	}

	for i := 0; i*s.replicas < pods; i++ {
		todo <- i
	}

	close(todo)
	wg.Wait()

	return errors.Join(errs...)
}

// measureRequests measures reads and writes at a fixed rate, and lists of all pods.
func (s sizes) measureRequests(ctx context.Context, c *cluster) error {
	configs := client.Of(c.client, api.Configs)
	config := func(i int) *api.Config {
		return &api.Config{
			Meta: api.Meta{Namespace: api.DefaultNamespace, Name: fmt.Sprintf("sim-%d", i%100)},
			Spec: api.ConfigSpec{Data: map[string]string{"n": fmt.Sprint(i)}},
		}
	}

	pods, _, err := client.Of(c.client, api.Pods).List(ctx, api.DefaultNamespace, client.Filter{"app": {"app-0"}})
	if err != nil {
		return err
	}

	if len(pods) == 0 {
		return errors.New("app-0 has no pods")
	}

	for _, kind := range []struct {
		name string
		call func(i int) error
	}{
		{"Write", func(i int) error { _, err := configs.Put(ctx, config(i)); return err }},
		{"Read", func(i int) error {
			_, err := client.Of(c.client, api.Pods).Get(ctx, api.DefaultNamespace, pods[i%len(pods)].Meta.Name)
			return err
		}},
	} {
		times, err := s.callAtRate(kind.call)
		if err != nil {
			return err
		}

		sum := time.Duration(0)
		for _, t := range times {
			sum += t
		}

		report(fmt.Sprintf("%s/pods=%d/rate=%d", kind.name, s.pods, s.rate), len(times), sum,
			value{computeQuantile(times, 0.5), "p50-ms"}, value{computeQuantile(times, 0.99), "p99-ms"})
	}

	const lists = 5
	size := int64(0)
	cpu := c.readCPU()

	took, err := measureTime(func() error {
		for range lists {
			n, err := c.readAllPods(ctx)
			size = n

			if err != nil {
				return err
			}
		}

		return nil
	})
	if err != nil {
		return err
	}

	report(fmt.Sprintf("List/pods=%d", s.pods), lists, took, value{float64(size) / 1e6, "MB"},
		value{float64((c.readCPU() - cpu).Milliseconds()) / lists, "server-cpu-ms/op"},
		value{c.server.readMemory(), "server-MB"})

	return nil
}

// readAllPods reads all pods without decoding them, and returns the size.
func (c *cluster) readAllPods(ctx context.Context) (int64, error) {
	resp, err := c.client.Do(ctx, client.Request{Method: http.MethodGet, Path: client.Path(api.Pods.Info(), "", "")})
	if err != nil {
		return 0, err
	}
	defer resp.Body.Close()

	return io.Copy(io.Discard, resp.Body)
}

// callAtRate calls do s.rate times per second for ten seconds, even if earlier calls have not
// ended. It returns the duration of each call, counted from its planned start.
func (s sizes) callAtRate(do func(i int) error) ([]time.Duration, error) {
	n := 10 * s.rate
	times := make([]time.Duration, n)

	errs := make([]error, n)
	began := time.Now()
	var wg sync.WaitGroup
	for i := range n {
		due := began.Add(time.Duration(i) * time.Second / time.Duration(s.rate))
		time.Sleep(time.Until(due))
		wg.Go(func() {
			errs[i] = do(i)
			times[i] = time.Since(due)
		})
	}

	wg.Wait()

	return times, errors.Join(errs...)
}

// measureReconnect measures how long the nodes, which share one address, take to watch a restarted server again.
func (s sizes) measureReconnect(ctx context.Context, c *cluster) error {
	const watches, readyNodes = "clusterd_watches", `clusterd_nodes{verdict="ready"}`

	before, err := c.readMetrics(ctx)
	if err != nil {
		return err
	}

	c.server.stop()

	took, err := measureTime(func() error {
		if err := c.startServer(ctx); err != nil {
			return err
		}

		return c.await(ctx, "all nodes have reconnected", func() bool {
			now, _ := c.readMetrics(ctx) // it is read again
			return now[watches] >= before[watches] && int(now[readyNodes]) == s.nodes
		})
	})
	if err != nil {
		return err
	}

	report(fmt.Sprintf("Reconnect/nodes=%d", s.nodes), 1, took, value{before[watches], "watches"})

	return nil
}

// measureColdStart measures how long a restarted server takes until it can return all pods.
func (s sizes) measureColdStart(ctx context.Context, c *cluster) error {
	c.stopNodes()
	c.server.stop()
	cpu := time.Duration(0)

	took, err := measureTime(func() error {
		if err := c.startServer(ctx); err != nil {
			return err
		}

		_, err := c.readAllPods(ctx)
		cpu = c.server.readCPU()

		return err
	})
	if err != nil {
		return err
	}

	report(
		fmt.Sprintf("ColdStart/pods=%d", s.pods),
		1,
		took,
		value{float64(cpu.Milliseconds()), "server-cpu-ms"},
		value{c.server.readMemory(), "server-MB"},
	)

	return nil
}

// measureChanges measures the time from the deletion of a pod until every node's proxy has removed
// it from its service.
func (s sizes) measureChanges(ctx context.Context, c *cluster) error {
	ctx, cancel := context.WithTimeout(ctx, s.timeout)
	defer cancel()

	const pods, rounds = 100, 200

	app := &api.App{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "web"}}

	app.Spec.Image = "web:1"
	app.Spec.Replicas = new(pods)
	app.Spec.Ports = map[string]api.Port{"http": "80"}
	if _, err := client.Of(c.client, api.Apps).Create(ctx, app); err != nil {
		return err
	}

	svc := &api.Service{Meta: api.Meta{Namespace: api.DefaultNamespace, Name: "web"}}
	svc.Spec.App = "web"
	svc.Spec.Ports = map[string]api.ServicePort{"http": {Port: 80}}
	if _, err := client.Of(c.client, api.Services).Create(ctx, svc); err != nil {
		return err
	}

	kind := client.Of(c.client, api.Pods)
	var times []time.Duration
	for range rounds {
		var victim *api.Pod

		err := c.await(ctx, "all pods of the service are ready", func() bool {
			all, _, err := kind.List(ctx, api.DefaultNamespace, client.Filter{"app": {"web"}})
			ready := 0
			for i := range all {
				if all[i].Status.Ready && !all[i].Meta.IsDeleting() {
					victim = all[i]
					ready++
				}
			}

			return err == nil && ready == pods
		})
		if err != nil {
			return err
		}

		began := time.Now()

		if err := kind.Delete(ctx, victim.Meta.Namespace, victim.Meta.Name, victim.Meta.UID); err != nil {
			return err
		}

		var ans api.DrainedAnswer
		path := client.Path(api.Pods.Info(), victim.Meta.Namespace, victim.Meta.Name) + "/drained"
		if err := c.client.Call(ctx, http.MethodGet, path, url.Values{"timeout": {"30s"}}, nil, &ans); err != nil {
			return err
		}

		if !ans.Drained {
			return fmt.Errorf("%s: the proxies of these nodes have not applied the change: %v",
				victim.Ref(), ans.Waiting)
		}

		times = append(times, time.Since(began))
	}

	sum := time.Duration(0)
	for _, t := range times {
		sum += t
	}

	report(
		fmt.Sprintf("ServiceChange/nodes=%d", s.proxied),
		len(times),
		sum,
		value{computeQuantile(times, 0.5), "p50-ms"},
		value{computeQuantile(times, 0.99), "p99-ms"},
	)

	return nil
}
