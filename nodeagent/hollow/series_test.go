package hollow_test

import (
	"encoding/json"
	"net/http/httptest"
	"testing"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

func TestSeriesKeepsPodsThatAreGone(t *testing.T) {
	run(t, func(c *cluster) {
		c.create("first", func(s *api.PodSpec) { s.Image = "uses-300:1" })
		c.create("second", func(s *api.PodSpec) { s.Image = "uses-50:1" })
		c.create("other", func(s *api.PodSpec) { s.App = "other" })
		c.after(10 * time.Minute)
		c.deletePod("first")
		c.after(10 * time.Minute)

		// The age is that of a server whose clock is 7 seconds ahead.
		w := httptest.NewRecorder()
		c.agent.Handler().ServeHTTP(w, httptest.NewRequest("GET", "/v1/series?usage=app/default/web&age=8s", nil))

		var report series.Report
		if err := json.Unmarshal(w.Body.Bytes(), &report); err != nil {
			c.Fatalf("got %s: %v", w.Body, err)
		}

		for age, want := range map[time.Duration]series.Sample{
			0:                {Usage: series.Usage{Pods: 1, CPU: 50e3, Memory: 64 << 20}},
			15 * time.Minute: {Usage: series.Usage{Pods: 2, CPU: 350e3, Memory: 128 << 20}},
			30 * time.Minute: {Partial: true}, // before the agent started
		} {
			if got := report[series.Steps-1-age/series.Step]; got != want {
				c.Errorf("%s ago: got %+v, want %+v", age, got, want)
			}
		}
	})
}
