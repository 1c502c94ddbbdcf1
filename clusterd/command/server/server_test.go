package server

import (
	"io"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/settings/settingstest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func newTestServerCommand() *cobra.Command {
	return Command(cli.New(strings.NewReader(""), io.Discard, io.Discard))
}

// TestServerSettingsFile checks that the installed settings file documents all flags.
func TestServerSettingsFile(t *testing.T) {
	cmd := newTestServerCommand()
	settingstest.Example(t, cmd, testkit.Path("packaging/etc/server.hcl"), "help")

	if got := cmd.Flag("join").Value.String(); got != "[10.0.0.1]" {
		t.Errorf("join is %s, want [10.0.0.1]", got)
	}
}

// TestServerSettingsInGuide checks that the settings in the guides for operators are valid, also in
// those of the baseline.
func TestServerSettingsInGuide(t *testing.T) {
	guides := []string{"docs/guides/install.md", "docs/guides/high-availability.md"}

	for _, manual := range baseline.Manuals(t, guides...) {
		for _, guide := range guides {
			guidetest.CheckSettings(t, newTestServerCommand, manual.Path(guide), "/etc/clusterd/server.hcl")
		}
	}
}
