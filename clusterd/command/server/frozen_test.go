package server

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/frozen"
)

func TestFrozenSettings(t *testing.T) {
	frozen.EachComplete(t, func(t *testing.T, a *frozen.Archive) {
		cmd := newTestServerCommand()
		if err := cmd.ParseFlags([]string{"--config", a.Extract(t, "etc/server.hcl")}); err != nil {
			t.Fatal(err)
		}

		if err := cmd.PreRunE(cmd, nil); err != nil {
			t.Fatal(err)
		}

		if got, want := cmd.Flag("host").Value.String(), "[clusterd.test,10.89.0.10]"; got != want {
			t.Errorf("host is %s, want %s", got, want)
		}
	})
}
