//go:build linux

package node

import (
	"cmp"
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/health"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
)

func (n *Node) openRuntime() (err error) {
	n.runtime, err = containerd.Open(containerd.Config{
		Address:       cmp.Or(n.cfg.ContainerdAddress, n.cfg.ContainerdDirs().Address()),
		DataDir:       n.cfg.dataPath("runtime"),
		RunDir:        n.cfg.runPath("runtime"),
		Cgroup:        n.cfg.Cgroup,
		PodsMemory:    n.status.Allocatable.Memory.Bytes(),
		LayersDir:     n.layers.Point,
		MountLayers:   n.layers.Mount,
		Shim:          n.cfg.Shim,
		External:      n.cfg.ContainerdAddress != "",
		RegistriesDir: n.cfg.RegistriesDir,
		Cluster:       n.listAddresses,
		Log:           n.log.Named("runtime"),
	})
	if err != nil {
		return err
	}

	n.onClose(func() { n.runtime.Close() })

	return nil
}

// pingRuntime returns an error if the container runtime does not answer.
func (n *Node) pingRuntime(ctx context.Context) error {
	_, err := n.runtime.List(ctx)
	return err
}

// findRuntimeDamage returns an error with the way out if the node's own containerd has damaged files.
func (n *Node) findRuntimeDamage() error {
	if n.cfg.ContainerdAddress != "" {
		return nil
	}

	return n.cfg.ContainerdDirs().FindDamage()
}

// runtimeStartTimeout is the time after which a runtime that starts is a problem of the node.
const runtimeStartTimeout = 30 * time.Second

// waitForRuntime waits until the container runtime answers. It starts in parallel with the agent. The
// error explains why it will not answer soon.
func (n *Node) waitForRuntime(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, runtimeStartTimeout)
	defer cancel()

	return health.AskRuntime(ctx, n.findRuntimeDamage, func(ctx context.Context) error {
		for {
			err := n.pingRuntime(ctx)
			if err == nil || wait.Sleep(ctx, 50*time.Millisecond) != nil {
				return err
			}
		}
	})
}

// reportMissingAppArmor reports an event about the node if its containers run without an
// AppArmor profile although the kernel has AppArmor enabled.
func (n *Node) reportMissingAppArmor(ctx context.Context) error {
	problem := n.runtime.AppArmorProblem()
	if problem == nil {
		return nil
	}

	return n.reportWarning(ctx, api.ReasonAppArmorUnavailable, problem.Error())
}

// reportMissingUserNamespaces reports an event about the node if its pods run without user namespaces.
func (n *Node) reportMissingUserNamespaces(ctx context.Context) error {
	lacks, err := n.agent.FindMissingCapabilities(ctx)
	for err != nil {
		if err := wait.Sleep(ctx, time.Second); err != nil {
			return err
		}

		lacks, err = n.agent.FindMissingCapabilities(ctx)
	}

	cause, isMissing := lacks[api.CapabilityUserNamespaces]
	if !isMissing {
		return nil
	}

	return n.reportWarning(ctx, api.ReasonUserNamespacesUnavailable,
		"root in a pod is root on the node, because it has no user namespaces: "+cause)
}

// reportWarning reports an event about the node. It retries until a server answers.
func (n *Node) reportWarning(ctx context.Context, reason api.Reason, message string) error {
	event := api.Event{Warning: true, Reason: reason, Message: message}

	for {
		attempt, cancel := context.WithTimeout(ctx, requestTimeout)
		err := n.servers.Client.RecordEvent(attempt, api.Nodes.Ref("", n.cfg.Name), event)
		cancel()

		if err == nil {
			return nil
		}

		if err := wait.Sleep(ctx, 10*time.Second); err != nil {
			return err
		}
	}
}
