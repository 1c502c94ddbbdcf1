package command

import (
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/baseline"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
)

// otherPrograms are the commands in the guides that are not clusterd.
var otherPrograms = strings.Fields(`
	apt-get cat cd chown cp curl docker echo etcdctl eval export git gpg gpgv helm install journalctl kill make mkdir mv
	nodeagent openssl printf rm scp sed sha256sum shasum sudoedit systemctl tar tee terraform umask while jq xargs find
	timedatectl`)

func newTestRoot() *cobra.Command {
	root := newRoot(cli.New(strings.NewReader(""), io.Discard, io.Discard))
	root.InitDefaultCompletionCmd() // cobra adds it only when it runs a command

	return root
}

// TestGuideCommands checks that each clusterd command in the guides exists, with its flags,
// arguments and kinds. So must the commands in the guides of the baseline.
func TestGuideCommands(t *testing.T) {
	valid := map[string]bool{}
	found := checkGuides(t, baseline.Manual{}, valid)
	checkGuides(t, baseline.Extract(t, "docs/guides"), valid)

	for _, path := range []string{
		"token create", "snapshot save", "snapshot inspect", "snapshot restore", "recover", "keys show",
		"keys rotate", "delete", "why", "node drain",
	} {
		if !found["clusterd "+path] {
			t.Errorf("the guides do not mention clusterd %s", path)
		}
	}

	for _, wrong := range []string{
		"clusterd snapshot", "clusterd snapshot save", "clusterd get nodes --wide", "clusterd frob",
		"clusterd recover now", "clusterd why frob/web",
	} {
		if _, err := checkCommand(strings.Fields(wrong)); err == nil {
			t.Errorf("checkCommand accepts %q, which is not a valid command", wrong)
		}
	}
}

// checkGuides checks the commands of a manual, and returns the paths of those in sh blocks. It records the results in
// valid, and leaves out the commands of the baseline that are already there.
func checkGuides(t *testing.T, manual baseline.Manual, valid map[string]bool) (found map[string]bool) {
	guides, err := filepath.Glob(manual.Path("docs/guides/*.md"))
	if err != nil || len(guides) < 6 {
		t.Fatalf("found only the guides %v (%v)", guides, err)
	}

	check := func(guide string, c guidetest.Command) (path string) {
		path, err := checkCommand(c.Words)
		if err != nil {
			t.Errorf("%s:%d: %s: %v", guide, c.Line, strings.Join(c.Words, " "), err)
		}

		valid[fmt.Sprintf("%q", c.Words)] = err == nil

		return path
	}
	isChecked := func(c guidetest.Command) bool { return manual.IsBaseline() && valid[fmt.Sprintf("%q", c.Words)] }

	root := newTestRoot()
	found = map[string]bool{}

	for _, guide := range guides {
		for _, c := range slices.DeleteFunc(guidetest.Commands(t, guide), isChecked) {
			if c.Words[0] == "clusterd" {
				found[check(guide, c)] = true
			} else if !slices.Contains(otherPrograms, c.Words[0]) {
				t.Errorf("%s:%d: unknown program %s: add it to otherPrograms", guide, c.Line, c.Words[0])
			}
		}

		for _, c := range slices.DeleteFunc(guidetest.InlineCommands(t, guide, "clusterd"), isChecked) {
			// The text may name a command without its arguments.
			cmd, _, err := root.Find(c.Words[1:])
			if err != nil || len(c.Words) != len(strings.Fields(cmd.CommandPath())) {
				check(guide, c)
			}
		}
	}

	return found
}

// checkCommand returns the path of a command, and an error if its words are not valid.
func checkCommand(words []string) (path string, err error) {
	cmd, err := guidetest.CheckCommand(newTestRoot(), words)
	if err != nil {
		return "", err
	}

	if slices.Contains([]string{"get", "describe", "delete", "why", "events"}, cmd.Name()) && cmd.Flags().NArg() > 0 {
		_, _, err = cli.ParseObject(cmd.Flags().Args())
	}

	return cmd.CommandPath(), err
}
