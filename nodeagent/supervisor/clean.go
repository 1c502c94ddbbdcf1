//go:build linux

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/prometheus/procfs"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/userns"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/announce"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/hostfirewall"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/cri"
)

// Clean removes what the node has configured on the machine: firewall tables, routes, external
// addresses, links, mounts, cgroups, writable layers, the edge, and what it has in a runtime of the machine.
// It fails while a supervisor or a container is running.
func (s *Supervisor) Clean(ctx context.Context) error {
	if pid, err := s.lock.findHolder(); err == nil {
		return fmt.Errorf("nodeagent is still running as process %d: stop it with systemctl stop nodeagent", pid)
	}

	monitors, err := s.findMonitors()
	if err != nil {
		return err
	}

	if len(monitors) > 0 {
		return fmt.Errorf("pods are still running (processes %s): stop them with nodeagent stop-pods",
			strings.Join(monitors, ", "))
	}

	// The runtime may have been removed first. That must not keep the package installed.
	if err := s.cleanRuntime(ctx); err != nil {
		s.log.Warn("images and ended containers remain in the container runtime", "error", err)
	}

	if err := process.Remove(s.cfg.EdgeDirs()); err != nil {
		return fmt.Errorf("remove the edge: %w", err)
	}

	if err := announce.Clean(s.cfg.RunDir); err != nil { // the run directory has the list of addresses
		return fmt.Errorf("release the external addresses: %w", err)
	}

	defer userns.MachineAllocator.Clean() // the ranges of the pods are freed with the run directory

	// Each of these is tried, even if another one fails.
	return errors.Join(
		removeRunDir(s.cfg.RunDir),
		os.RemoveAll(s.cfg.LayersImage()),
		proxy.Clean(),
		access.Clean(),
		network.Clean(),
		hostfirewall.Clean(),
		removeCgroup(s.cfg.Cgroup),
		cri.RemoveSlices(ctx, s.cfg.Cgroup), // an earlier runtime may have had them
	)
}

// cleanTimeout is how long a runtime may take to remove the containers and images of the node.
const cleanTimeout = 2 * time.Minute

func (s *Supervisor) cleanRuntime(ctx context.Context) (err error) {
	// The settings may name another runtime by now than the one that has the containers.
	if err := s.usePreviousRuntime(); err != nil {
		return err
	}

	if s.cfg.Runtime.Kind == choice.Builtin {
		return nil // it has everything in the node's directories
	}

	if s.cfg.Runtime, err = s.cfg.Runtime.Find("/"); err != nil { // looks for its default socket on this machine
		return err
	}

	s.log.Info("removing the containers and images of the node", "runtime", s.cfg.Runtime.String())

	ctx, cancel := context.WithTimeout(ctx, cleanTimeout)
	defer cancel()

	return node.CleanRuntime(ctx, s.cfg.Config, s.log)
}

func removeRunDir(dir string) error {
	if _, err := mounts.Unmount(dir); err != nil {
		return err
	}

	return os.RemoveAll(dir)
}

// findMonitors returns the IDs of the processes that accompany the containers of this node: the shim of each pod,
// or with CRI the keeper of each container. Other nodes of the machine have other network namespaces.
func (s *Supervisor) findMonitors() (pids []string, err error) {
	network, err := os.Readlink("/proc/self/ns/net")
	if err != nil {
		return nil, fmt.Errorf("find the network namespace: %w", err)
	}

	all, err := procfs.AllProcs()
	if err != nil {
		return nil, fmt.Errorf("list processes: %w", err)
	}

	for _, candidate := range all {
		command, err := candidate.CmdLine()
		if err != nil || len(command) == 0 {
			continue // the process has exited, or belongs to the kernel
		}

		program := filepath.Base(command[0])
		if program != filepath.Base(s.cfg.Shim) && program != cri.KeeperProgram {
			continue
		}

		if theirs, _ := os.Readlink(fmt.Sprintf("/proc/%d/ns/net", candidate.PID)); theirs == network {
			pids = append(pids, strconv.Itoa(candidate.PID))
		}
	}

	return pids, nil
}

// removeCgroup removes a control group and its children. None may have processes.
func removeCgroup(group string) error {
	_, err := cgroup.Remove(cgroup.Root, group)
	return err
}
