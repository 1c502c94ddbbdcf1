//go:build !short

package console_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/browsertest"
)

// BenchmarkOverview shows the overview of large clusters whose pods change all the time. It reports the
// time until all pods are shown, the 95th percentile of the time between two frames, and the JavaScript
// heap. "bare" draws as many frames on an empty page, as a floor for the same minutes.
func BenchmarkOverview(b *testing.B) {
	requireBrowser(b)

	for _, size := range []struct{ nodes, pods, changes int }{{1000, 10_000, 500}, {5000, 100_000, 500}} {
		b.Run(fmt.Sprintf("nodes=%d/pods=%d", size.nodes, size.pods), func(b *testing.B) {
			r := startConsole(b, browsertest.New(b), client.InProcess(&largeCluster{
				nodes:   size.nodes,
				pods:    size.pods,
				changes: size.changes,
			}))
			r.await(b, fmt.Sprintf(`document.querySelector('.lead')?.textContent.includes(%q)`, formatCount(size.pods)))

			for b.Loop() {
				if err := chromedp.Do(r.browser, chromedp.Navigate(r.url+"/")); err != nil {
					b.Fatal(err)
				}

				script := fmt.Sprintf(timeUntilShown, formatCount(size.pods))

				shown, err := chromedp.Run(r.browser, chromedp.Evaluate[float64](script, chromedp.EvalAwaitPromise))
				if err != nil {
					b.Fatal(err)
				}

				b.ReportMetric(shown, "ms-until-shown")
				b.ReportMetric(measureFrames(b, r), "ms-frame-p95")

				heap, err := chromedp.Run(r.browser,
					chromedp.Evaluate[float64](`performance.memory.usedJSHeapSize / 2**20`))
				if err != nil {
					b.Fatal(err)
				}

				b.ReportMetric(heap, "MB-heap")
			}

			r.navigate(b, "/icon.svg")
			b.ReportMetric(measureFrames(b, r), "ms-frame-p95-bare")
		})
	}
}

// timeUntilShown is a script that returns the milliseconds until the overview shows a text.
const timeUntilShown = `new Promise(done => {
	const isShown = () => document.querySelector('.lead')?.textContent.includes(%q)
	const look = () => isShown() ? done(performance.now()) : requestAnimationFrame(look)
	look()
})`

// frameTime is a script that returns the 95th percentile of 300 times between frames.
const frameTime = `new Promise(done => {
	const times = []
	let last = performance.now()

	const frame = now => {
		times.push(now - last)
		last = now

		if (times.length < 300) requestAnimationFrame(frame)
		else done(times.sort((a, b) => a - b)[285])
	}
	requestAnimationFrame(frame)
})`

// measureFrames returns the 95th percentile of the time between two frames, in milliseconds.
func measureFrames(b *testing.B, r *runningConsole) float64 {
	b.Helper()

	p95, err := chromedp.Run(r.browser, chromedp.Evaluate[float64](frameTime, chromedp.EvalAwaitPromise))
	if err != nil {
		b.Fatal(err)
	}

	return p95
}

// formatCount returns a number as the page shows it.
func formatCount(n int) string {
	text := fmt.Sprint(n)
	return text[:len(text)-3] + "," + text[len(text)-3:]
}

// largeCluster is an API with generated nodes and pods. Pods change their revision at a steady rate.
type largeCluster struct {
	nodes, pods, changes int // changes per second

	once sync.Once
	body map[string][]byte // lists by kind
}

func (c *largeCluster) newPod(i, revision int) *api.Pod {
	name := fmt.Sprintf("app-%d-%d", i/40, i)

	return &api.Pod{
		Kind: "Pod",
		Meta: api.Meta{
			Name:      name,
			Namespace: "shop",
			UID:       "uid-" + name,
			CreatedAt: time.Unix(1_790_000_000, 0),
			Revision:  int64(revision),
		},
		Spec: api.PodSpec{
			App:      fmt.Sprint("app-", i/40),
			Node:     fmt.Sprint("w", i%c.nodes),
			Revision: fmt.Sprint("r", revision),
		},
		Status: api.PodStatus{Phase: api.PhaseRunning, Ready: true},
	}
}

func (c *largeCluster) prepare() {
	pods := make([]*api.Pod, c.pods)
	for i := range pods {
		pods[i] = c.newPod(i, 1)
	}

	nodes := make([]*api.Node, c.nodes)
	for i := range nodes {
		name := fmt.Sprint("w", i)
		nodes[i] = &api.Node{
			Kind: "Node",
			Meta: api.Meta{Name: name, UID: name, Labels: map[string]string{"zone": fmt.Sprint("eu-", i%3)}},
			Status: api.NodeStatus{
				Allocatable: api.Resources{CPU: "16", Memory: "64Gi", Pods: 200},
				Health:      api.NodeHealth{Verdict: api.VerdictReady},
			},
		}
	}

	c.body = map[string][]byte{}
	for kind, list := range map[string]any{
		"pods":  api.List[*api.Pod]{Items: pods, Revision: 1},
		"nodes": api.List[*api.Node]{Items: nodes, Revision: 1},
	} {
		c.body[kind], _ = json.Marshal(list)
	}
}

func (c *largeCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.once.Do(c.prepare)
	kind := strings.TrimPrefix(r.URL.Path, "/v1/")
	w.Header().Set("Content-Type", "application/json")

	switch {
	case kind == "me":
		_ = json.NewEncoder(w).Encode(api.Me{
			Name:         "ann",
			Identity:     "user:ann",
			Admin:        true,
			ClusterScope: true,
			Namespaces:   []string{"shop"},
		})
	case !r.URL.Query().Has("watch") && c.body[kind] != nil:
		w.Write(c.body[kind])
	case !r.URL.Query().Has("watch"):
		fmt.Fprint(w, `{"items":[],"revision":1}`)
	case kind != "pods":
		w.WriteHeader(http.StatusOK)
		<-r.Context().Done()
	default:
		tick := time.NewTicker(time.Second / time.Duration(c.changes))
		defer tick.Stop()

		for n := 2; ; n++ {
			select {
			case <-r.Context().Done():
				return
			case <-tick.C:
			}

			if json.NewEncoder(w).Encode(api.WatchEvent[*api.Pod]{
				Type:     api.EventPut,
				Revision: int64(n),
				Object:   c.newPod(n*7%c.pods, n),
			}) != nil {
				return
			}
		}
	}
}
