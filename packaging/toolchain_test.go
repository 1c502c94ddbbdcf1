package packaging

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestChooseGo(t *testing.T) {
	testkit.Require(t, testkit.Program("bash"))

	const all = "1.27rc1 1.27.1 1.27.2 1.27.4 1.27.100 1.28.3 1.28.100"

	for name, test := range map[string]struct {
		setting, installed, listed, served string

		want  string
		warns bool
	}{
		"newest patch":          {"auto", "go1.27.1", all, all, "go1.27.100", false},
		"later minor version":   {"auto", "go1.28rc1", all, all, "go1.28.100", false},
		"no downgrade":          {"auto", "go1.27.101", all, all, "auto", false},
		"failed downloads":      {"auto", "go1.27.1", all, "1.27.2", "go1.27.2", true},
		"proxy without a list":  {"auto", "go1.27.1", "", all, "go1.27.4", false},
		"offline":               {"auto", "go1.27.1 X:nodwarf5", "", "", "auto", true},
		"local":                 {"local", "go1.27.1", all, all, "local", true},
		"chosen version":        {"go1.27.3", "go1.27.3", all, all, "go1.27.3", true},
		"unknown minor version": {"local", "go1.99.0", all, all, "local", false},
	} {
		t.Run(name, func(t *testing.T) {
			var messages strings.Builder

			cmd := exec.CommandContext(t.Context(), "bash", "-c", readFile(t, "choose-go"))
			cmd.Stderr = &messages
			cmd.Env = []string{
				"PATH=" + testkit.Path("packaging/testdata") + ":" + os.Getenv("PATH"),
				"GOPROXY=off",
				"SETTING=" + test.setting,
				"INSTALLED=" + test.installed,
				"LISTED=" + test.listed,
				"SERVED=" + test.served,
			}

			out, err := cmd.Output()
			if got := strings.TrimSpace(string(out)); err != nil || got != test.want {
				t.Errorf("got %q (%v), want %q", got, err, test.want)
			}

			if strings.Contains(messages.String(), "Warning") != test.warns {
				t.Errorf("got %q, want a warning: %t", &messages, test.warns)
			}
		})
	}
}

// The action setup-go sets GOTOOLCHAIN=local, so the workflows must ask it for the newest patch.
func TestWorkflowsUseTheNewestPatch(t *testing.T) {
	minor := regexp.MustCompile(`(?m)^go (1\.\d+)`).FindStringSubmatch(readFile(t, "../go.mod"))[1]

	for _, name := range []string{"make.yml", "nightly.yml", "release.yml"} {
		for _, want := range []string{`go-version: "` + minor + `"`, "check-latest: true"} {
			if !strings.Contains(readFile(t, "../.github/workflows/"+name), want) {
				t.Errorf("%s lacks %s", name, want)
			}
		}
	}
}
