package arch

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

var (
	// workflowCommand matches a step's command, and the targets that a job passes to the shared workflow.
	workflowCommand    = regexp.MustCompile(`(?m)^[ -]*(run|targets): +(.+)$`)
	workflowExpression = regexp.MustCompile(`\$\{\{.*?\}\}`)
)

// listTargets returns the targets among arguments of make, which may be in a list of YAML.
func listTargets(arguments string) (targets []string) {
	arguments = workflowExpression.ReplaceAllString(arguments, "")

	for word := range strings.FieldsSeq(arguments) {
		isFlagOrVariable := strings.HasPrefix(word, "-") || strings.Contains(word, "=")
		if !isFlagOrVariable {
			targets = append(targets, strings.Trim(word, "[],"))
		}
	}

	return targets
}

// TestWorkflowsOnlyCallMake checks that each job of GitHub can be repeated by hand, and that its targets exist.
func TestWorkflowsOnlyCallMake(t *testing.T) {
	makefiles := readFile(t, "GNUmakefile") + readFile(t, longMakefile)

	workflows, err := filepath.Glob(testkit.Path(".github/workflows/*"))
	if err != nil {
		t.Fatal(err)
	}

	called := map[string]bool{}
	for _, workflow := range workflows {
		text, err := os.ReadFile(workflow)
		if err != nil {
			t.Fatal(err)
		}

		for _, m := range workflowCommand.FindAllStringSubmatch(string(text), -1) {
			arguments, callsMake := strings.CutPrefix(m[2], "make ")
			if m[1] == "run" && !callsMake {
				t.Errorf("%s runs %q: put it into a target of make", workflow, m[2])
				continue
			}

			for _, target := range listTargets(arguments) {
				called[target] = true

				if !strings.Contains(makefiles, "\n.PHONY: "+target+"\n") {
					t.Errorf("%s calls make %s, which no makefile has", workflow, target)
				}
			}
		}
	}

	const wanted = "ci test-provider soak chaos gameday fuzz test-vm test-install-here vulncheck release-draft"

	for target := range strings.FieldsSeq(wanted) {
		if !called[target] {
			t.Errorf("no workflow calls make %s", target)
		}
	}
}
