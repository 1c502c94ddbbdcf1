package command

import (
	"io"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/guidetest"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// otherPrograms are the commands in the guides that are not clusterd.
var otherPrograms = strings.Fields(`
	apt-get cat cd chown cp curl docker echo etcdctl eval export git gpg gpgv helm install journalctl kill make mkdir mv
	nodeagent openssl printf rm scp sed sha256sum shasum sudoedit systemctl tar tee terraform umask while jq xargs`)

func newTestRoot() *cobra.Command {
	return newRoot(cli.New(strings.NewReader(""), io.Discard, io.Discard))
}

// TestGuideCommands checks that each clusterd command in the guides exists, with its flags,
// arguments and kinds.
func TestGuideCommands(t *testing.T) {
	guides, err := filepath.Glob(testkit.Path("docs/guides/*.md"))
	if err != nil || len(guides) < 6 {
		t.Fatalf("found only the guides %v (%v)", guides, err)
	}

	found := map[string]bool{}
	for _, guide := range guides {
		for _, c := range guidetest.Commands(t, guide) {
			if c.Words[0] != "clusterd" {
				if !slices.Contains(otherPrograms, c.Words[0]) {
					t.Errorf("%s:%d: unknown program %s: add it to otherPrograms", guide, c.Line, c.Words[0])
				}

				continue
			}

			path, err := checkCommand(c.Words)
			if err != nil {
				t.Errorf("%s:%d: %s: %v", guide, c.Line, strings.Join(c.Words, " "), err)
			}

			found[path] = true
		}

		for _, c := range guidetest.InlineCommands(t, guide, "clusterd") {
			// The text may name a command without its arguments.
			cmd, _, err := newTestRoot().Find(c.Words[1:])
			if err == nil && len(c.Words) == len(strings.Fields(cmd.CommandPath())) {
				continue
			}

			if _, err := checkCommand(c.Words); err != nil {
				t.Errorf("%s:%d: %s: %v", guide, c.Line, strings.Join(c.Words, " "), err)
			}
		}
	}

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
