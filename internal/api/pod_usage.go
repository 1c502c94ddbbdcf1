package api

import "time"

// PodUsage is the current resource usage of a pod. Agents measure it on request. It is not
// stored.
type PodUsage struct {
	Namespace string    `json:"namespace,omitempty"`
	Pod       string    `json:"pod,omitempty"`
	UID       string    `json:"uid"`
	Node      string    `json:"node,omitempty" doc:"Node of the pod."`
	CPU       int64     `json:"cpu_millicores" doc:"Average CPU use of the last seconds, in thousandths of a core."`
	Memory    int64     `json:"memory" doc:"Used memory in bytes, without caches that can be freed at once."`
	At        time.Time `json:"at" doc:"When it was measured."`
}

// UsageAnswer is the response to a request for resource usage.
type UsageAnswer struct {
	Items       []PodUsage `json:"items" doc:"Usage by pod."`
	Unreachable []string   `json:"unreachable,omitempty" doc:"Nodes that did not respond, so that their pods are missing."`
}
