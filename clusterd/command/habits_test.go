package command

import (
	"regexp"
	"strings"
	"testing"
)

// testHabits checks the commands that users of other tools type.
func testHabits(t *testing.T) {
	for command, want := range map[string]string{
		"ps":              `(?s)^NAME .*\nweb-`,
		"ps -A":           `^NAMESPACE `,
		"ls":              `(?s)^apps:\nNAME .*\n\npods:\nNAME `,
		"get all -A":      `(?s)^apps:\nNAMESPACE .*\n\npods:\n`,
		"ls nodes":        `\nw1 `,
		"node ls -o wide": `\nw1 `,
		"role list":       `\ndeployer `,
		"rollback --help": `clusterd rollback <app or job>`,
	} {
		if got := ok(t, strings.Fields(command)...); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("clusterd %s: got\n%swant a match of %q", command, got, want)
		}
	}

	ok(t, "image", "ls")
	unanswered(t, "needs a single kind", "get", "all", "--watch")
	refused(t, "app/default/nope: not found", "rollback", "app/nope")
	unanswered(t, "use clusterd exec or clusterd job run", "run", "--rm", "nginx:1.27")
}
