// Package series has the requests and the resource usage of the last week, which the console plots.
//
// The numbers pass through three programs:
//
//	Counter        the edge counts requests, until its agent takes the counts
//	history.Store  the agent keeps them on its disk, with the usage of its pods and its machine
//	Sum            a server adds up the reports of all nodes when a client asks
//
// The store would get more writes from this than from everything else, and servers that poll would each have another
// history. The price is that a node's part is missing while it is down, and lost with the node.
package series

import (
	"math"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Nodes measure each Step. They keep these steps for FineRetention, and their sums of a CoarseStep for Retention.
const (
	Step          = 30 * time.Second
	FineRetention = 24 * time.Hour
	CoarseStep    = 5 * time.Minute
	Retention     = 7 * 24 * time.Hour

	// A Window has at most MaxPoints, each of at most MaxStep.
	MaxStep   = 30 * time.Minute
	MaxPoints = int(Retention / MaxStep)
)

// Window is the time of a series.
type Window struct {
	End    time.Time     // of the last point; in the future if that has only begun
	Step   time.Duration // of each point: Step, or a multiple of CoarseStep
	Points int
}

// NewWindow returns the window with the finest steps for a length of at most Retention.
func NewWindow(length time.Duration, until, now time.Time) Window {
	// The finest step is ruled out if it gives too many points, or if nodes no longer keep it for the window's start.
	step := Step
	if length > time.Duration(MaxPoints)*Step || now.Sub(until) > FineRetention-length {
		step = CoarseStep
	}

	for length > time.Duration(MaxPoints)*step {
		step += CoarseStep
	}

	return Window{End: RoundUp(until, step), Step: step, Points: int((length + step - 1) / step)}
}

// IsValid reports whether nodes can report the window.
func (w Window) IsValid() bool {
	isCoarse := w.Step > 0 && w.Step <= MaxStep && w.Step%CoarseStep == 0
	hasValidStep := w.Step == Step || isCoarse

	return hasValidStep && w.Points > 0 && w.Points <= MaxPoints
}

// Start returns when the first point begins.
func (w Window) Start() time.Time { return w.endOf(-1) }

func (w Window) endOf(point int) time.Time {
	return w.End.Add(time.Duration(point-w.Points+1) * w.Step)
}

// RoundUp returns the first multiple of step that is not before t.
func RoundUp(t time.Time, step time.Duration) time.Time { return t.Add(step - 1).Truncate(step) }

// Subject names the app or route that numbers are about, such as app/shop/web.
type Subject string

// App returns the subject of an app.
func App(namespace, name string) Subject { return Subject("app/" + namespace + "/" + name) }

// Route returns the subject of a route.
func Route(namespace, name string) Subject { return Subject("route/" + namespace + "/" + name) }

// Report is what one node has recorded for a Window, oldest step first. It has only arrays, so that a node cannot
// make a server allocate more.
type Report [MaxPoints]Sample

// Sample is one step of a Report.
type Sample struct {
	Steps   int64            `json:"steps,omitempty"` // how often the node has measured
	Machine api.MachineUsage `json:"machine,omitzero"`
	Traffic *Traffic         `json:"traffic,omitempty"` // nil: the node has not counted requests
	Usage   Usage            `json:"usage,omitzero"`
	Partial bool             `json:"partial,omitempty"` // the node lacks the step, or a part of it
}

// Usage is the sum of the resource usage of pods.
type Usage struct {
	Pods   int64 `json:"pods"`
	CPU    int64 `json:"cpu"`    // in millionths of a core
	Memory int64 `json:"memory"` // in bytes
}

// Plus returns the sum of both.
func (u Usage) Plus(other Usage) Usage {
	return Usage{Pods: u.Pods + other.Pods, CPU: u.CPU + other.CPU, Memory: u.Memory + other.Memory}
}

// Traffic has the counts of requests on one node.
type Traffic struct {
	Requests     uint32          `json:"requests,omitempty"`
	ClientErrors uint32          `json:"client_errors,omitempty"`
	ServerErrors uint32          `json:"server_errors,omitempty"`
	Latency      [buckets]uint32 `json:"latency,omitzero"` // requests by bucket
}

// Add adds the counts of other.
func (t *Traffic) Add(other *Traffic) {
	t.Requests += other.Requests
	t.ClientErrors += other.ClientErrors
	t.ServerErrors += other.ServerErrors

	for i, n := range other.Latency {
		t.Latency[i] += n
	}
}

// Latencies are counted in buckets, because the percentiles of nodes cannot be added up. The buckets reach from
// 0.25 ms to 72 s, and the outer ones also have all latencies beyond.
const (
	buckets      = 32
	firstBound   = 0.00025 // in seconds
	bucketFactor = 1.5
)

// bounds has the upper bound of each bucket in seconds.
var bounds = func() (all [buckets]float64) {
	for i := range all {
		all[i] = firstBound * math.Pow(bucketFactor, float64(i))
	}

	return all
}()

// estimatePercentile returns the seconds that a share of the requests did not exceed, or 0 if there are none.
func estimatePercentile(latency *[buckets]int64, share float64) float64 {
	var total int64
	for _, n := range latency {
		total += n
	}

	rank := share * float64(total)

	for i, n := range latency {
		if n > 0 && rank <= float64(n) {
			// Interpolate within the bucket, on the same logarithmic scale as the bounds.
			return bounds[i] * math.Pow(bucketFactor, rank/float64(n)-1)
		}

		rank -= float64(n)
	}

	return 0
}
