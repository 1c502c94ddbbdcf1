//go:build linux

package node

import (
	"context"
	"errors"
	"slices"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/diagnostics"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/maintenance"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/diskspace"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/conntable"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/health"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// openAgent creates the agent, which runs the pods and reports the node's status.
func (n *Node) openAgent() error {
	secretsDir := n.cfg.runPath("secrets")
	checkpointsDir := n.cfg.runPath("checkpoints")

	for _, dir := range []string{secretsDir, checkpointsDir} {
		if err := mountMemory(dir); err != nil {
			return err
		}
	}

	checkpoints := pod.CheckpointDirs{Disk: n.cfg.dataPath("pods"), Memory: checkpointsDir}
	n.restoreOwnNames(checkpoints)

	// The helper that installs upgrades rolls one back unless the start is recorded. Pods do not need the record, so
	// the agent starts anyway.
	requests := maintenance.NewQueue(maintenance.Node, n.cfg.RunDir)
	if err := requests.RecordStart(); err != nil {
		n.log.Warn("start not recorded", "error", err)
	}

	machine := &gauges{cfg: n.cfg, storage: n.storage}
	setVolumes := func(volumes []*api.Volume) {
		n.backups.SetVolumes(volumes)
		machine.setVolumes(volumes)
	}

	n.agent = agent.New(agent.Config{
		Name: n.cfg.Name,
		Log:  n.log,

		Client:         n.servers.Client,
		Leader:         n.servers.Leader,
		TLS:            n.identity.ClientTLS(),
		Identity:       n.identity,
		Servers:        n.membership.Servers,
		ServersChanged: n.servers.SetServers,
		Stream:         n.stream,
		Applied:        &n.applied,
		Nodes:          n.setNodes,
		Volumes:        setVolumes,
		ChecksBackups:  true,

		Status:        n.status,
		StatusChanged: n.statusChanged,
		FillStatus:    n.fillStatus,
		Keys:          n.servers.KeyIDs,
		NetworkStatus: n.network.Status,
		ProbePods:     n.network.Probe,
		Checks:        n.newChecks(),
		Metrics:       daemon.MetricsHandler(prometheus.Gatherers{n.metrics, n.edge}),
		Edge:          n.edge,
		DialLoopback:  n.network.DialLoopback,
		DaemonLog:     diagnostics.LogPath(n.cfg.DataDir),
		Maintenance:   requests,

		Runtime:  n.runtime,
		Network:  n.newPodNetwork(),
		Storage:  podStorage{n.storage},
		Drivers:  n.drivers,
		Devices:  n.cfg.newDeviceSource(),
		Prober:   probe.Dialer{},
		Services: &n.podServices,
		Lease:    agent.Lease{Path: n.cfg.runPath("lease")},
		Store:    checkpoints,
		Logs:     n.cfg.dataPath("logs"),
		Contents: n.cfg.dataPath("contents"),
		Files: &pod.Files{
			Dir:    n.cfg.dataPath("files"),
			Memory: secretsDir,
			Disk:   func() (diskspace.Usage, error) { return diskspace.Read(n.cfg.DataDir) },
			Hosts:  renderHosts,
			Resolv: renderResolvConf,

			NodeHosts: "/etc/hosts",
			Tmpfs:     podTmpfs{},
		},

		ListUnreadable: func() []string { return n.listUnreadable(checkpoints) },

		Gauges:  machine,
		History: n.cfg.dataPath("history"),

		CountConnections: n.proxy.CountConnections,

		ImageRecords: n.cfg.dataPath("images.json"),
		ImageDisk:    func() (int64, int64, error) { return readDiskUsage(n.cfg.DataDir) },
		Layers:       n.readLayersDisk,
	})

	return nil
}

// listUnreadable returns the copies of the files that could not be read. It names their directories instead of
// searching, because images and volumes are below the same ones.
func (n *Node) listUnreadable(checkpoints pod.CheckpointDirs) []string {
	copies := statefile.ListUnreadable(
		n.cfg.DataDir,
		n.cfg.RunDir,
		n.cfg.NetworkDir(),
		n.cfg.dataPath("edge"),
		n.cfg.dataPath("contents"),
		checkpoints.Disk,
		checkpoints.Memory,
	)

	return slices.Concat(copies, n.storage.ListUnreadable(), n.drivers.ListUnreadable())
}

// newChecks returns the health checks of the machine.
func (n *Node) newChecks() []agent.Check {
	return health.NewChecks(health.Parts{
		DataDir:           n.cfg.DataDir,
		OtherDirs:         []string{n.cfg.ContainerdDirs().DataDir, n.cfg.dataPath("volumes"), n.cfg.dataPath("logs")},
		Disk:              health.Statfs,
		DescribeDiskUse:   func(ctx context.Context) string { return n.agent.DescribeDiskUse(ctx) },
		Cgroups:           cgroup.Root,
		Runtime:           n.cfg.Runtime.String(),
		HasFirewalls:      n.hostFirewalls.Exist(),
		ListContainers:    n.pingRuntime,
		FindRuntimeDamage: n.findRuntimeDamage,
		VerifyRuntime:     n.runtime.Verify,
		VerifyRunc:        n.containerd.VerifyRunc,
		ServiceRules:      func() error { return errors.Join(n.proxy.Failure(), n.firewall.Failure()) },
		Tunnels:           n.network.Failure,
		FindBlocked:       n.network.FindBlocked,
		ExplainBlocked:    n.hostFirewalls.Explain,
		IsTableFull:       conntable.IsFull,
		ExplainFullTable:  n.explainFullTable,
		Lookup:            health.NewLookup(ResolverAddress.String()),
		KnowsServices:     n.resolver.KnowsServices,
		ServerTime:        health.NewServerTime(n.servers.Client),
	})
}

// runAgent runs the agent once the node's own containerd answers. If it does not, the agent runs anyway, so
// that the cluster learns why.
func (n *Node) runAgent(ctx context.Context) error {
	if err := n.waitForOwnContainerd(ctx); err != nil {
		if ctx.Err() != nil {
			return ctx.Err()
		}

		n.log.Warn("container runtime does not answer", "error", err)
	}

	return n.agent.Run(ctx)
}
