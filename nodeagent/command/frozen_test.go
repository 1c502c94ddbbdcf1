//go:build linux

package command

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenSettings(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		cmd := newRunCommand()
		if err := cmd.ParseFlags([]string{"--config", a.Extract(t, "etc/nodeagent.hcl")}); err != nil {
			t.Fatal(err)
		}

		if err := cmd.PreRunE(cmd, nil); err != nil {
			t.Fatal(err)
		}

		if got, want := cmd.Flag("allocatable-memory").Value.String(), "70%"; got != want {
			t.Errorf("allocatable-memory is %s, want %s", got, want)
		}
	})
}
