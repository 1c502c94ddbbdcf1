package api

import (
	"cmp"
	"fmt"
	"hash/fnv"
)

// Label returns a DNS label of name and suffix. A name that is too long is cut, and gets a
// hash to keep it unique.
func Label(name, suffix string) string {
	const maxLength = 63
	if len(name)+len(suffix) <= maxLength {
		return name + suffix
	}

	hash := fnv.New32a()
	hash.Write([]byte(name))
	tail := fmt.Sprintf("-%06x%s", hash.Sum32()&0xffffff, suffix)

	return name[:maxLength-len(tail)] + tail
}

// OrdinalName returns the DNS name of an ordinal, such as db-0. All pods of the ordinal have
// it.
func OrdinalName(app string, ordinal int) string { return Label(app, fmt.Sprintf("-%d", ordinal)) }

// Values of on_isolation: what a node does with a stateful pod when it loses the control
// plane. Only apps have auto; their pods get one of the others.
const (
	AutoIsolated = "auto"
	StopIsolated = "stop"
	KeepIsolated = "keep"
)

// Values of Stateful.Order.
const (
	OrderOrdered  = "ordered"
	OrderParallel = "parallel"
)

// Stateful declares that the pods of an app have stable identities: db-0, db-1 and so on.
type Stateful struct {
	OnIsolation string `json:"on_isolation,omitempty" doc:"Reaction of a node that loses the control plane. stop: it stops the pod when its run lease has ended, and the pod can safely start on another node. keep: it keeps the pod running, and the pod is replaced only after somebody confirms that the node is off. auto: keep for a pod that can run nowhere else when it is created, because it has a local volume or only one node fits its placement, and otherwise stop." enum:"auto,stop,keep" default:"auto"`
	Order       string `json:"order,omitempty" doc:"ordered: pods start in ascending and change in descending order, each when the previous one is ready. parallel: all at the same time." enum:"ordered,parallel" default:"ordered"`
}

func (s Stateful) validate() error {
	var errs Errors
	errs.Add("on_isolation", checkOneOf(s.OnIsolation, AutoIsolated, StopIsolated, KeepIsolated))
	errs.Add("order", checkOneOf(s.Order, OrderOrdered, OrderParallel))

	return errs.Err()
}

func (s Stateful) withDefaults() Stateful {
	s.OnIsolation = cmp.Or(s.OnIsolation, AutoIsolated)
	s.Order = cmp.Or(s.Order, OrderOrdered)

	return s
}
