package api

import "time"

// Series is the response to GET …/series of an app, a route or a node: requests and resource usage over time.
// Nodes keep a week of them on their disks. They are not in the store.
type Series struct {
	Step        Duration      `json:"step" doc:"Time that each point covers."`
	Points      []SeriesPoint `json:"points" doc:"One point for each step, oldest first."`
	Unreachable []string      `json:"unreachable,omitempty" doc:"Nodes that did not respond, so that their requests and pods are missing."`
}

// SeriesPoint is one step of a Series.
type SeriesPoint struct {
	At      time.Time      `json:"at" doc:"End of the step, or of its past part."`
	Seconds int64          `json:"seconds,omitempty" doc:"Measured time, by which rates are divided. It is less than the step if that has not ended, or if no node was running."`
	Machine *MachineUsage  `json:"machine,omitempty" doc:"Only for a node: its average CPU use, and its highest use of memory and disk. Missing if it was not measured."`
	Traffic *SeriesTraffic `json:"traffic,omitempty" doc:"Requests that ended in the step. Missing if no edge has counted them."`
	Usage   *SeriesUsage   `json:"usage,omitempty" doc:"Usage of the pods; for a route, of the apps behind it. Missing if no pod was measured, or without the permission to read pods."`
	Partial bool           `json:"partial,omitempty" doc:"A node that has other steps lacks this one, for example after a restart of its agent. The numbers may be too low."`
}

// SeriesTraffic describes the requests that passed the edges in one step.
type SeriesTraffic struct {
	Requests     int64   `json:"requests" doc:"Number of requests."`
	ClientErrors int64   `json:"client_errors" doc:"Number of those with a status from 400 to 499, or whose client did not wait."`
	ServerErrors int64   `json:"server_errors" doc:"Number of those with a status from 500, or whose response broke off."`
	P50          float64 `json:"p50,omitempty" doc:"Estimated median of the seconds until a response was complete, without websockets."`
	P95          float64 `json:"p95,omitempty" doc:"The 95th percentile of the same."`
	P99          float64 `json:"p99,omitempty" doc:"The 99th percentile of the same."`
}

// SeriesUsage is the sum of the resource usage of pods in one step.
type SeriesUsage struct {
	Pods   int64   `json:"pods" doc:"Highest number of measured pods."`
	CPU    float64 `json:"cpu_millicores" doc:"Average CPU use, in thousandths of a core."`
	Memory int64   `json:"memory" doc:"Used memory in bytes, without caches that can be freed at once. Each node adds its highest value of the step."`
}
