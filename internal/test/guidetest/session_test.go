package guidetest

import (
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

func TestMatches(t *testing.T) {
	const shown = "NAME READY AGE\nweb-x7k2pa-0   1/1   6s\n"
	for output, want := range map[string]bool{
		"NAME             READY   AGE\nweb-aaaaaa-3   1/1     12m\n":                true,
		"NAME             READY   AGE\nweb-aaaaaa-3   0/1     12m\n":                false,
		"NAME             READY   AGE\n":                                            false,
		"NAME             READY   AGE\nweb-aaaaaa-3   1/1     12m\nweb-b 1/1 1m\n":  false,
		"Warning: slow\nNAME             READY   AGE\nweb-aaaaaa-3   1/1     12m\n": false,
	} {
		if got := Matches(shown, output); got != want {
			t.Errorf("Matches(%q, %q) = %v, want %v", shown, output, got, want)
		}
	}

	for shown, want := range map[string]bool{
		"…\nCause: main exited with code 3.\n…":      true,
		"one\n…\nCause: main exited with\ncode 3.\n": true,
		"…\nCause: main exited with code 4.\n…":      false,
		"Cause: main exited with code 3.":            false,
	} {
		if got := Matches(shown, "one\n\nCause: main exited\nwith code 3."); got != want {
			t.Errorf("Matches for %q = %v, want %v", shown, got, want)
		}
	}
}

func TestEdit(t *testing.T) {
	const file = "resource {\n  name = \"web\"\n  image = \"a\"\n}\n"

	got, err := edit(file, "  image = \"b\"\n  command = [\"c\"]\n")
	if want := "resource {\n  name = \"web\"\n  image = \"b\"\n  command = [\"c\"]\n}\n"; err != nil || got != want {
		t.Errorf("got %q, %v, want %q", got, err, want)
	}

	if _, err := edit(file, "  command = [\"c\"]\n"); err == nil {
		t.Error("a new attribute without a previous line was accepted")
	}
}

// TestSession checks that exported variables and the working directory persist between
// blocks, and that commands may fail only where the guide shows an error.
func TestSession(t *testing.T) {
	testkit.Require(t, testkit.Program("bash"))

	s := NewSession(t, "PLACE=here")
	s.Follow(t, Parse(strings.Join([]string{
		"```sh", "mkdir sub", "cd sub", "export WORD=\"it's $PLACE\"", "```",
		"```hcl", "# main.tf", "a = 1", "```",
		"```ts", "// api.ts", "const c = 1;", "```",
		"```hcl", "a = 2", "b = 3", "```",
		"```ts", "const c = 2;", "```",
		"```sh", "echo \"$WORD\"", "cat ../sub/main.tf api.ts", "```",
		"```text", "it's here", "# main.tf", "a = 2", "b = 3", "// api.ts", "const c = 2;", "```",
		"```sh", "echo 'Error: no' >&2", "false", "```",
		"```text", "Error: no", "```", "",
	}, "\n")))
}
