package command

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/habit"
)

// testHabits checks the commands that users of other tools type.
func testHabits(t *testing.T) {
	for command, want := range map[string]string{
		"ps":                     `(?s)^NAME .*\nweb-`,
		"ps -A":                  `^NAMESPACE `,
		"ls":                     `(?s)^apps:\nNAME .*\n\npods:\nNAME `,
		"get all -A":             `(?s)^apps:\nNAMESPACE .*\n\npods:\n`,
		"ls nodes":               `\nw1 `,
		"node ls -o wide":        `\nw1 `,
		"role list":              `\ndeployer `,
		"get deployments":        `\nweb `,
		"get po,deploy":          `(?s)\nweb-.*\nweb `,
		"job status web":         `^app/default/web\n`,
		"get deploy web -o yaml": `^resource "clusterd_app" "web"`,
		"rollback --help":        `clusterd rollback <app or job>`,
	} {
		if got := ok(t, strings.Fields(command)...); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("clusterd %s: got\n%swant a match of %q", command, got, want)
		}
	}

	if r := clusterd("", "get", "pods", "-l", "app=web"); !strings.Contains(r.err, "clusterd describe app/web") {
		t.Errorf("pods by the label app: got %+v, want the way to the pods of the app", r)
	}

	unanswered(t, "from 1", "rollout", "undo", "web", "--to", "0")
	unanswered(t, "terraform apply", "run", "web.nomad")
	ok(t, "image", "ls")
	unanswered(t, "needs a single kind", "get", "all", "--watch")
	refused(t, "app/default/nope: not found", "rollback", "app/nope")
	unanswered(t, "use clusterd exec or clusterd job run", "run", "--rm", "nginx:1.27")
	unanswered(t, "clusterd delete app/web", "delete", "deployment", "web")
	ok(t, "get", "app/web")
	refused(t, "terraform apply", "job", "run", "web.nomad")

	for _, line := range []string{"logs web", "get app web", "restart web", "logs deploy/web"} {
		refused(t, "\nNamespace default has app/web: use -n default.\n", strings.Fields(line+" -n other")...)
	}
}

// TestHabits checks lines of the tools' cheat sheets. After "=>" is what runs in their place, and after "?" a part of
// the advice, whose end is "$". A line with neither keeps its own error.
func TestHabits(t *testing.T) {
	text, err := os.ReadFile("testdata/habits.txt")
	if err != nil {
		t.Fatal(err)
	}

	for row := range strings.SplitSeq(strings.TrimSpace(string(text)), "\n") {
		line, wantRun, _ := strings.Cut(row, " => ")
		line, wantText, _ := strings.Cut(line, " ? ")

		answer, isHabit := habit.Translate(Tree(), strings.Fields(line), "default")

		var run []string
		for _, args := range answer.Run {
			run = append(run, strings.Join(args, " "))
		}

		isRight := strings.Join(run, "; ") == wantRun && strings.Contains(answer.Text+"$", wantText)
		if !isRight || isHabit != (line != row) || strings.Contains(answer.Text, "hunter2") {
			t.Errorf("%s\ngot %q to run, and:\n%s", row, run, answer.Text)
		}
	}
}

func TestHabitsShowNoChangeInPlaceOfADryRun(t *testing.T) {
	for _, line := range []string{
		"delete app web --dry-run=client", "delete deploy web --dry-run -o yaml", "delete deployment web --dryrun",
		"scale deploy/web --replicas=0 --dry-run=server", "rollout restart deploy/web --dry-run",
		"docker compose --dry-run stop web", "rm web --dry-run", "cordon w1 --dry-run=client",
	} {
		answer, _ := habit.Translate(Tree(), strings.Fields(line), "default")
		if strings.Contains(answer.Text, "  clusterd ") || !strings.Contains(answer.Text, "no flag --dry") {
			t.Errorf("%s: want only that the flag does not exist, got:\n%s", line, answer.Text)
		}
	}
}

// TestHabitsNameOurCommands checks that each command in the table exists, with its flags.
func TestHabitsNameOurCommands(t *testing.T) {
	text, err := os.ReadFile("habit/table.txt")
	if err != nil {
		t.Fatal(err)
	}

	root := Tree()
	commands := regexp.MustCompile(`(?m)^(?:\t\$|([^#\t\n]*) =>) (.*)$`)

	for _, row := range commands.FindAllStringSubmatch(string(text), -1) {
		if strings.HasPrefix(row[1], "kind ") || strings.HasPrefix(row[1], "flag ") {
			continue
		}

		// <2> is the second word that was typed, here the first of its alternatives.
		line, _, _ := strings.Cut(row[2], " -- ")
		for i, typed := range strings.Fields(row[1]) {
			first, _, _ := strings.Cut(typed, "|")
			line = strings.ReplaceAll(line, fmt.Sprintf("<%d>", i+1), first)
		}

		cmd, args, err := root.Find(strings.Fields(line))
		if err != nil || cmd.HasSubCommands() {
			t.Errorf("%s: no such command", row[0])
			continue
		}

		for _, arg := range args {
			if name, isFlag := strings.CutPrefix(arg, "--"); isFlag && name != "help" && cmd.Flag(name) == nil {
				t.Errorf("%s: %s has no flag %s", row[0], cmd.CommandPath(), arg)
			}
		}
	}
}
