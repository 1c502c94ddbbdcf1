//go:build linux

package dev

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"time"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/privileges"
	"github.com/clusterd/terraform-provider-clusterd/internal/pki"
)

// A Member is a server or node of the plan, whereas isMember reports whether a server has already created or joined the
// cluster. Each Member has a network namespace. The hub is a further one, with the bridges that connect them.

// Up creates the cluster, or starts its stopped members, and waits until all nodes are ready. If a new cluster
// fails to start, Up removes it. A cluster that existed before keeps its data.
func (c *Cluster) Up(ctx context.Context, size Size) error {
	if err := privileges.Check(); err != nil {
		return fmt.Errorf("this machine cannot run containers: %w\n"+
			"Run this as root on a machine, or in a container that was started with --privileged --cgroupns host.\n"+
			"For a cluster without containers: clusterd dev up --simulated", err)
	}

	// The lock keeps other commands from changing any local cluster. The wait for the nodes does not need it.
	unlock, err := lock()
	if err != nil {
		return err
	}

	// Exists also finds a cluster that has lost its plan file. A failed start must not remove its data.
	isNew := !hasFile(c.planFile()) && !Exists(c.name)
	hadProvider := hasFile(c.terraformDir())

	p, err := c.computePlan(size)
	if err != nil {
		unlock()
		return err
	}

	err = c.start(ctx, p)
	unlock()

	if err == nil {
		err = c.awaitNodes(ctx, p, p.nodes())
	}

	if err != nil && errors.Is(ctx.Err(), context.Canceled) {
		err = errors.New("the start was interrupted")
	}

	// Down also removes the cluster's Terraform provider, unless that was installed before this call.
	if err != nil && isNew {
		return errors.Join(err, c.Down(ctx, !hadProvider))
	}

	return err
}

// start saves the plan, and starts all members that are not running.
func (c *Cluster) start(ctx context.Context, p Plan) error {
	if err := c.savePlan(p); err != nil {
		return err
	}

	if err := configureTerraform(c.terraformDir(), c.cfg.Bin); err != nil {
		return err
	}

	if err := createHub(c.hub(), p); err != nil {
		return err
	}

	// Existing servers need a majority of each other to start. New servers join afterwards, one at a time.
	existing := slices.DeleteFunc(p.servers(), func(server Member) bool { return !c.isMember(server) })
	if err := c.startServers(ctx, p, existing...); err != nil {
		return err
	}

	for _, server := range p.servers() {
		if c.isMember(server) {
			continue
		}

		if err := c.startServers(ctx, p, server); err != nil {
			return err
		}
	}

	for _, node := range p.nodes() {
		if err := imitateGPUs(c.cdiDir(node), p.GPUs); err != nil {
			return fmt.Errorf("imitate the GPUs of %s: %w", node.Name, err)
		}

		if err := c.startMember(ctx, p, node); err != nil {
			return err
		}
	}

	return nil
}

// startServers starts servers together, and waits until they answer.
func (c *Cluster) startServers(ctx context.Context, p Plan, servers ...Member) error {
	for _, server := range servers {
		if err := c.startMember(ctx, p, server); err != nil {
			return err
		}
	}

	for _, server := range servers {
		if err := c.awaitServer(ctx, p, server); err != nil {
			return err
		}
	}

	return nil
}

// startMember starts a member unless it is running. A stopped member starts like a machine
// after a power failure, only with its data directory. If only its process has ended, it
// keeps its network namespace. A running node gets the daemons of its runtime that have ended.
func (c *Cluster) startMember(ctx context.Context, p Plan, m Member) error {
	if c.isRunning(m) {
		return c.startRuntime(ctx, m)
	}

	if !c.namespaceOf(m.Name).exists() {
		// Remove what the previous run has left, such as mounts and cgroups. The data directory stays.
		if _, err := c.removeMember(m); err != nil {
			return fmt.Errorf("clean up after %s: %w", m.Name, err)
		}

		// awaitNodes needs the old boot ID to recognize a ready status that is from before this start.
		// getBootID also removes the identity of a deleted node, for which newNodeArgs then creates a join token.
		boot, err := c.getBootID(ctx, p, m)
		if err != nil {
			return err
		}

		c.previousBoot[m.Name] = boot
	}

	if err := connectMember(c.hub(), c.namespaceOf(m.Name), p, m); err != nil {
		return err
	}

	if m.Server {
		c.cfg.Printf("server %s: starting at %s", m.Name, m.Addr)

		args, err := c.newServerArgs(ctx, p, m)
		if err != nil {
			return err
		}

		return c.startProcess(m, filepath.Base(c.cfg.Exe), args...)
	}

	c.cfg.Printf("node %s: starting at %s", m.Name, m.Addr)

	if err := c.startRuntime(ctx, m); err != nil {
		return err
	}

	args, err := c.newNodeArgs(ctx, p, m)
	if err != nil {
		return err
	}

	return c.startProcess(m, "nodeagent", args...)
}

// getBootID returns the boot ID that the control plane has of a node; empty if unknown. If the
// node was deleted from the cluster, it removes the node's certificate, so that it joins again.
func (c *Cluster) getBootID(ctx context.Context, p Plan, m Member) (string, error) {
	if m.Server || os.Getenv(joinConfigVariable) != "" {
		return "", nil
	}

	admin, err := c.newClient(p)
	if err != nil {
		return "", nil // the control plane has not started yet
	}
	defer admin.Close()

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	node, err := client.Of(admin, api.Nodes).Get(ctx, "", m.Name)
	switch {
	case api.Is(err, api.NotFound):
		return "", os.RemoveAll(c.identityDir(m))
	case err != nil:
		return "", nil // the control plane does not answer
	}

	return node.Status.BootID, nil
}

// serverConfigVariable is the environment variable with the absolute path of more settings for servers that start.
const serverConfigVariable = "CLUSTERD_DEV_SERVER_CONFIG"

func (c *Cluster) newServerArgs(ctx context.Context, p Plan, m Member) ([]string, error) {
	args := []string{
		"server",
		"--name", m.Name,
		"--cluster", p.Name,
		"--data-dir", c.dataDir(m),
		"--advertise", m.Addr.String(),
	}
	if file := os.Getenv(serverConfigVariable); file != "" {
		args = append(args, "--config", file)
	}

	if m == p.servers()[0] {
		return args, nil // the first server creates the cluster
	}

	if !c.isMember(m) {
		if err := c.ensureServerToken(ctx, p); err != nil {
			return nil, err
		}
	}

	args = append(args, "--token-file", c.tokenFile(api.RoleServer))

	for _, server := range p.servers() {
		if c.isMember(server) {
			args = append(args, "--join", server.Addr.String())
		}
	}

	return args, nil
}

// joinConfigVariable is the environment variable with the absolute path of settings that replace the name and the token
// of nodes that start, as for a node pool. Nothing waits for such nodes, because their names are unknown.
const joinConfigVariable = "CLUSTERD_DEV_JOIN_CONFIG"

// layersSizeVariable is the environment variable with the writable_layers_size of nodes that start.
const layersSizeVariable = "CLUSTERD_DEV_LAYERS_SIZE"

func (c *Cluster) newNodeArgs(ctx context.Context, p Plan, m Member) ([]string, error) {
	var info unix.Sysinfo_t
	if err := unix.Sysinfo(&info); err != nil {
		return nil, fmt.Errorf("get the size of the memory: %w", err)
	}

	cpu, memory := divideResources(runtime.NumCPU(), info.Totalram*uint64(info.Unit), p.Nodes)

	join := []string{"--name", m.Name, "--token-file", c.tokenFile(m.Name)}

	// A node with a key needs no token, so it can start without the control plane. The token is bound to the node's
	// name, because the cluster may still have a node of that name whose data directory is gone.
	if file := os.Getenv(joinConfigVariable); file != "" {
		join = []string{"--config", file}
	} else if !c.hasKey(m) {
		spec := api.TokenSpec{Role: api.RoleNode, Name: m.Name}
		if err := c.createJoinToken(ctx, p, spec, c.tokenFile(m.Name)); err != nil {
			return nil, err
		}
	}

	args := []string{
		"--address", m.Addr.String(),
		"--server", p.servers()[0].apiAddress(),
		"--data-dir", c.dataDir(m),
		"--run-dir", c.runDir(m),
		"--cgroup", c.cgroupOf(m.Name),
		"--cdi-dirs", c.cdiDir(m), // with those of the machine, each node would hand out the same GPUs
		"--allocatable-cpu", cpu,
		"--allocatable-memory", memory,
		"--writable-layers-size", cmp.Or(os.Getenv(layersSizeVariable), "1Gi"),
	}

	return slices.Concat([]string{"run"}, join, args, c.newRuntimeFlags(m)), nil
}

// hasKey reports whether a node has a key, and the cluster has not refused it.
func (c *Cluster) hasKey(node Member) bool {
	if _, err := pki.LoadIdentity(c.identityDir(node)); err != nil {
		return false
	}

	var membership struct {
		Refusal string `json:"refusal"`
	}

	encoded, err := os.ReadFile(filepath.Join(c.dataDir(node), "cluster.json"))

	return err == nil && json.Unmarshal(encoded, &membership) == nil && membership.Refusal == ""
}

// ensureServerToken writes a join token to the token file of the servers, unless the file has a recent one.
func (c *Cluster) ensureServerToken(ctx context.Context, p Plan) error {
	path := c.tokenFile(api.RoleServer)
	if file, err := os.Stat(path); err == nil && time.Since(file.ModTime()) < joinTokenTTL/2 {
		return nil
	}

	return c.createJoinToken(ctx, p, api.TokenSpec{Role: api.RoleServer}, path)
}

// createJoinToken creates a join token, and writes it to the file at path.
func (c *Cluster) createJoinToken(ctx context.Context, p Plan, spec api.TokenSpec, path string) error {
	secret, err := c.getAccess(p).createJoinToken(ctx, spec)
	if err != nil {
		return err
	}

	return atomicfile.Write(path, []byte(secret.Reveal()+"\n"))
}

// awaitServer waits until the server answers. It returns early if too few servers run for a
// majority.
func (c *Cluster) awaitServer(ctx context.Context, p Plan, m Member) error {
	ctx, cancel := context.WithTimeout(ctx, serverTimeout)
	defer cancel()

	var lastErr error
	for {
		if !c.isRunning(m) {
			return newExitError(m.Name, c.logFile(m))
		}

		err := c.probeServer(ctx, p, m)
		if err == nil {
			c.cfg.Printf("server %s: ready", m.Name)
			return nil
		}

		// The timeout must not replace the error that tells why the server does not answer.
		if ctx.Err() == nil || lastErr == nil {
			lastErr = err
		}

		if up, all := c.countServers(p); all > 1 && up <= all/2 {
			c.cfg.Printf("server %s: running; %d of %d servers are no majority yet, "+
				"start another one with clusterd dev server start", m.Name, up, all)

			return nil
		}

		if wait.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("server %s does not answer: %w; %s", m.Name, lastErr, quoteLog(c.logFile(m)))
		}
	}
}

// probeServer asks a server for its own object.
func (c *Cluster) probeServer(ctx context.Context, p Plan, server Member) error {
	admin, err := c.newClient(p)
	if err != nil {
		return err
	}
	defer admin.Close()

	if err := admin.SetAddresses([]string{server.url()}); err != nil {
		return err
	}

	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()

	_, err = client.Of(admin, api.Servers).Get(ctx, "", server.Name)

	return err
}

// countServers returns how many servers are members, and how many of these are running.
func (c *Cluster) countServers(p Plan) (up, all int) {
	for _, server := range p.servers() {
		if !c.isMember(server) {
			continue
		}

		all++

		if c.isRunning(server) {
			up++
		}
	}

	return up, all
}

// awaitNodes waits until the nodes are ready, and prints each that is.
func (c *Cluster) awaitNodes(ctx context.Context, p Plan, nodes []Member) error {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()

	admin, err := c.newClient(p)
	if err != nil {
		return err
	}
	defer admin.Close()

	start := time.Now()

	for {
		var pending []Member
		var problem string // of the last pending node

		for _, m := range nodes {
			if !c.isRunning(m) {
				return newExitError(m.Name, c.logFile(m))
			}

			node, err := client.Of(admin, api.Nodes).Get(ctx, "", m.Name)
			switch {
			case api.Is(err, api.Unready) && time.Since(start) > outageTimeout:
				c.cfg.Printf("node %s: running, health unknown because the control plane does not answer", m.Name)
			case err == nil && c.isOfPreviousBoot(node):
				pending = append(pending, m)
				problem = "node " + m.Name + " has not reported since it started"
			case err == nil && node.Status.Health.Verdict == api.VerdictReady:
				c.cfg.Printf("node %s: ready", m.Name)
			default:
				pending = append(pending, m)
				problem = "node " + m.Name + " is " + formatHealth(node, err)
			}
		}

		if len(pending) == 0 {
			return nil
		}

		if wait.Sleep(ctx, pollInterval) != nil {
			return fmt.Errorf("%s; %s", problem, quoteLog(c.logFile(pending[len(pending)-1])))
		}

		nodes = pending
	}
}

// isOfPreviousBoot reports whether a node has not written its status since it was started.
func (c *Cluster) isOfPreviousBoot(node *api.Node) bool {
	return node.Status.BootID != "" && node.Status.BootID == c.previousBoot[node.Meta.Name]
}
