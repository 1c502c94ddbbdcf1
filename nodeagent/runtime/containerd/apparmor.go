//go:build linux

package containerd

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"

	"github.com/containerd/containerd/v2/contrib/apparmor"
	"github.com/containerd/containerd/v2/core/containers"
	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// appArmorProfile is the name of the AppArmor profile of containers. It has the rules
// that containerd applies to containers of Kubernetes.
const appArmorProfile = "clusterd-default"

// appArmor applies the AppArmor profile if the kernel has AppArmor enabled.
type appArmor struct {
	enabled bool
	load    func(name string) error // does nothing if the profile is already loaded
}

func newAppArmor(log hclog.Logger) *appArmor {
	a := &appArmor{enabled: isAppArmorEnabled("/sys"), load: apparmor.LoadDefaultProfile}
	if !a.enabled {
		return a
	}

	// The kernel may have the rules of an earlier build. The new ones also apply to running containers.
	rules, err := apparmor.DumpDefaultProfile(appArmorProfile)
	if err == nil {
		parser := exec.Command("apparmor_parser", "--replace", "--skip-cache")
		parser.Stdin = strings.NewReader(rules)
		err = parser.Run()
	}

	if err != nil { // earlier rules are better than none
		log.Warn("AppArmor profile not updated", "profile", appArmorProfile, "error", err)
	}

	return a
}

// problem returns why the profile cannot be applied, or nil.
func (a *appArmor) problem() error {
	if !a.enabled {
		return nil
	}

	if err := a.load(appArmorProfile); err != nil {
		return fmt.Errorf(
			"containers run without an AppArmor profile: install apparmor_parser, for example with apt-get install apparmor: %w",
			err,
		)
	}

	return nil
}

// isAppArmorEnabled checks sysfs like runc does, which otherwise rejects containers with
// a profile.
func isAppArmorEnabled(sys string) bool {
	if _, err := os.Stat(sys + "/kernel/security/apparmor"); err != nil {
		return false
	}

	b, err := os.ReadFile(sys + "/module/apparmor/parameters/enabled")

	return err == nil && strings.HasPrefix(string(b), "Y")
}

// hasAppArmorProfile reports whether a container gets the profile. The profile forbids
// mounts, which containers with SYS_ADMIN need.
func hasAppArmorProfile(s runtime.Security) bool {
	return !s.Privileged && !s.NoAppArmor && !slices.Contains(s.Capabilities, "SYS_ADMIN")
}

// apply sets the profile of a container. It loads the profile every time if necessary,
// because a reload of the node's AppArmor profiles may remove it. If it cannot be loaded,
// containers run without one, and the agent reports an event about the node.
func (a *appArmor) apply(_ context.Context, _ oci.Client, _ *containers.Container, s *oci.Spec) error {
	if a.enabled && a.problem() == nil {
		s.Process.ApparmorProfile = appArmorProfile
	}

	return nil
}
