package hollow_test

import (
	"encoding/json"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

func TestSeriesOutlastsPodsAndReboots(t *testing.T) {
	run(t, func(c *cluster) {
		c.stop()
		c.node.History = c.TempDir()
		c.start()

		c.create("first", func(s *api.PodSpec) { s.Image = "uses-300:1" })
		c.create("second", func(s *api.PodSpec) { s.Image = "uses-50:1" })
		c.create("other", func(s *api.PodSpec) { s.App = "other" })
		c.after(10 * time.Minute)
		c.deletePod("first")
		c.after(10 * time.Minute)

		c.stop()
		c.node.Reboot()
		c.start()

		// The age is that of a server whose clock is 7 seconds ahead.
		read := func(query string) (report series.Report) {
			w := httptest.NewRecorder()
			c.agent.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/v1/series?age=8s&step=30s&"+query, nil))

			if err := json.Unmarshal(w.Body.Bytes(), &report); err != nil {
				c.Fatalf("got %s: %v", w.Body, err)
			}

			return report
		}

		machine := api.MachineUsage{CPU: 250, Memory: 4 << 30, Disk: 8 << 30}
		if got := read("points=1&machine=w1")[0].Machine; got != machine {
			c.Errorf("the machine before its reboot: got %+v, want %+v", got, machine)
		}

		report := read("points=120&usage=app/default/web")

		for age, want := range map[time.Duration]series.Sample{
			0:                {Steps: 1, Usage: series.Usage{Pods: 1, CPU: 50e3, Memory: 64 << 20}},
			15 * time.Minute: {Steps: 1, Usage: series.Usage{Pods: 2, CPU: 350e3, Memory: 128 << 20}},
			39 * series.Step: {Steps: 1, Partial: true}, // the first step, in which requests already count
			30 * time.Minute: {Partial: true},           // before the agent started
		} {
			if got := report[119-age/series.Step]; got != want {
				c.Errorf("%s ago: got %+v, want %+v", age, got, want)
			}
		}
	})
}

func TestSummaryHasThePeakOfOnePod(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("first", func(s *api.PodSpec) { s.Image = "uses-300:1" })
		c.create("second", func(s *api.PodSpec) { s.Image = "uses-50:1" })
		c.after(2 * time.Minute)
		c.deletePod("first")
		c.after(2 * time.Minute)

		w := httptest.NewRecorder()
		query := strings.NewReader(`{"age":240000000000,"hours":1}`)
		c.agent.Handler().ServeHTTP(w, httptest.NewRequest("POST", "/v1/summary", query))

		var got series.Summary
		if err := json.Unmarshal(w.Body.Bytes(), &got); err != nil || len(got.Containers) != 1 {
			c.Fatalf("got %s, want one container", w.Body)
		}

		if web := got.Containers[0]; web.PeakCPU.Value != 300 || web.PeakMemory.Value != 64<<20 {
			c.Errorf("got %+v, want the 300m and 64Mi of the pod that has gone", web)
		}
	})
}
