package command

import (
	"os"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestEachHelpHasAnExampleAndAGuide(t *testing.T) {
	var visit func(*cobra.Command)

	visit = func(cmd *cobra.Command) {
		if cmd.Hidden {
			return
		}

		if !strings.Contains(cmd.Example, cmd.CommandPath()) {
			t.Errorf("%s has no example of itself", cmd.CommandPath())
		}

		if cmd.Parent() == cmd.Root() && findGuide(cmd) == "" {
			t.Errorf("%s has no guide: add it to guides", cmd.CommandPath())
		}

		_, guide, _ := strings.Cut(strings.TrimSpace(cmd.UsageString()), "\nGuide: "+guidesURL)
		if _, err := os.ReadFile(testkit.Path("docs/guides/" + guide)); err != nil {
			t.Errorf("the help of %s does not end with a guide: %v", cmd.CommandPath(), err)
		}

		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}

	visit(Tree())
}
