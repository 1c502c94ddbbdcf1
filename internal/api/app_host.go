package api

import "cmp"

// A writable host directory is data on one node, like a local volume. It has no object that could record that node,
// so the rollout of the app does.

// WritesHost returns a path on the node to which the pod can write, or "".
func (t PodTemplate) WritesHost() (path string) {
	t.EachMount(func(_, _ string, m Mount) {
		if path == "" && !Deref(m.ReadOnly) {
			path = m.Host
		}
	})

	return path
}

// WritesData reports whether the pod can write to storage that outlasts it.
func (t PodTemplate) WritesData() bool { return t.Writes() != "" || t.WritesHost() != "" }

// StaysWithHost reports whether the pods of an app must return to the nodes of their host directories. Apps that ask
// for interchangeable pods on different nodes need not: their directories belong to the nodes, or are network mounts.
// Admission has users confirm that with deletion_protection = false.
func (s AppSpec) StaysWithHost() bool {
	at := Deref(s.Placement)
	isSpread := s.Stateful == nil && s.MostReplicas() > 1 && cmp.Or(at.OnePer, at.Spread) != ""

	return s.WritesHost() != "" && !Deref(s.PerNode) && !isSpread
}

// volatileDirs have sockets, devices and other files that do not outlast a reboot.
var volatileDirs = []string{"/dev", "/proc", "/run", "/sys", "/var/run"}

// IsVolatilePath reports whether a clean path of a node or an image is no place for data.
func IsVolatilePath(path string) bool {
	return IsWithin(path, volatileDirs)
}

// EachHostData calls visit for each mount of a host directory in which the app keeps data. The directories of CSI
// drivers and of apps that do not stay with them, such as log collectors, belong to the nodes.
func (s AppSpec) EachHostData(visit func(field, target string, m Mount)) {
	if !s.StaysWithHost() || s.Driver != nil {
		return
	}

	s.EachMount(func(field, target string, m Mount) {
		if m.Host != "" && !Deref(m.ReadOnly) && !IsVolatilePath(m.Host) {
			visit(field, target, m)
		}
	})
}

// EachRoamingData calls visit for each mount of a host directory in which the app would keep data if it did not spread
// its pods. They move to other nodes without these files.
func (s AppSpec) EachRoamingData(visit func(field, target string, m Mount)) {
	if !s.StaysWithHost() {
		s.Placement = nil
		s.EachHostData(visit)
	}
}

// KeepsHostNode reports whether a changed app stays on the node of its host directories. It leaves a node that was
// deleted, which is nil, or that placement.require excludes.
func (s AppSpec) KeepsHostNode(n *Node) bool {
	return n != nil && SelectsAll(Deref(s.Placement).Require, PlacementLabels(n))
}

// HostNode returns the node that has the host directories of an ordinal, or "". All pods of an app that is not
// stateful have ordinal 0.
func (r *Rollout) HostNode(ordinal int) string {
	if ordinal >= len(r.HostNodes) {
		return ""
	}

	return r.HostNodes[ordinal]
}
