package api

import (
	"cmp"
	"maps"
	"slices"
	"strings"
)

// NodeRuntime is the container runtime of a node.
type NodeRuntime struct {
	Name    string `json:"name,omitempty" doc:"Kind of the runtime: builtin, containerd, docker or cri. Empty means builtin."`
	Version string `json:"version,omitempty" doc:"Program that runs the containers, with its version, such as containerd 1.6.20."`
}

// Kind returns the name, which is builtin for a node that reports none.
func (r NodeRuntime) Kind() string { return cmp.Or(r.Name, "builtin") }

// String returns a text such as "cri (cri-o 1.36.3)".
func (r NodeRuntime) String() string {
	if r.Version == "" {
		return r.Kind()
	}

	return r.Kind() + " (" + r.Version + ")"
}

// NodeCapability is something that only some nodes can do, because of their container runtime, kernel or file
// systems.
type NodeCapability string

const (
	// CapabilityLease kills containers when the run lease of the node ends, even if its daemons are down.
	CapabilityLease NodeCapability = "lease"
	// CapabilityUserNamespaces runs pods in user namespaces, in which root is not root on the node.
	CapabilityUserNamespaces NodeCapability = "user_namespaces"
	// CapabilityLayerLimit keeps writable layers and images from filling the disk of the node.
	CapabilityLayerLimit NodeCapability = "layer_limit"
	// CapabilityExitCodes keeps the exit codes of containers that end while the runtime is down.
	CapabilityExitCodes NodeCapability = "exit_codes"
	// CapabilityChangeTracking knows which blocks of a volume were written, so that copies freeze it only briefly.
	CapabilityChangeTracking NodeCapability = "change_tracking"
	// CapabilityDebugContainers runs a command from another image in a pod, for clusterd exec --image.
	CapabilityDebugContainers NodeCapability = "debug_containers"
)

// NodeCapabilities are all capabilities.
var NodeCapabilities = []NodeCapability{
	CapabilityLease, CapabilityUserNamespaces, CapabilityLayerLimit, CapabilityExitCodes, CapabilityChangeTracking,
	CapabilityDebugContainers,
}

// Setting returns the setting because of which a pod needs the capability, or "" if no pod does.
func (c NodeCapability) Setting() string {
	switch c {
	case CapabilityLease:
		return "stateful"
	case CapabilityUserNamespaces:
		return "allow.nodes_without_user_namespaces = false"
	}

	return ""
}

// Describe returns the object of a sentence such as "node w1 lacks the capability lease (required by stateful)".
func (c NodeCapability) Describe() string {
	return "the capability " + string(c) + " (required by " + c.Setting() + ")"
}

// MissingCapabilities has the capabilities that a node lacks, each with the cause, for people.
type MissingCapabilities map[NodeCapability]string

// Has reports whether the capability is missing.
func (m MissingCapabilities) Has(c NodeCapability) bool {
	_, isMissing := m[c]
	return isMissing
}

// Find returns the first of the capabilities that is missing.
func (m MissingCapabilities) Find(needs []NodeCapability) (NodeCapability, bool) {
	if i := slices.IndexFunc(needs, m.Has); i >= 0 {
		return needs[i], true
	}

	return "", false
}

// HasAny reports whether one of the capabilities is missing.
func (m MissingCapabilities) HasAny(needs []NodeCapability) bool {
	return slices.ContainsFunc(needs, m.Has)
}

// Names returns the missing capabilities in order.
func (m MissingCapabilities) Names() []NodeCapability { return slices.Sorted(maps.Keys(m)) }

// String returns the names, separated by commas.
func (m MissingCapabilities) String() string {
	var names []string
	for _, c := range m.Names() {
		names = append(names, string(c))
	}

	return strings.Join(names, ",")
}

// Needs returns the capabilities that the node of the pod must have.
func (s *PodSpec) Needs() (needs []NodeCapability) {
	// The pods of stateful apps have OnIsolation, and so do bound pods with a disk (see VolumeSpec.IsDisk).
	if s.OnIsolation != "" {
		needs = append(needs, CapabilityLease)
	}

	if s.Policy.RequiresUserNamespace {
		needs = append(needs, CapabilityUserNamespaces)
	}

	return needs
}

// Needs returns the capabilities that the nodes of the app's pods must have, in a namespace with this policy.
func (s AppSpec) Needs(policy PodPolicy) []NodeCapability {
	pod := PodSpec{PodTemplate: s.PodTemplate, Policy: policy}
	if s.Stateful != nil {
		// Any value will do, because PodSpec.Needs only checks that it is set.
		pod.OnIsolation = AutoIsolated
	}

	return pod.Needs()
}

// Needs returns the capabilities that the nodes of the job's pods must have, in a namespace with this policy.
func (s JobSpec) Needs(policy PodPolicy) []NodeCapability {
	pod := PodSpec{PodTemplate: s.PodTemplate, Policy: policy}
	return pod.Needs()
}
