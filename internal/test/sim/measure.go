//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// cost is what an action has taken.
type cost struct {
	took    time.Duration
	servers time.Duration // CPU time
	nodes   time.Duration // CPU time of the simulated nodes, which compete with the servers for the cores
}

func (c *cluster) measureCost(action func() error) (cost, error) {
	began, servers, nodes := time.Now(), sumCPU(c.listServers()), sumCPU(c.hollows)
	err := action()

	return cost{
		took:    time.Since(began),
		servers: sumCPU(c.listServers()) - servers,
		nodes:   sumCPU(c.hollows) - nodes,
	}, err
}

// listValues returns the duration, and the average use of CPU.
func (c cost) listValues() []value {
	return []value{
		{c.took.Seconds(), "s"},
		{100 * c.servers.Seconds() / c.took.Seconds(), "server-%core"},
		{100 * c.nodes.Seconds() / c.took.Seconds(), "nodes-%core"},
	}
}

func (c *cluster) measureJoin(ctx context.Context) error {
	return c.report("Join", 1, func() ([]value, error) {
		spent, err := c.measureCost(func() error { return c.startNodes(ctx) })
		return spent.listValues(), err
	})
}

func (c *cluster) measureFill(ctx context.Context, apps int) error {
	return c.report("Fill", 1, func() ([]value, error) {
		spent, err := c.measureCost(func() error { return c.fill(ctx, apps) })
		return spent.listValues(), err
	})
}

// awaitQuiet waits until the work of the previous step has ended. It gives up on a cluster that is never quiet,
// because that is a result.
func (c *cluster) awaitQuiet(ctx context.Context, others ...*process) error {
	const window, attempts, quietCPU = 5 * time.Second, 12, 1200 * time.Millisecond

	all := slices.Concat(c.listServers(), c.hollows, others)

	for range attempts {
		before := sumCPU(all)

		if err := wait.Sleep(ctx, window); err != nil || sumCPU(all)-before < quietCPU {
			return err
		}
	}

	fmt.Printf("# the cluster is still busy after %s\n", attempts*window)

	return nil
}

// measureReleases measures an idle cluster, and then one release at a time. A release mostly waits for its pods to
// stay healthy, so its net cost leaves out what an idle server uses in that time.
func (c *cluster) measureReleases(ctx context.Context) error {
	if err := c.awaitQuiet(ctx); err != nil {
		return err
	}

	return c.report("Release", c.rounds, func() ([]value, error) {
		idle, err := c.measureCost(func() error { return wait.Sleep(ctx, c.idle) })
		if err != nil {
			return nil, err
		}

		spent, err := c.measureCost(func() error {
			for range c.releases {
				if err := c.release(ctx, c.putApp); err != nil {
					return err
				}
			}

			return wait.Sleep(ctx, time.Second) // the last changes are still on their way to the nodes
		})

		idleCores := idle.servers.Seconds() / idle.took.Seconds()
		releases := float64(c.releases)

		return []value{
			{1000 * (spent.servers.Seconds() - idleCores*spent.took.Seconds()) / releases, "net-cpu-ms/release"},
			{1000 * spent.servers.Seconds() / releases, "cpu-ms/release"},
			{spent.took.Seconds() / releases, "s/release"},
			{100 * idleCores, "idle-server-%core"},
			{100 * idle.nodes.Seconds() / idle.took.Seconds(), "idle-nodes-%core"},
		}, err
	})
}

// measureRestart measures what it takes until all nodes follow a restarted server again.
func (c *cluster) measureRestart(ctx context.Context) error {
	const watches, readyNodes = "clusterd_watches", `clusterd_nodes{verdict="ready"}`

	if c.servers > 1 {
		fmt.Println("# skipped: the nodes would continue with the other servers")
		return nil
	}

	if err := c.awaitQuiet(ctx); err != nil {
		return err
	}

	return c.report("Restart", c.rounds, func() ([]value, error) {
		before, err := c.readMetrics(ctx)
		if err != nil {
			return nil, err
		}

		c.server.stop()
		began, received := time.Now(), sumBytesRead(c.hollows)

		if err := c.startServer(ctx); err != nil {
			return nil, err
		}

		err = c.await(ctx, "all nodes have reconnected", func() bool {
			time.Sleep(250 * time.Millisecond) // metrics cost the server CPU

			now, _ := c.readMetrics(ctx) // after an error, the next poll tries again

			return now[watches] >= before[watches] && int(now[readyNodes]) == c.nodes
		})
		took := time.Since(began)

		if err := errors.Join(err, c.awaitQuiet(ctx)); err != nil {
			return nil, err
		}

		after, err := c.readMetrics(ctx)

		return []value{
			{took.Seconds(), "s"},
			{c.server.readCPU().Seconds(), "server-cpu-s"},
			{countLists(after), "lists"},
			{(sumBytesRead(c.hollows) - received) / 1000 / float64(c.nodes), "received-KB/node"},
		}, err
	})
}

// countLists returns how many lists a server has answered. That includes those of its own controllers.
func countLists(metrics map[string]float64) (lists float64) {
	for name, n := range metrics {
		if strings.HasPrefix(name, "clusterd_api_request_seconds_count") && strings.Contains(name, `verb="list"`) {
			lists += n
		}
	}

	return lists
}

// readMetrics returns the metrics of the first server, by name and labels.
func (c *cluster) readMetrics(ctx context.Context) (map[string]float64, error) {
	body, err := c.readBody(ctx, client.Request{Method: http.MethodGet, Path: "/metrics"})
	metrics := map[string]float64{}

	for line := range strings.SplitSeq(string(body), "\n") {
		name, text, _ := strings.Cut(line, " ")
		if n, err := strconv.ParseFloat(text, 64); err == nil { // other lines are comments
			metrics[name] = n
		}
	}

	return metrics, err
}

func (c *cluster) readBody(ctx context.Context, r client.Request) ([]byte, error) {
	resp, err := c.client.Do(ctx, r)
	if err != nil {
		return nil, err
	}
	defer resp.Body.Close()

	return io.ReadAll(resp.Body)
}
