//go:build !short

package console_test

import (
	"fmt"
	"math"
	"testing"
	"time"

	"github.com/chromedp/chromedp/kb"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/series"
)

// newHour returns the series of a busy app. A test cannot wait until nodes have recorded one. Its last point has
// 40 requests per second, of which 2.5 % fail.
func newHour(pods int64) api.Series {
	hour := api.Series{Step: "30s"}
	end := time.Now().Truncate(series.Step)

	for age := 119; age >= 0; age-- {
		x := float64(age)
		load := 1 - 0.3*math.Sin(x/25) + 0.06*math.Sin(x/2.3) + 0.04*math.Sin(x*x)

		hour.Points = append(hour.Points, api.SeriesPoint{
			At: end.Add(-time.Duration(age) * series.Step),
			Traffic: &api.SeriesTraffic{
				Requests:     int64(1200 * load),
				ClientErrors: int64(12 + 4*math.Sin(x*x*x)),
				ServerErrors: int64(30 >> age),
				P50:          0.012 * load,
				P95:          0.045 * load * load,
				P99:          0.08 * load * load,
			},
			Machine: &api.MachineUsage{CPU: int64(250 * load), Memory: int64(load * (4 << 30)), Disk: 8 << 30},
			Usage: &api.SeriesUsage{
				Pods:   pods,
				CPU:    50 * float64(pods) * load,
				Memory: pods * int64((40-x/20+load)*(1<<20)),
			},
		})
	}

	return hour
}

// newWeekOfUsage returns what the namespace shop and three of its apps have used. A test cannot wait for that either.
func newWeekOfUsage() api.UsageHistory {
	measure := func(pods, cpu, memory int64, suggestedCPU, suggestedMemory string) api.MeasuredUsage {
		return api.MeasuredUsage{
			Seconds: 7 * 24 * 3600,
			CPU:     api.ResourceUsage{Reserved: pods * 100, Average: cpu, Highest: 2 * cpu, Suggested: suggestedCPU},
			Memory: api.ResourceUsage{
				Reserved:  pods * 64 << 20,
				Average:   memory << 20,
				Highest:   memory << 20 * 5 / 4,
				Suggested: suggestedMemory,
			},
		}
	}

	return api.UsageHistory{
		Namespaces: []api.NamespaceUsage{{Namespace: "shop", MeasuredUsage: measure(14, 554, 464, "1", "1Gi")}},
		Apps: []api.AppUsage{
			{Namespace: "shop", App: "cart", Container: "main", MeasuredUsage: measure(1, 8, 20, "10m", "32Mi")},
			{Namespace: "shop", App: "checkout", Container: "main", MeasuredUsage: measure(1, 84, 48, "150m", "96Mi")},
			{Namespace: "shop", App: "web", Container: "main", MeasuredUsage: measure(1, 31, 32, "50m", "64Mi")},
		},
	}
}

// inPlot returns an expression for the elements of a plot that match a selector.
func inPlot(title, selector string) string {
	const find = `[...document.querySelectorAll('.plot')].filter(p => p.querySelector('h3').textContent === %q)
		.flatMap(p => [...p.querySelectorAll(%q)])`

	return fmt.Sprintf(find, title, selector)
}

// awaitCaption waits until the caption of a plot has a text.
func (r *runningConsole) awaitCaption(t *testing.T, title, text string) {
	t.Helper()
	r.await(t, fmt.Sprintf("%s[0]?.textContent.includes(%q)", inPlot(title, "figcaption"), text))
}

// testPlots reads the plots of an app and its route with the pointer, with keys, and as text.
func testPlots(t *testing.T, r *runningConsole) {
	watchErrors(t, r.browser)

	hour := newHour(6)
	hour.Unreachable = []string{"w9"}
	hour.Points[0].Traffic.Requests = 90
	hour.Points[1].Traffic.Requests = 60
	hour.Points[1].Partial = true
	hour.Points[50].Traffic = nil
	hour.Points[51].Traffic = nil
	r.setSeries("apps/web", hour)

	r.open(t, "/apps/shop/web")
	r.await(t, `document.querySelector('a.url')?.href === 'https://shop.example.com/'`)
	r.awaitText(t, "no answer from w9")

	for title, last := range map[string]string{
		"Requests": "40/s", "Errors": "5xx 2.5%", "Latency": "p95 45 ms", "CPU": "300m", "Memory": "246Mi",
	} {
		r.awaitCaption(t, title, last)
		r.await(t, inPlot(title, ".mark")+`[0]?.textContent === '#1'`)
		r.await(t, inPlot(title, ".partial")+`.length === 1`)
	}

	// Each part of a line begins with a move.
	r.await(t, inPlot("Requests", ".line")+`[0].getAttribute('d').match(/M/g).length === 2`)
	r.await(t, inPlot("CPU", ".line")+`[0].getAttribute('d').match(/M/g).length === 1`)

	requests := inPlot("Requests", "[role=img]") + "[0]"
	r.await(t, requests+`.ariaLabel.includes('from 2/s to')`)

	r.await(t, `(e => e.dispatchEvent(new PointerEvent('pointermove', { clientX: e.getBoundingClientRect().x })))(`+
		requests+`)`)
	r.awaitCaption(t, "Requests", "total 3/s")
	r.await(t, `document.querySelectorAll('.cursor').length === 5`)

	r.await(t, `(`+requests+`.focus(), true)`)
	r.press(t, kb.ArrowRight)
	r.awaitCaption(t, "Requests", "total 2/s")

	r.click(t, "Table")
	r.awaitText(t, "40/s\t2.5%\t1%\t12 ms")
	r.await(t, `document.querySelectorAll('.values tbody tr').length === 120`)

	// The other ranges come from the nodes.
	r.responses.Delete("/v1/namespaces/shop/apps/web/series?range=900s") // the traffic on the overview

	for button, rows := range map[string]int{"15m": 30, "24h": 288, "7d": 336} {
		r.click(t, button)
		r.await(t, fmt.Sprintf(`document.querySelectorAll('.values tbody tr').length === %d`, rows))
	}

	r.visit(t, "/routes/shop/shop")
	r.awaitCaption(t, "Requests", "40/s")
	r.awaitText(t, "web:1.4.0, complete")

	// This one has no route, and its numbers come from the nodes.
	r.visit(t, "/apps/data/search")
	r.await(t, `/at .*\d\d:\d\d/.test(document.querySelector('[aria-label="Last hour"]')?.textContent)`)
	r.await(t, `document.querySelectorAll('.plot').length === 2 && !document.querySelector('.url, .notice')`)
}

// newLastNight returns the history of a cluster whose node w1 was down nine hours ago.
func newLastNight() api.RecordedProblems {
	start := time.Now().Add(-9 * time.Hour)

	return api.RecordedProblems{Items: []api.RecordedProblem{{
		Problem: api.Finding{Object: api.Nodes.Ref("", "w1"), Since: start, Message: "is down"},
		EndedAt: start.Add(7 * time.Minute),
		Count:   1,
	}}}
}

// testLastNight goes from a resolved problem to the plots of its time, and back to the present.
func testLastNight(t *testing.T, r *runningConsole) {
	watchErrors(t, r.browser)

	r.visit(t, "/")
	r.awaitText(t, "7m\tnode w1")
	r.click(t, "node w1")
	r.awaitText(t, "The hour until")

	const hoursAgo = `Math.round((Date.now() - Date.parse(new URL(location).searchParams.get('until'))) / 3600e3)`

	r.await(t, hoursAgo+` === 9`)
	r.click(t, "Earlier")
	r.await(t, hoursAgo+` === 10`)

	r.click(t, "Now")
	r.awaitCaption(t, "Disk", "8.0Gi")
}

// testMapNamesNodes records the texts that are drawn on the map.
func testMapNamesNodes(t *testing.T, r *runningConsole) {
	r.open(t, "/apps")
	r.await(
		t,
		`(window.drawn = new Set(), CanvasRenderingContext2D.prototype.fillText = text => drawn.add(text), true)`,
	)
	r.visit(t, "/")
	r.await(t, `['w1', 'w2', 'w3', 'w4'].every(name => drawn.has(name))`)
}
