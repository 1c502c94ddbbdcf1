//go:build linux

package command

import (
	"path/filepath"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/daemon/settings/settingstest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/node"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime/choice"
)

func TestSettingsExample(t *testing.T) {
	cmd := newRunCommand()
	settingstest.Example(t, cmd, testkit.Path("packaging/etc/nodeagent.hcl"), "help", "token")

	if got, err := cmd.Flags().GetStringToString("labels"); err != nil || len(got) != 2 || got["disk"] != "ssd" {
		t.Errorf("labels = %v, %v, want two with disk=ssd", got, err)
	}
}

// The settings and commands in the guides for operators must exist, also those of the baseline.
func TestGuide(t *testing.T) {
	for _, manual := range baseline.Manuals(t, "docs/guides") {
		for _, name := range []string{"install.md", "container-runtimes.md"} {
			guide := manual.Path("docs/guides/" + name)
			guidetest.CheckSettings(t, newRunCommand, guide, "/etc/clusterd/nodeagent.hcl")
			checkGuideCommands(t, guide)
		}

		checkGuideCommands(t, manual.Path("docs/guides/node-maintenance.md"))
	}
}

func checkGuideCommands(t *testing.T, guide string) {
	for _, command := range guidetest.Commands(t, guide) {
		if command.Words[0] != "nodeagent" {
			continue
		}

		if _, err := guidetest.CheckCommand(newRootCommand(), command.Words); err != nil {
			t.Errorf("%s:%d: %v", guide, command.Line, err)
		}
	}
}

func TestInvalidSettingsAreRefused(t *testing.T) {
	for flag, cfg := range map[string]node.Config{
		"--name":               {Name: "Not A Name"},
		"--runtime":            {Name: "w1", Runtime: choice.Runtime{Kind: "podman"}},
		"--allocatable-cpu":    {Name: "w1", AllocatableCPU: "lots", AllocatableMemory: "90%"},
		"--allocatable-memory": {Name: "w1", AllocatableCPU: "100%", AllocatableMemory: "0%"},
	} {
		t.Run(flag, func(t *testing.T) {
			if err := completeConfig(&cfg); err == nil || !strings.Contains(err.Error(), flag) {
				t.Errorf("error = %v, want one about %s", err, flag)
			}
		})
	}
}

func TestSettingsGetDefaults(t *testing.T) {
	cfg := node.Config{Name: "w1", AllocatableCPU: "100%", AllocatableMemory: "90%", DataDir: "data", RunDir: "run"}
	if err := completeConfig(&cfg); err != nil {
		t.Fatal(err)
	}

	if cfg.Cgroup != "/clusterd/w1" || !filepath.IsAbs(cfg.DataDir) || filepath.Base(cfg.Shim) != "clusterd-shim" {
		t.Errorf("settings = %+v, want the cgroup /clusterd/w1, an absolute data directory and clusterd-shim", cfg)
	}
}
