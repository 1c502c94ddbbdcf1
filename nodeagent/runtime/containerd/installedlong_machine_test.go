//go:build linux && long

package containerd_test

import (
	"os"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/installed"
)

func TestPodsSurviveDockerWithItsOwnContainerd(t *testing.T) {
	docker := startDockerWithContainerd(t)
	p := newPodOn(t, newInstalledMachine(t, describeDocker(docker)))

	p.checkSurvives(func() {
		p.m.crash(t, func() {})
		docker.Run(t, "system", "prune", "--all", "--force", "--volumes")
	})
	p.checkLacksUserNamespaces()
}

func TestPodsSurviveAnUpgrade(t *testing.T) {
	later := os.Getenv(installed.SuiteVariable)
	if later == "" {
		t.Skip("make soak runs this test, with a later suite of Debian")
	}

	t.Setenv(installed.SuiteVariable, "")

	p := newPodOn(t, newInstalledMachine(t, startInstalled(t, "containerd")))
	p.checkSurvives(func() { p.m.crash(t, func() { t.Setenv(installed.SuiteVariable, later) }) })
}
