//go:build !race

package provider_test

import (
	"fmt"
	"net/url"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testcluster"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/history"
)

const (
	measuredApps  = 300
	measuredTeams = 10

	measuredConfig = `
variable "memory" { default = "256Mi" }

resource "clusterd_namespace" "team" {
  count = %[2]d
  name  = "team-${count.index}"
}
resource "clusterd_app" "many" {
  count     = %[1]d
  namespace = clusterd_namespace.team[count.index %% %[2]d].name
  name      = "app-${count.index}"
  image     = "nginx:1.0"
  replicas  = 0
  memory    = var.memory
}
`
)

// BenchmarkMeasurements has 300 apps in ten namespaces, whose whole week is on one node.
//
// "plan" changes the memory of all apps twice: a higher limit needs no measurements, and a lower one does. "top" reads
// what clusterd top apps -A --since 7d prints, and reports the CPU time of server, node and client together.
func BenchmarkMeasurements(b *testing.B) {
	c := testcluster.Start(b, testcluster.Config{Nodes: 1})
	w := newWorkspace(b, buildProvider(b), c.Env())
	delete(w.env, plainPlugin)
	w.write("main.tf", fmt.Sprintf(measuredConfig, measuredApps, measuredTeams))
	w.run(0, "apply", "-auto-approve", "-parallelism=20")

	node := c.Nodes["w1"]
	node.Agent.Stop()
	node.Hollow.History = recordWeek(b)
	node.Agent.Start()

	readTop := func() error {
		var got api.UsageHistory

		err := c.Client().Call(b.Context(), "GET", "/v1/usage/history", url.Values{"since": {"7d"}}, nil, &got)
		if err == nil && (len(got.Apps) != measuredApps || got.Apps[0].Memory.Highest != 100<<20) {
			return fmt.Errorf("got %d apps without %q, want all with a week", len(got.Apps), got.Unreachable)
		}

		return err
	}
	testkit.EventuallyNoError(b, "the node reports its week", readTop)

	if out := w.run(0, "plan", "-var=memory=64Mi"); !strings.Contains(out, "is below the 100Mi") {
		b.Fatalf("got %s\nwant warnings", out)
	}

	b.Run("plan", func(b *testing.B) {
		w.t = b

		plan := func(memory string) float64 {
			time.Sleep(11 * time.Second) // until the server has forgotten the previous answers

			began := time.Now()

			w.run(2, "plan", "-detailed-exitcode", "-var=memory="+memory)

			return time.Since(began).Seconds()
		}

		var without, with float64

		for b.Loop() {
			without += plan("512Mi")
			with += plan("128Mi")
		}

		b.ReportMetric(0, "ns/op")
		b.ReportMetric(without/float64(b.N), "without-s/op")
		b.ReportMetric(with/float64(b.N), "with-s/op")
		b.ReportMetric(100*(with/without-1), "added-%")
	})

	b.Run("top", func(b *testing.B) {
		before := readOwnCPU()

		for b.Loop() {
			if err := readTop(); err != nil {
				b.Fatal(err)
			}
		}

		b.ReportMetric((readOwnCPU()-before).Seconds()/float64(b.N), "cpu-s/op")
	})
}

// recordWeek returns a directory with a week in which each app has had a pod, and a route and a service with requests.
func recordWeek(b *testing.B) (dir string) {
	now := time.Now()
	items := map[series.Item]series.Figures{}

	for i := range measuredApps {
		namespace, name := fmt.Sprint("team-", i%measuredTeams), fmt.Sprint("app-", i)
		route := api.Routes.Ref(namespace, name)
		service := api.Services.Ref(namespace, name)
		born := now.UnixMilli() // or the pods would count as those of earlier apps

		pod := series.Item{Object: api.Apps.Ref(namespace, name), Container: api.MainContainer, Born: born}
		items[pod] = series.Figures{Steps: 1, CPU: 250e3, Memory: 100 << 20, PeakCPU: 250e3, PeakMemory: 100 << 20}
		items[series.Item{Object: route, Born: born}] = series.Figures{Requests: 3000}
		items[series.Item{Object: service, Client: route, Born: born}] = series.Figures{Requests: 3000}
	}

	dir = b.TempDir()
	store := history.New(dir)

	for end := now.Add(-series.Retention).Truncate(series.Step); end.Before(now); end = end.Add(series.Step) {
		store.Record(end, history.Measurement{Items: items})
	}

	if err := store.Save(); err != nil {
		b.Fatal(err)
	}

	return dir
}

func readOwnCPU() time.Duration {
	var used syscall.Rusage

	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &used) // fails only for invalid arguments

	return time.Duration(used.Utime.Nano() + used.Stime.Nano())
}
