//go:build linux

package node

import (
	"context"
	"fmt"
	"path/filepath"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/health"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
)

// openRuntime connects to containerd, which has the images. It also runs the containers, unless a CRI runtime does.
func (n *Node) openRuntime() (err error) {
	log := n.log.Named("runtime")

	cfg := n.cfg.newContainerdConfig(log)
	cfg.PodsMemory = n.status.Allocatable.Memory.Bytes()
	cfg.MountLayers = n.layers.Mount
	cfg.Cluster = n.listAddresses

	if err := mountMemory(cfg.MemoryDir()); err != nil {
		return err
	}

	if n.containerd, err = containerd.Open(cfg); err != nil {
		return err
	}

	n.onClose(func() { n.containerd.Close() })

	if n.cfg.Runtime.Kind == choice.CRI {
		return n.openCRI(log)
	}

	n.runtime = n.containerd

	return nil
}

func (n *Node) openCRI(log hclog.Logger) (err error) {
	cfg := n.cfg.newCRIConfig(log)
	cfg.PodsMemory = n.status.Allocatable.Memory.Bytes()
	cfg.Store = n.containerd

	if n.runtime, err = cri.Open(cfg); err != nil {
		return err
	}

	n.onClose(func() { n.runtime.Close() })

	return nil
}

func (c *Config) newContainerdConfig(log hclog.Logger) containerd.Config {
	cfg := containerd.Config{
		Address:       c.ContainerdDirs().Address(),
		DataDir:       c.dataPath("runtime"),
		RunDir:        c.runPath("runtime"),
		Cgroup:        c.Cgroup,
		Shim:          c.Shim,
		LayersDir:     c.layersDir(),
		External:      c.Runtime.Kind.UsesInstalledContainerd(),
		RegistriesDir: c.RegistriesDir,
		Log:           log,
	}
	if cfg.External {
		cfg.Address = c.Runtime.Address
	}

	return cfg
}

func (c *Config) newCRIConfig(log hclog.Logger) cri.Config {
	return cri.Config{
		Address:    c.Runtime.Address,
		DataDir:    c.dataPath("cri"),
		RunDir:     c.CRIRunDir(),
		Cgroup:     c.Cgroup,
		ProgramDir: filepath.Dir(c.Shim),
		Log:        log,
	}
}

// pingRuntime returns an error with the way out if the container runtime or the store of images does not answer.
func (n *Node) pingRuntime(ctx context.Context) error {
	// The two checks differ in the log that they point to. This one is for a runtime that is installed on the machine.
	if n.cfg.Runtime.Kind != choice.Builtin {
		if _, err := n.runtime.Info(ctx); err != nil { // which explains a wrong socket
			return err
		}

		if _, err := n.runtime.List(ctx); err != nil {
			return fmt.Errorf("%s does not list the containers (%w): see its log on the node", n.cfg.Runtime, err)
		}
	}

	// This one is for the containerd that nodeagent runs. A node with CRI needs both, because its images are in there.
	if !n.cfg.Runtime.Kind.UsesInstalledContainerd() {
		if _, err := n.containerd.List(ctx); err != nil {
			return fmt.Errorf("containerd does not answer (%w): see journalctl -u nodeagent on the node", err)
		}
	}

	return nil
}

// findRuntimeDamage returns an error with the way out if the node's own containerd has damaged files.
func (n *Node) findRuntimeDamage() error {
	if n.cfg.Runtime.Kind.UsesInstalledContainerd() {
		return nil
	}

	return n.cfg.ContainerdDirs().FindDamage()
}

// runtimeStartTimeout is the time after which a runtime that starts is a problem of the node.
const runtimeStartTimeout = 30 * time.Second

// waitForOwnContainerd waits until the containerd that starts in parallel with the agent answers. The error explains
// why it will not answer soon. It does not wait for a containerd that is installed on the machine. That may be down for
// long, and the agent must start to renew the run lease, without which stateful pods are killed.
func (n *Node) waitForOwnContainerd(ctx context.Context) error {
	if n.cfg.Runtime.Kind.UsesInstalledContainerd() {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, runtimeStartTimeout)
	defer cancel()

	return health.AskRuntime(ctx, n.findRuntimeDamage, func(ctx context.Context) error {
		for {
			_, err := n.containerd.List(ctx)
			if err == nil || wait.Sleep(ctx, 50*time.Millisecond) != nil {
				return err
			}
		}
	})
}

// reportMissingAppArmor reports an event about the node if its containers run without an
// AppArmor profile although the kernel has AppArmor enabled.
func (n *Node) reportMissingAppArmor(ctx context.Context) error {
	problem := n.containerd.AppArmorProblem()
	if problem == nil {
		return nil
	}

	return n.reportWeakIsolation(ctx, problem.Error())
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

	return n.reportWeakIsolation(ctx, "root in a pod is root on the node, because it has no user namespaces: "+cause)
}

// reportWeakIsolation reports an event about a protection that the pods of the node lack. It retries until a server
// answers.
func (n *Node) reportWeakIsolation(ctx context.Context, message string) error {
	event := api.Event{Warning: true, Reason: api.ReasonWeakIsolation, Message: message}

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
