package controller

import (
	"fmt"
	"io"
	"net/http"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/objectlist"
)

const (
	exporterSpec = `{"image":"good:1","replicas":2,"ports":{"metrics":"9121"}}`
	// workerSpec takes the tag of the image, the name of the gauge, and more attributes.
	workerSpec = `{"image":"good:%d","cpu":"100m","scale":{"min":0,"max":5,"idle":"10m","up_window":"1m",
		"metric":{"app":"queue","name":%q,"labels":{"key":"a=b"},"per_pod":100}}%s}`

	gaugeMissing = `{"message":"its metrics have no such gauge"}`
	nodeHangs    = ""
)

// queueCluster has the app queue, whose two pods both report the gauge tasks. No edge answers.
type queueCluster struct {
	*testCluster
	faults *faults
	answer atomic.Value // of the nodes, in JSON
	// withGauge has the UIDs of the pods that report 0 instead.
	withGauge sync.Map
}

func runQueueCluster(t *testing.T, f func(*queueCluster)) {
	s := new(faults)

	runFaultyCluster(t, 2, s, reportUsage(getUsageByImage), func(tc *testCluster) {
		c := &queueCluster{testCluster: tc, faults: s}
		c.setTasks(0)

		tc.tunnels.mu.Lock()
		tc.tunnels.agents["w1"] = c
		tc.tunnels.agents["w2"] = c
		tc.tunnels.mu.Unlock()

		tc.applyApp("queue", exporterSpec)
		f(c)
	})
}

func (c *queueCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	_, hasGauge := c.withGauge.Load(path.Base(path.Dir(r.URL.Path)))

	switch answer := c.answer.Load().(string); {
	case !strings.HasSuffix(r.URL.Path, "/gauge"):
		http.NotFound(w, r)
	case r.URL.RawQuery != "label=key%3Da%3Db&metric=tasks&path=%2Fmetrics&port=9121":
		_, _ = io.WriteString(w, gaugeMissing)
	case hasGauge:
		_, _ = io.WriteString(w, `{"value":0}`)
	case answer == nodeHangs:
		<-r.Context().Done()
	default:
		_, _ = io.WriteString(w, answer)
	}
}

func (c *queueCluster) setTasks(n float64) { c.answer.Store(fmt.Sprintf(`{"value":%v}`, n)) }

func (c *queueCluster) release(tag int, gauge, more string) *api.Rollout {
	return c.rollOut("web", fmt.Sprintf(workerSpec, tag, gauge, more), 2*time.Minute)
}

// requireAfter checks the pods and the problems of the app web after a time.
func (c *queueCluster) requireAfter(d time.Duration, pods int, problems ...api.Reason) {
	c.t.Helper()
	time.Sleep(d)

	app := c.getApp("web")

	cluster := explain.Cluster{Objects: objectlist.New(app), Now: api.Now()}
	report := cluster.Report()

	var got []api.Reason
	for _, p := range slices.Concat(report.Problems, report.Rollbacks) {
		got = append(got, p.Reason)
	}

	if n := len(c.listPodsOf("web")); n != pods || fmt.Sprint(got) != fmt.Sprint(problems) || app.Status.Unrouted {
		c.t.Fatalf("got %d pods and the problems %v, want %d and %v; status: %+v", n, got, pods, problems, app.Status)
	}
}

func TestWorkersFollowTheirGauge(t *testing.T) {
	runQueueCluster(t, func(c *queueCluster) {
		c.requirePhase(c.release(1, "tasks", ""), api.RolloutComplete)
		c.requireAfter(9*time.Minute, 1)
		c.requireAfter(2*time.Minute, 0)
		c.requireWhy(api.Apps.Info(), "tasks was 0 for 10m")

		c.setTasks(250)
		c.requireAfter(18*time.Second, 3) // without up_window, and not once for each exporter

		values := map[api.MetricValue]bool{}

		for i := range 16 {
			c.setTasks(float64(1 + i))
			c.requireAfter(15*time.Second, 3)
			values[*c.getApp("web").Status.MetricValue] = true
		}

		if len(values) < 3 || len(values) > 5 {
			c.t.Errorf("got the stored values %v in 4 minutes, want one a minute", values)
		}

		c.requireAfter(12*time.Minute, 1)

		c.setTasks(1e300)
		c.requireAfter(45*time.Second, 1)
		c.requireAfter(45*time.Second, 5)

		c.setTasks(0)
		c.requireAfter(11*time.Minute, 0)
		c.requirePhase(c.release(2, "tasks", ""), api.RolloutComplete)
		c.requireAfter(0, 1)
	})
}

func TestUnknownGaugeKeepsTheNumber(t *testing.T) {
	for name, answer := range map[string]string{"missing": gaugeMissing, "hung": nodeHangs, "hostile": `{"value":-1}`} {
		t.Run(name, func(t *testing.T) {
			runQueueCluster(t, func(c *queueCluster) {
				c.setTasks(300)
				c.release(1, "tasks", "")
				c.requireAfter(2*time.Minute, 3)

				c.answer.Store(answer)
				c.requireAfter(45*time.Second, 3)
				c.requireAfter(12*time.Minute, 3, api.ReasonMetricUnavailable)
				c.requireState(api.Apps.Info(), api.StateFailing, "scale.metric has no value: pod queue-")

				c.faults.deaths.Notify()
				c.requireAfter(10*time.Second, 3, api.ReasonMetricUnavailable)
				c.requirePhase(c.release(2, "tasks", ""), api.RolloutComplete)

				c.setTasks(0)
				c.requireAfter(11*time.Minute, 0)
				c.answer.Store(answer)
				c.requireAfter(2*time.Minute, 0, api.ReasonMetricUnavailable)

				c.faults.deaths.Notify()
				c.setTasks(1)
				c.requireAfter(20*time.Second, 1)
			})
		})
	}
}

func TestMistypedGaugeFailsTheRollout(t *testing.T) {
	for name, more := range map[string]string{"rolling": "", "canary": `,"update":{"canary":1}`} {
		t.Run(name, func(t *testing.T) {
			runQueueCluster(t, func(c *queueCluster) {
				c.requireFailure(c.release(1, "typo", more), api.RolloutFailed, api.ReasonMetricUnavailable)
				c.requirePhase(c.release(1, "tasks", more), api.RolloutComplete)

				generation := c.applyApp("web", fmt.Sprintf(workerSpec, 2, "typo", more))
				time.Sleep(45 * time.Second)

				if got := c.getApp("web").Status.Message; !strings.Contains(got, "waits for a value of scale.metric") {
					c.t.Errorf("got the message %q, want a wait for the gauge", got)
				}

				ro := c.waitForRollout("web", generation, time.Minute)
				c.requireFailure(ro, api.RolloutRolledBack, api.ReasonMetricUnavailable)
				c.requireAfter(time.Minute, 1, api.ReasonRolledBack)
			})
		})
	}
}

func TestRolloutWaitsForAnExporterThatStarts(t *testing.T) {
	runQueueCluster(t, func(c *queueCluster) {
		c.applyApp("queue", strings.Replace(exporterSpec, "good", "never", 1))
		c.answer.Store(gaugeMissing)
		generation := c.applyApp("web", fmt.Sprintf(workerSpec, 1, "tasks", ""))
		c.requireAfter(100*time.Second, 1)

		c.setTasks(0)
		c.applyApp("queue", exporterSpec)
		c.requirePhase(c.waitForRollout("web", generation, time.Minute), api.RolloutComplete)
	})
}

// ownGaugeSpec takes the tag of the image, and more attributes of the metric.
const ownGaugeSpec = `{"image":"good:%d","cpu":"100m","ports":{"metrics":"9121"},
	"scale":{"min":2,"max":6,"cpu_percent":70,"metric":{"name":"tasks","labels":{"key":"a=b"},"per_pod":100%s}}}`

func TestGaugeOfANamedAppCountsOnceBesideCPU(t *testing.T) {
	runQueueCluster(t, func(c *queueCluster) {
		c.setTasks(400)
		c.applyApp("web", fmt.Sprintf(ownGaugeSpec, 1, `,"app":"web"`))
		c.requireAfter(7*time.Minute, 4)

		// A gauge that has failed before the release does not roll that back.
		c.answer.Store(gaugeMissing)
		time.Sleep(30 * time.Second)
		c.applyApp("web", fmt.Sprintf(ownGaugeSpec, 2, `,"app":"web"`)) // its pods are busy
		c.requireAfter(3*time.Minute, 6, api.ReasonMetricUnavailable)
	})
}

func TestGaugesOfAllPodsAreAdded(t *testing.T) {
	runQueueCluster(t, func(c *queueCluster) {
		c.setTasks(60)
		c.applyApp("web", fmt.Sprintf(ownGaugeSpec, 1, ""))
		c.requireAfter(3*time.Minute, 2)
		c.requireWhy(api.Apps.Info(), "tasks is 120, and the target is 100 per pod")

		c.setTasks(200)
		c.requireAfter(3*time.Minute, 6)
	})
}

func TestReleaseThatDropsItsGaugeIsRolledBack(t *testing.T) {
	runQueueCluster(t, func(c *queueCluster) {
		c.completeApp("web", fmt.Sprintf(ownGaugeSpec, 1, ""))

		// The old pods keep reporting it for as long as they run.
		for _, pod := range c.listPodsOf("web") {
			c.withGauge.Store(pod.Meta.UID, true)
		}

		c.answer.Store(gaugeMissing)
		c.requireFailure(c.rollOut("web", fmt.Sprintf(ownGaugeSpec, 3, ""), 3*time.Minute),
			api.RolloutRolledBack, api.ReasonMetricUnavailable)
	})
}

func TestInvalidMetricsAreRefused(t *testing.T) {
	runCluster(t, 1, nil, func(tc *testCluster) {
		for scale, want := range map[string]string{
			`"min":0,"metric":{"name":"a","per_pod":1}`:                        "scale.min",
			`"min":0,"metric":{"app":"web","name":"a","per_pod":1}`:            "scale.min",
			`"metric":{"app":"other/q","name":"a","per_pod":1}`:                "scale.metric.app",
			`"metric":{"app":"q","name":"sum(a)","per_pod":1}`:                 "without PromQL",
			`"metric":{"app":"q","name":"a","per_pod":0}`:                      "scale.metric.per_pod",
			`"metric":{"app":"q","name":"a","per_pod":1,"labels":{"a=b":"c"}}`: "scale.metric.labels",
		} {
			_, err := tc.tryApplyApp("web", `{"image":"good:1","scale":{"max":2,`+scale+`}}`)
			if !api.Is(err, api.Invalid) || !strings.Contains(err.Error(), want) {
				tc.t.Errorf("%s: got %v, want an error with %q", scale, err, want)
			}
		}
	})
}
