package baseline

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

const changelog = `# Changelog
## 0.2.0
### Upgrade steps
#### Commands
- Replace --watch with --follow.
### Changed
- The flag --wide is gone.
`

func TestABreakNeedsItsUpgradeStep(t *testing.T) {
	for _, c := range []struct{ name, accepted, want string }{
		{"step", "# A comment.\nReplace --watch with --follow.\n  get --watch is gone\n", ""},
		{"no step", "  get --watch is gone\n", "has no step"},
		{"unknown step", "Replace --watch with --tail.\n  get --watch is gone\n", "lacks the step"},
		{"another section", "The flag --wide is gone.\n  get --wide is gone\n", "lacks the step"},
		{"invalid pattern", "Replace --watch with --follow.\n  ( => a\n", "missing closing )"},
	} {
		t.Run(c.name, func(t *testing.T) {
			accepted, err := parseAcceptedBreaks(c.accepted, changelog)
			if (err == nil) != (c.want == "") || !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("got the error %v, want %q", err, c.want)
			}

			if got := accepted.reports["get --watch is gone"]; got != (c.want == "") {
				t.Errorf("got accepted: %t, want the opposite", got)
			}
		})
	}
}

func TestUpgradeStepsEditFiles(t *testing.T) {
	const text = "Replace --watch with --follow.\n  (get .*)--watch => ${1}--follow\n  \\s--wide =>\n"

	accepted, err := parseAcceptedBreaks(text, changelog)
	if err != nil {
		t.Fatal(err)
	}

	got := string(accepted.upgrade([]byte("get pods --watch --wide\ntop --watch\n")))
	if want := "get pods --follow\ntop --watch\n"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestTheFilesMustBeOfTheCommit(t *testing.T) {
	archive, err := os.ReadFile(testkit.Path(dir + "files.zip"))
	if err != nil {
		t.Fatal(err)
	}

	_, err = open(fstest.MapFS{
		dir + "commit":     {Data: []byte("1a2b3c4d\n")},
		dir + "files.zip":  {Data: archive},
		dir + acceptedFile: {},
		"CHANGELOG.md":     {},
	})
	if want := `the baseline is "1a2b3c4d"`; !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("got the error %v, want %q", err, want)
	}
}

func TestOnlyChangedHCLIsAppliedAgain(t *testing.T) {
	read := func(name string) string {
		content, err := os.ReadFile(testkit.Path(name))
		if err != nil {
			t.Fatal(err)
		}

		return string(content)
	}

	const guide, example = "docs/guides/routes.md", "examples/nginx/main.tf"

	for _, c := range []struct {
		name, file, content, asked string
		want                       bool
	}{
		{"same example", example, read(example), "examples/nginx", false},
		{"changed example", example, read(example) + "\n", "examples/nginx", true},
		{"another example", example, read(example) + "\n", "examples/django", false},
		{"removed example", "examples/gone/main.tf", "a = 1\n", "examples", true},
		{"changed text", guide, read(guide) + "More.\n", guide, false},
		{"changed HCL", guide, read(guide) + "```hcl\na = 1\n```\n", guide, true},
	} {
		t.Run(c.name, func(t *testing.T) {
			m := Manual{dir: t.TempDir(), changed: map[string]bool{}}

			b := &Baseline{Files: fstest.MapFS{c.file: {Data: []byte(c.content)}}}
			if err := m.extractFile(b, c.file); err != nil {
				t.Fatal(err)
			}

			if got := m.ShouldApply(c.asked); got != c.want {
				t.Errorf("ShouldApply(%s): got %t, want %t", c.asked, got, c.want)
			}
		})
	}
}
