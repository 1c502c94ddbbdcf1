package api

import "time"

// UsageHistory is the response to GET /v1/usage/history: what apps and namespaces have used, beside what they reserve.
type UsageHistory struct {
	Since       time.Time        `json:"since" doc:"Start of the period, a full hour. The period ends now."`
	Apps        []AppUsage       `json:"apps" doc:"One item for the main container of each app, and one for each sidecar."`
	Namespaces  []NamespaceUsage `json:"namespaces" doc:"One item for each namespace with apps, jobs or measurements."`
	Unreachable []string         `json:"unreachable,omitempty" doc:"Nodes that did not respond, so that their pods are missing."`
}

// AppUsage has the numbers of one container of an app, for a single pod.
type AppUsage struct {
	Namespace string `json:"namespace" doc:"Namespace of the app."`
	App       string `json:"app" doc:"Name of the app."`
	Container string `json:"container" doc:"main, or the name of a sidecar."`
	Pods      int    `json:"pods" doc:"Number of pods that the app should have now."`
	MeasuredUsage
}

// NamespaceUsage has the sums of all pods of a namespace, including those of jobs and of deleted apps. Its highest use
// is the highest average of an hour, and its suggestions are the quota that it needs with those of its apps.
type NamespaceUsage struct {
	Namespace string `json:"namespace" doc:"Name of the namespace."`
	MeasuredUsage
}

// MeasuredUsage compares the use of CPU and memory with their reservation.
type MeasuredUsage struct {
	Seconds int64         `json:"measured_seconds" doc:"Part of the period that has measurements. With 0, the use is unknown."`
	Partial bool          `json:"partial,omitempty" doc:"The measurements cover less than 90 % of the period."`
	CPU     ResourceUsage `json:"cpu_millicores" doc:"CPU, in thousandths of a core."`
	Memory  ResourceUsage `json:"memory" doc:"Memory in bytes, without the page cache."`
}

// ResourceUsage has the numbers of one resource.
type ResourceUsage struct {
	Reserved  int64     `json:"reserved" doc:"Amount that is reserved now."`
	Average   int64     `json:"average" doc:"Average use in the measured time."`
	Highest   int64     `json:"highest" doc:"Highest use: of an app, by one pod in 30 seconds; of a namespace, the average of an hour."`
	HighestAt time.Time `json:"highest_at,omitzero" doc:"Start of the hour with the highest use."`
	Suggested string    `json:"suggested,omitempty" doc:"Value for cpu or memory of the container, or of the namespace's quota, such as 96Mi. Missing without measurements."`
}

// RecentClients is the response to GET …/clients of a route or service: who has used it in the last day.
type RecentClients struct {
	Items []RecentClient `json:"items,omitempty" doc:"One item for each client, in the order of their names."`
}

// RecentClient is a client of a route or service.
type RecentClient struct {
	Object      Ref    `json:"object,omitzero" doc:"Route, app or job. Missing for visitors, and for objects that the caller may not read."`
	ClaimedFrom string `json:"claimed_from,omitempty" doc:"Its meta.claimed_from."`
	Message     string `json:"message" doc:"How often and when, for people."`
}
