package runtime

import "fmt"

// Capability is something that only some runtimes can do. Its value is the name that nodes report, see
// api.NodeCapability.
// A node gets no pod that needs one that it lacks (decision 80).
type Capability string

const (
	// Lease means that a container is killed when its Container.Lease expires, even if the agent is down.
	Lease Capability = "lease"
	// UserNamespaces is the support of Sandbox.User.
	UserNamespaces Capability = "user_namespaces"
	// LayerLimit means that writable layers and images cannot fill the disk of the node.
	LayerLimit Capability = "layer_limit"
	// ExitCodes means that only a power failure loses the exit status of a container.
	ExitCodes Capability = "exit_codes"
	// DebugContainers is the support of Container.Target.
	DebugContainers Capability = "debug_containers"
)

var (
	// Capabilities are the capabilities that a pod may require.
	Capabilities = []Capability{Lease, UserNamespaces}
	// Guarantees are the other capabilities. The scheduler ignores them.
	Guarantees = []Capability{LayerLimit, ExitCodes, DebugContainers}
)

// Info describes a runtime. It omits the kind of the runtime, which is a setting of the node because it cannot be
// detected: the containerd of Docker looks like any other.
type Info struct {
	Version string // the program that runs the containers, such as "containerd 1.6.20" or "cri-o 1.36.3"
	// Lacks has the capabilities that the runtime does not have, each with the cause, for people.
	Lacks map[Capability]string
}

// Check returns a *SettingError if a container needs a capability that the runtime lacks.
func (i Info) Check(c Container) error {
	for _, capability := range c.needs() {
		if cause, isLacking := i.Lacks[capability]; isLacking {
			return &SettingError{
				Field:   "runtime",
				Message: fmt.Sprintf("the node lacks the capability %s: %s", capability, cause),
				Advice:  "delete the pod, so that it is replaced",
			}
		}
	}

	return nil
}

// needs returns the capabilities without which the container would not run as declared.
func (c Container) needs() (needs []Capability) {
	if c.Lease != "" {
		needs = append(needs, Lease)
	}

	if c.Sandbox.User != "" {
		needs = append(needs, UserNamespaces)
	}

	if c.Target != "" {
		needs = append(needs, DebugContainers)
	}

	return needs
}
