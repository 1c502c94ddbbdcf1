//go:build linux

package containerd

import (
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"testing"

	"github.com/containerd/containerd/v2/pkg/oci"
	"github.com/opencontainers/runtime-spec/specs-go"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// Containers get the AppArmor profile if AppArmor is enabled, unless their privileges
// exclude it. A node that cannot load the profile still starts them.
func TestAppArmorProfile(t *testing.T) {
	for name, c := range map[string]struct {
		security runtime.Security
		disabled bool
		broken   bool
		want     string
	}{
		"usual":             {want: appArmorProfile},
		"fewer rights":      {security: runtime.Security{Capabilities: []string{}, User: ""}, want: appArmorProfile},
		"any system call":   {security: runtime.Security{Unconfined: true}, want: appArmorProfile},
		"unconfined":        {security: runtime.Security{NoAppArmor: true}},
		"privileged":        {security: runtime.Security{Privileged: true}},
		"may mount":         {security: runtime.Security{Capabilities: []string{"SYS_ADMIN"}}},
		"no AppArmor":       {disabled: true},
		"no parser program": {broken: true},
	} {
		t.Run(name, func(t *testing.T) {
			r := &Runtime{appArmor: &appArmor{
				enabled: !c.disabled,
				load: func(string) error {
					if c.broken {
						return errors.New("exec: apparmor_parser: not found")
					}

					return nil
				},
			}}
			spec := &specs.Spec{
				Process: &specs.Process{Capabilities: &specs.LinuxCapabilities{}},
				Linux:   &specs.Linux{Resources: &specs.LinuxResources{}},
				Root:    &specs.Root{},
			}
			if err := oci.ApplyOpts(t.Context(), nil, nil, spec, securityOpts(c.security, r.appArmor)...); err != nil {
				t.Error(err)
			}

			if err := r.AppArmorProblem(); (err != nil) != c.broken {
				t.Errorf("problem = %v, want one: %t", err, c.broken)
			}

			if got := spec.Process.ApparmorProfile; got != c.want {
				t.Errorf("profile %q, want %q", got, c.want)
			}
		})
	}
}

func TestIsAppArmorEnabled(t *testing.T) {
	for text, want := range map[string]bool{"Y\n": true, "N\n": false, "": false} {
		t.Run(strconv.Quote(text), func(t *testing.T) {
			sys := t.TempDir()
			for path, b := range map[string]string{
				"kernel/security/apparmor/profiles":  "",
				"module/apparmor/parameters/enabled": text,
			} {
				if err := os.MkdirAll(filepath.Dir(filepath.Join(sys, path)), 0o755); err != nil {
					t.Fatal(err)
				}

				if err := os.WriteFile(filepath.Join(sys, path), []byte(b), 0o600); err != nil {
					t.Fatal(err)
				}
			}

			if got := isAppArmorEnabled(sys); got != want {
				t.Errorf("parameter %q: got %t, want %t", text, got, want)
			}
		})
	}

	if isAppArmorEnabled(t.TempDir()) {
		t.Error("enabled without a file")
	}
}
