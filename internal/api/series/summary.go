package series

import (
	"net/netip"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Plots show sums of pods. Plans and clusterd top need single containers and clients, for many objects at once, so
// nodes also keep those by the hour. See decision 137.

const (
	// MaxHours is the length of the longest Summary: Retention, and the hour in progress.
	MaxHours = int(Retention/time.Hour) + 1
	// ClientHours is how many of its last hours have clients. Who has stayed away for longer has moved on.
	ClientHours = 24
)

// Item is what Figures are about: a container of one pod, or a client of a route or service.
type Item struct {
	Object    api.Ref `json:"object"` // app, job, route or service. Other pods have only a namespace
	Container string  `json:"container,omitempty"`
	Client    api.Ref `json:"client,omitzero"` // route, app or job; zero for clients outside the pod network

	// Born is when the servers have created the pod or route that was measured, in Unix milliseconds. It tells an
	// object from an earlier one of the same name, whatever the clock of the node says.
	Born int64 `json:"born,omitempty"`
}

// Figures are the measurements of an Item in one or more steps.
type Figures struct {
	Steps       int64 // of which CPU and Memory are the sums
	CPU, Memory int64 // in millionths of a core, and in bytes without the page cache

	PeakCPU, PeakMemory int64

	Requests    int64 // without those that got a client error
	Connections int64 // the most that were seen at once
}

// Plus returns the figures of both periods.
func (f Figures) Plus(other Figures) Figures {
	return Figures{
		Steps:       f.Steps + other.Steps,
		CPU:         f.CPU + other.CPU,
		Memory:      f.Memory + other.Memory,
		PeakCPU:     max(f.PeakCPU, other.PeakCPU),
		PeakMemory:  max(f.PeakMemory, other.PeakMemory),
		Requests:    f.Requests + other.Requests,
		Connections: max(f.Connections, other.Connections),
	}
}

// Connection names both ends of the connections to a service.
type Connection struct {
	Service api.Ref
	Pod     netip.Addr // of the client; zero if that is outside the pod network
}

// SummaryQuery asks a node for a Summary. It has an age instead of a time, because the clocks may differ.
type SummaryQuery struct {
	Namespace string        `json:"namespace,omitempty"` // empty: all
	Age       time.Duration `json:"age"`                 // of the start of the first hour
	Hours     int           `json:"hours"`

	// Created has the namespaces, apps and jobs that were created in these hours: when, as in Item.Born, by
	// api.Ref.String. The pods of an earlier app count only for its namespace, and those of an earlier namespace not
	// at all, because it may have belonged to another team.
	Created map[string]int64 `json:"created,omitempty"`
}

// Summary is what one node has recorded in the hours of a SummaryQuery. Hours are counted from the first of these.
type Summary struct {
	Steps      []int64            `json:"steps"` // how often the node has measured in each hour
	Containers []ContainerSummary `json:"containers,omitempty"`
	Clients    []ClientSummary    `json:"clients,omitempty"`
}

// ContainerSummary has the containers of one name in all pods of an app or job.
type ContainerSummary struct {
	Item // without Born

	// Sums of all pods and steps for each hour from First on. The coarse units keep the JSON of a week short.
	First    int     `json:"first"`
	Steps    []int64 `json:"steps"`
	MilliCPU []int64 `json:"cpu"`
	MiB      []int64 `json:"memory"`

	PeakCPU    Peak `json:"peak_cpu"`    // in thousandths of a core
	PeakMemory Peak `json:"peak_memory"` // in bytes
}

// Peak is the highest value of one pod in one step.
type Peak struct {
	Value int64 `json:"value"`
	Hour  int   `json:"hour"`
}

// Max returns the higher peak, or else the later one.
func (p Peak) Max(other Peak) Peak {
	if other.Value > p.Value || (other.Value == p.Value && other.Hour > p.Hour) {
		return other
	}

	return p
}

// ClientSummary has the use of a route or service by one client in the last ClientHours.
type ClientSummary struct {
	Item
	Requests    int64         `json:"requests,omitempty"`
	Connections int64         `json:"connections,omitempty"`
	Age         time.Duration `json:"age"` // of the end of the last step with any
}
