//go:build linux

package supervisor

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/cgroup"
	"github.com/clusterd/terraform-provider-clusterd/internal/linux/mounts"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/process"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/access"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/announce"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/proxy"
)

func newCleanCommand() *cobra.Command {
	var s settings
	cmd := &cobra.Command{
		Use:   "clean",
		Short: "Remove firewall rules, routes, mounts and control groups (run when the package is removed)",
		Long: `Remove what the node has configured on this machine: firewall tables,
IP routes, external addresses, network links, mounts and control groups. Stop the edge and delete its
certificates. The rest of the data directory is kept.`,
		Args: cobra.NoArgs,
		RunE: func(*cobra.Command, []string) error {
			if err := s.complete(); err != nil {
				return err
			}

			return s.clean()
		},
	}
	s.register(cmd)

	return cmd
}

// clean fails while the supervisor or a container is running.
func (s *settings) clean() error {
	if pid, err := s.findSupervisor(); err == nil {
		return fmt.Errorf("nodeagent is still running as process %d: stop it with systemctl stop nodeagent", pid)
	}

	shims, err := s.findShims()
	if err != nil {
		return err
	}

	if len(shims) > 0 {
		return fmt.Errorf("pods are still running (%s processes %s): stop them with nodeagent stop-pods",
			filepath.Base(s.Shim), strings.Join(shims, ", "))
	}

	if err := process.Remove(edgeDirs(s)); err != nil {
		return err
	}

	if err := announce.Clean(s.RunDir); err != nil { // the run directory has the list of addresses
		return err
	}

	if _, err = mounts.Unmount(s.RunDir); err == nil {
		err = os.RemoveAll(s.RunDir)
	}

	_, cgroupErr := cgroup.Remove(cgroup.Root, s.Cgroup)

	return errors.Join(err, proxy.Clean(), access.Clean(), network.Clean(), cgroupErr)
}

// findShims returns the IDs of the shim processes on this machine. Each pod has one.
func (s *settings) findShims() (pids []string, err error) {
	files, err := filepath.Glob("/proc/[0-9]*/cmdline")
	if err != nil {
		return nil, err
	}

	for _, file := range files {
		command, err := os.ReadFile(file)
		if err != nil {
			continue // the process has exited
		}

		program, _, _ := strings.Cut(string(command), "\x00")
		if filepath.Base(program) == filepath.Base(s.Shim) {
			pids = append(pids, filepath.Base(filepath.Dir(file)))
		}
	}

	return pids, nil
}
