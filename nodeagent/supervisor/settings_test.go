//go:build linux

package supervisor

import (
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/settings/settingstest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
)

func TestSettingsExample(t *testing.T) {
	cmd := newRunCommand()
	settingstest.Example(t, cmd, "../../packaging/etc/nodeagent.hcl", "help", "token")

	if got, err := cmd.Flags().GetStringToString("labels"); err != nil || len(got) != 2 || got["disk"] != "ssd" {
		t.Errorf("labels are %v, %v", got, err)
	}
}

// The settings and commands in the operator's guide must exist.
func TestGuide(t *testing.T) {
	const operations = "../../docs/guides/operations.md"
	guidetest.CheckSettings(t, newRunCommand, operations, "/etc/clusterd/nodeagent.hcl")

	for _, said := range guidetest.Commands(t, operations) {
		if said.Words[0] != "nodeagent" {
			continue
		}

		if _, err := guidetest.CheckCommand(newRootCommand(), said.Words); err != nil {
			t.Errorf("%s:%d: %v", operations, said.Line, err)
		}
	}
}
