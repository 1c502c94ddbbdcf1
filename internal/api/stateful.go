package api

import (
	"fmt"
	"hash/fnv"
)

// Label returns a DNS label of name and suffix. A name that is too long is cut, and gets a
// hash to keep it unique.
func Label(name, suffix string) string {
	const most = 63
	if len(name)+len(suffix) <= most {
		return name + suffix
	}

	h := fnv.New32a()
	h.Write([]byte(name))

	return fmt.Sprintf("%s-%06x%s", name[:most-len(suffix)-7], h.Sum32()&0xffffff, suffix)
}

// OrdinalName returns the DNS name of an ordinal, such as db-0. All pods of the ordinal have
// it.
func OrdinalName(app string, ordinal int) string { return Label(app, fmt.Sprintf("-%d", ordinal)) }

// Values of on_isolation: what a node does with a stateful pod when it loses the control
// plane.
const (
	StopIsolated = "stop"
	KeepIsolated = "keep"
)
