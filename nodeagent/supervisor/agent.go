//go:build linux

package supervisor

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/mirror"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/announce"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/dns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node/metrics"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/pod/probe"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd"
	containerdd "github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/containerd/daemon"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/volume"
)

func newContainerdCommand() *cobra.Command {
	return &cobra.Command{
		Use:                "containerd",
		Short:              "Run the container runtime (started by nodeagent run)",
		Hidden:             true,
		DisableFlagParsing: true,
		RunE: func(cmd *cobra.Command, args []string) error {
			return containerdd.Main(context.Background(), args)
		},
	}
}

func newAgentCommand() *cobra.Command {
	return &cobra.Command{
		Use:    "agent",
		Short:  "Run the agent (started by nodeagent run, which writes the settings to standard input)",
		Hidden: true,
		Args:   cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var s settings
			if err := json.NewDecoder(os.Stdin).Decode(&s); err != nil {
				return fmt.Errorf("read settings from standard input: %w; use nodeagent run, which starts the agent",
					err)
			}

			log, err := s.Log.New("agent", os.Stderr)
			if err != nil {
				return err
			}

			return s.runAgent(cmd.Context(), log)
		},
	}
}

// runAgent creates the parts of a node and runs them until ctx ends.
func (s *settings) runAgent(ctx context.Context, log hclog.Logger) error {
	m, err := s.loadMembership()
	if err != nil {
		return err
	}

	id, err := pki.LoadIdentity(s.identityDir())
	if err != nil {
		return err
	}

	servers, err := openServers(m, id, s.saveMembership, log)
	if err != nil {
		return err
	}

	c := servers.any
	defer servers.close()

	status, err := agent.Machine(s.CPU, s.Memory)
	if err != nil {
		return err
	}

	status.Address = s.Address
	status.PublicAddress = s.PublicAddress
	status.Gossip = s.Gossip
	if err := removeRulesOfEarlierBoot(s.RunDir); err != nil {
		return err
	}

	if status.BootID, err = s.bootID(status.BootID); err != nil {
		return err
	}

	rt, err := s.openRuntime(log)
	if err != nil {
		return err
	}
	defer rt.Close()
	networks := mirror.Open(c, api.Networks, s.DataDir, log)

	nodes := mirror.OpenNodes(s.DataDir, log)
	defer nodes.Close()
	savedNodes := nodes.Saved()

	nw, err := openNetwork(s, m, savedNodes, networks, log)
	if err != nil {
		return err
	}
	defer nw.Close()
	status.ProbeAddress = nw.ProbeAddress().String()

	storage, err := volume.Open(volume.Config{
		DataDir: s.DataDir,
		RunDir:  filepath.Join(s.RunDir, "storage"),
		Log:     log,
		Lookup: func(ctx context.Context, namespace, name string) (*api.Volume, error) {
			ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
			defer cancel()

			return client.Of(c, api.Volumes).Get(ctx, namespace, name)
		},
	})
	if err != nil {
		return err
	}

	edge := newEdge(s, c, status.Capacity.Memory, log)
	routes := mirror.Open(c, api.Routes, s.DataDir, log)
	routes.Subscribe(edge.SetRoutes)
	networks.Subscribe(edge.SetNetwork)
	groups := mirror.Open(c, api.AccessGroups, s.DataDir, log)

	firewall, err := openFirewall(
		s,
		access.Config{Pods: m.Pods, Subnet: m.Subnet, Nodes: savedNodes, GateChanged: edge.SetAccess, Log: log},
		groups,
		networks,
	)
	if err != nil {
		return err
	}
	defer firewall.Close()
	reg := daemon.NewMetrics()
	nodeMetrics := metrics.Node{Name: s.Name, Usage: rt.Usage, Volumes: storage.Usages, Capacity: status.Capacity}
	nodeMetrics.Register(reg)
	reg.MustRegister(metrics.Refusals(firewall.CountRefused))

	px, err := proxy.Open(proxy.Config{
		Pods:       m.Pods,
		Subnet:     m.Subnet,
		Services:   m.Services,
		Applied:    edge.HoldBack(servers.reportApplied),
		Programmed: nodeMetrics.ObserveProgrammed,
		Node:       s.Name,
		Log:        log,
	})
	if err != nil {
		return err
	}
	defer px.Close()

	resolver, err := s.openResolver(firewall, log)
	if err != nil {
		return err
	}

	announcer, err := announce.Open(announce.Config{
		Node:       s.Name,
		RunDir:     s.RunDir,
		ReadHolder: announce.NewHolderReader(c),
		Log:        log,
	})
	if err != nil {
		return err
	}
	defer announcer.Close()
	announcer.FillStatus(&status)

	addresses, err := net.InterfaceAddrs()
	if err != nil {
		return err
	}

	status.OtherAddresses = selectOtherAddresses(addresses, status)
	networks.Subscribe(func(now mirror.Snapshot[*api.Network]) {
		n := mirror.NetworkOf(now)
		px.SetNetwork(n.Effective)
		resolver.SetDomains(n.Effective.DNS)
		resolver.SetIPv6(n.Effective.IPv6Prefix(), m.Pods)
		announcer.SetNetwork(n, now.Revision)
	})

	secrets := filepath.Join(s.RunDir, "secrets")
	if err := mountMemory(secrets); err != nil {
		return err
	}

	a := agent.New(agent.Config{
		Name:     s.Name,
		Status:   status,
		Client:   c,
		Leader:   servers.lead,
		Runtime:  rt,
		Network:  nodeNetwork{nw, firewall, s.Address},
		Storage:  nodeStorage{storage},
		Prober:   probe.Dialer{},
		Store:    pod.CheckpointDir(filepath.Join(s.DataDir, "pods")),
		Logs:     filepath.Join(s.DataDir, "logs"),
		Contents: filepath.Join(s.DataDir, "contents"),
		Files: &pod.Files{
			Dir:    filepath.Join(s.DataDir, "files"),
			Memory: secrets,
			Hosts:  renderHosts,
			Resolv: func(ns string) string { return dns.ResolvConf(ns, network.DefaultGateway) },
		},
		ImageNotes:  filepath.Join(s.DataDir, "images.json"),
		ImageDisk:   func() (int64, int64, error) { return readDiskUsage(s.DataDir) },
		ImageInodes: func() (int64, int64, error) { return readInodeUsage(s.DataDir) },
		Nodes: func(all []*api.Node) {
			firewall.SetNodes(all)
			nw.SetNodes(all)
			edge.SetNodes(all)
			nodes.Save(all)
		},
		Servers:        m.Servers,
		ServersChanged: servers.setServers,
		Keys:           servers.keyIDs,
		Metrics:        daemon.MetricsHandler(prometheus.Gatherers{reg, edge}),
		Connected:      servers.resendApplied,
		TLS:            id.ClientTLS(),
		Log:            log,
		Edge:           edge,
		ProbePods:      nw.Probe,
		NetworkStatus:  nw.Status,
		Checks: newNodeChecks(nodeParts{
			dataDir:        s.DataDir,
			disk:           statfs,
			cgroups:        "/sys/fs/cgroup",
			listContainers: func(ctx context.Context) error { _, err := rt.List(ctx); return err },
			verifyRuntime:  rt.Verify,
			serviceRules:   func() error { return errors.Join(px.Failure(), firewall.Failure()) },
			tunnels:        nw.Failure,
			lookup:         newLookup(resolverAddress.String()),
			serverTime:     newServerTime(c),
		}),
		Lease:      agent.Lease{Path: filepath.Join(s.RunDir, "lease")},
		FillStatus: func(s *api.NodeStatus) { announcer.FillStatus(s); edge.FillStatus(s) },
	})
	announcer.StatusChanged, edge.StatusChanged = a.StatusChanged, a.StatusChanged
	nw.OnStatusChange(a.StatusChanged)
	nodeMetrics.Pods = a.Pods
	nodeMetrics.Lease = a.Lease
	services := mirror.NewServices(c, s.DataDir, log, px, announcer, resolver, edge)

	return daemon.Run(ctx,
		daemon.WithName("network settings", networks),
		daemon.WithName("network", nw),
		daemon.WithName("proxy", px),
		daemon.WithName("external addresses", announcer),
		daemon.WithName("access groups", groups),
		daemon.WithName("access", firewall),
		daemon.WithName("resolver", resolver),
		daemon.WithName("services", services),
		daemon.WithName("routes", routes),
		daemon.WithName("edge", edge),
		daemon.WithName("pods", daemon.Func(func(ctx context.Context) error {
			if err := waitForRuntime(ctx, rt, log); err != nil {
				return err
			}

			return a.Run(ctx)
		})),
		daemon.Func(func(ctx context.Context) error { return s.reportMissingAppArmor(ctx, c, rt) }),
		daemon.Func(func(ctx context.Context) error { return servers.followKeys(ctx, a.StatusChanged) }),
		daemon.Func(func(ctx context.Context) error { return s.followStopRequest(ctx, a, log) }),
		daemon.Func(func(ctx context.Context) error {
			return id.KeepRenewed(ctx, servers.renewCertificate, func(err error) {
				log.Warn("certificate not renewed", "error", err)
			})
		}),
	)
}

// lookupTimeout is how long a starting pod waits for the API server to describe its
// volumes. After that it uses the volumes that are on the node.
const lookupTimeout = 5 * time.Second

// readDiskUsage returns the usage of the file system of a directory, in bytes.
func readDiskUsage(dir string) (used, size int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, err
	}

	size = int64(st.Blocks) * st.Bsize

	return size - int64(st.Bavail)*st.Bsize, size, nil
}

// readInodeUsage returns the usage of the file system of a directory, in inodes. Both are 0 if their
// number is not fixed, as with Btrfs.
func readInodeUsage(dir string) (used, total int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, err
	}

	return int64(st.Files - st.Ffree), int64(st.Files), nil
}

func (s *settings) openRuntime(log hclog.Logger) (*containerd.Runtime, error) {
	address := s.Socket
	if address == "" {
		address = s.containerd().Address()
	}

	return containerd.Open(containerd.Config{
		Address:       address,
		DataDir:       filepath.Join(s.DataDir, "runtime"),
		RunDir:        filepath.Join(s.RunDir, "runtime"),
		Cgroup:        s.Cgroup,
		Shim:          s.Shim,
		External:      s.Socket != "",
		RegistriesDir: s.RegistriesDir,
		Log:           log.Named("runtime"),
	})
}

const bootIDFile = "boot-id" // in the run directory

// removeRulesOfEarlierBoot removes the rules of services if no agent has run since the boot. They
// come from a saved firewall then, and the proxy would prefer them to the newer services on disk.
func removeRulesOfEarlierBoot(runDir string) error {
	if _, err := os.Stat(filepath.Join(runDir, bootIDFile)); !errors.Is(err, os.ErrNotExist) {
		return err
	}

	return proxy.Clean()
}

// bootID returns an ID of the node's current boot. The kernel's boot ID is not enough,
// because several nodes may run on one machine and reboot separately. They then lose
// their run directory, so the ID has a random part that is stored there.
func (s *settings) bootID(kernel string) (string, error) {
	path := filepath.Join(s.RunDir, bootIDFile)

	b, err := os.ReadFile(path)
	if id := strings.TrimSpace(string(b)); err == nil && strings.HasPrefix(id, kernel+".") {
		return id, nil
	}

	id := kernel + "." + strings.ToLower(rand.Text()[:8])

	return id, os.WriteFile(path, []byte(id+"\n"), 0o600)
}

// waitForRuntime waits until the container runtime answers. It starts in parallel with
// the agent. A node must not register before, because it could not run pods yet.
func waitForRuntime(ctx context.Context, rt runtime.Runtime, log hclog.Logger) error {
	for warnAt := time.Now().Add(5 * time.Second); ; {
		_, err := rt.List(ctx)
		if err == nil {
			return nil
		}

		if time.Now().After(warnAt) {
			log.Warn("container runtime does not answer", "error", err)
			warnAt = time.Now().Add(time.Minute)
		}

		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(50 * time.Millisecond):
		}
	}
}

// resolverAddress is the address of the resolver for pods.
var resolverAddress = netip.AddrPortFrom(network.DefaultGateway, 53)

// openResolver returns the resolver for pods. It uses the sockets of the supervisor, and
// forwards names outside the cluster to the machine's resolvers.
func (s *settings) openResolver(firewall *access.Firewall, log hclog.Logger) (*dns.Server, error) {
	up, err := dns.Upstreams("/etc/resolv.conf")
	if err != nil {
		log.Warn("resolvers of the machine not found; pods cannot resolve names outside the cluster", "error", err)
	}

	up = slices.DeleteFunc(up, func(a netip.AddrPort) bool { return a.Addr() == network.DefaultGateway })
	sockets := dns.Inherited(3)
	defer sockets.Close()

	return dns.Listen(dns.Config{
		Address:   resolverAddress,
		Sockets:   sockets,
		Upstreams: up,
		Resolved:  firewall.AllowResolved,
		Log:       log,
	})
}

// renderHosts returns /etc/hosts of a pod.
func renderHosts(name, ip string) string {
	a, err := netip.ParseAddr(ip)
	if err != nil {
		return "127.0.0.1\tlocalhost\n"
	}

	return dns.Hosts(name, a)
}

// nodeStorage adapts the node's storage to the interface of package pod.
type nodeStorage struct{ *volume.Store }

func (s nodeStorage) Mount(ctx context.Context, p *api.Pod) (map[string]string, error) {
	at, err := s.Store.Mount(ctx, p)
	if missing, ok := errors.AsType[*volume.HostPathError](err); ok {
		return nil, (*runtime.SettingError)(missing)
	}

	return at, err
}

// nodeNetwork adapts the node's network to the interface of package pod.
type nodeNetwork struct {
	*network.Network
	firewall *access.Firewall
	address  string // of the node
}

func (n nodeNetwork) Setup(ctx context.Context, uid string, spec pod.SandboxSpec) (pod.Sandbox, error) {
	member := access.Pod{UID: uid, Workload: spec.Workload}
	if spec.IsRestricted {
		if err := n.firewall.WaitForRules(ctx, member, spec.HadAddress); err != nil {
			return pod.Sandbox{}, err
		}
	}

	sb, err := n.Network.Setup(ctx, uid, network.SandboxSpec{
		Hostname:    spec.Hostname,
		HostNetwork: spec.HostNetwork,
		Sysctls:     spec.Sysctls,
	})
	if refused, ok := errors.AsType[*network.SysctlError](err); ok {
		return pod.Sandbox{}, &runtime.SettingError{
			Field:   fmt.Sprintf("sysctls[%q]", refused.Name),
			Message: refused.Reason,
			Advice:  "change or remove the setting",
		}
	}

	if err != nil {
		return pod.Sandbox{}, err
	}

	ip := n.address
	if sb.IP.IsValid() {
		ip = sb.IP.String()
		if err := n.firewall.AddPod(member, sb.IP); err != nil {
			return pod.Sandbox{}, err
		}
	}

	return pod.Sandbox{
		Sandbox: runtime.Sandbox{Net: sb.Net, IPC: sb.IPC, UTS: sb.UTS, Hostname: sb.Hostname},
		IP:      ip,
		Fresh:   sb.Fresh,
	}, nil
}

func (n nodeNetwork) Teardown(ctx context.Context, uid string) error {
	if err := n.firewall.RemovePod(uid); err != nil {
		return err
	}

	return n.Network.Teardown(ctx, uid)
}

func (n nodeNetwork) List(context.Context) ([]string, error) {
	var uids []string
	for uid := range n.Pods() {
		uids = append(uids, uid)
	}

	return uids, nil
}
