package command

import (
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
)

func TestAllDurationFlagsTakeDays(t *testing.T) {
	count := 0

	var visit func(*cobra.Command)

	visit = func(cmd *cobra.Command) {
		cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
			if f.Value.Type() != "duration" {
				return
			}

			count++

			if err := f.Value.Set("2d"); err != nil || f.Value.String() != "48h0m0s" {
				t.Errorf("%s --%s 2d: got %s (%v), want 48h", cmd.CommandPath(), f.Name, f.Value, err)
			}
		})

		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}
	visit(newRoot(cli.New(strings.NewReader(""), io.Discard, io.Discard)))

	if count == 0 {
		t.Error("got no flag with a duration")
	}
}
