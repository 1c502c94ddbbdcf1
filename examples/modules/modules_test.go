package modules

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestModulesAgreeOnTheVariablesOfContainers(t *testing.T) {
	want := readContainerVariables(t, "web-app")

	for _, module := range []string{"worker", "cron"} {
		t.Run(module, func(t *testing.T) {
			if diff := cmp.Diff(want, readContainerVariables(t, module)); diff != "" {
				t.Errorf("container.tf differs (-web-app +%s):\n%s", module, diff)
			}
		})
	}
}

func readContainerVariables(t *testing.T, module string) string {
	t.Helper()

	text, err := os.ReadFile(filepath.Join(module, "container.tf"))
	if err != nil {
		t.Fatal(err)
	}

	return string(text)
}
