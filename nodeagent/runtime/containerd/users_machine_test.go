//go:build linux && !short

package containerd_test

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

func TestHighIDsNeedHostUsers(t *testing.T) {
	const high = 1_000_660_000

	p := newPod(t)
	hostUsers := p.m.hostUsersSandbox(t, p.uid+"-host")

	volume := filepath.Join(t.TempDir(), "volume")
	if err := errors.Join(os.Mkdir(volume, 0o700), os.Chown(volume, high, 0)); err != nil {
		t.Fatal(err)
	}

	for name, change := range map[string]func(*runtime.Container){
		"user":   func(c *runtime.Container) { c.Security.User = fmt.Sprint(high, ":0") },
		"group":  func(c *runtime.Container) { c.Security.User = "5:1048576" },
		"volume": func(c *runtime.Container) { c.Mounts = []runtime.Mount{{Source: volume, Target: "/v"}} },
		"owner": func(c *runtime.Container) {
			c.Mounts = []runtime.Mount{{Source: t.TempDir(), Target: "/v", Owner: fmt.Sprint("0:", high)}}
		},
	} {
		c := p.container(name)
		change(&c)

		err := p.m.runtime.Create(t.Context(), c)
		if setting, ok := errors.AsType[*runtime.SettingError](err); !ok || setting.Field != "host_users" {
			t.Errorf("%s: got %v, want an error of host_users", name, err)
		}

		c.Sandbox = hostUsers
		if err := p.m.runtime.Create(t.Context(), c); err != nil {
			t.Errorf("%s without a user namespace: %v", name, err)
		}
	}
}
