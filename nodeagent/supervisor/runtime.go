//go:build linux

package supervisor

import (
	"fmt"
	"path/filepath"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/statefile"
)

// runtimeFile has the runtime that the node has last used. It lasts until the next reboot, like containers.
func (s *Supervisor) runtimeFile() string { return filepath.Join(s.cfg.RunDir, "runtime.json") }

// usePreviousRuntime replaces the configured runtime with the one that has the containers of this boot.
func (s *Supervisor) usePreviousRuntime() error {
	previous, hasRun, err := statefile.Read[choice.Runtime](s.runtimeFile())
	if hasRun {
		s.cfg.Runtime = previous
	}

	return err
}

// chooseRuntime finds the socket of the configured runtime. It refuses to change the runtime while pods run:
// the new one would not see their containers, and the node would start them a second time.
func (s *Supervisor) chooseRuntime() error {
	previous, hasRun, err := statefile.Read[choice.Runtime](s.runtimeFile())
	if err != nil {
		return fmt.Errorf("find the previous runtime: %w: delete the file if --runtime has not changed", err)
	}

	var monitors []string // PIDs of the processes that accompany running containers, such as shims
	if hasRun {
		if monitors, err = s.findMonitors(); err != nil {
			return err
		}
	}

	// If the same kind is configured without an address, keep the previous socket. It may be missing while the runtime
	// restarts, and Find could then choose the socket of another runtime.
	hasPods := len(monitors) > 0
	if hasPods && s.cfg.Runtime == (choice.Runtime{Kind: previous.Kind}) {
		s.cfg.Runtime = previous
	}

	if s.cfg.Runtime, err = s.cfg.Runtime.Find("/"); err != nil {
		return err
	}

	if hasPods && !s.cfg.Runtime.HasContainersOf(previous) {
		return fmt.Errorf("the runtime cannot change from %s to %s while pods run (processes %s): "+
			"change it back, or stop them with systemctl stop nodeagent nodeagent-pods, "+
			"or with nodeagent stop-pods and then start-pods",
			previous, s.cfg.Runtime, strings.Join(monitors, ", "))
	}

	return nil
}
