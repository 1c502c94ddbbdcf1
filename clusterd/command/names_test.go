package command

import (
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/spf13/cobra"
)

// commandsForKinds are the commands that work only with some kinds of objects: their arguments, in which NAME names
// the object, and the kinds.
var commandsForKinds = map[string]struct{ args, kinds string }{
	"rollout status":       {"NAME", "app"},
	"rollout history":      {"NAME", "app"},
	"rollout promote":      {"NAME", "app"},
	"rollout abort":        {"NAME", "app"},
	"rollout undo":         {"NAME", "app job"},
	"rollback":             {"NAME", "app job"},
	"restart":              {"NAME", "app"},
	"scale":                {"NAME 2", "app"},
	"set image":            {"NAME nginx:2", "app job"},
	"job cancel":           {"NAME", "job"},
	"job run":              {"NAME", "job"},
	"node cordon":          {"NAME", "node"},
	"node uncordon":        {"NAME", "node"},
	"node drain":           {"NAME", "node"},
	"node reboot":          {"NAME", "node"},
	"node undrain":         {"NAME", "node"},
	"node confirm-off":     {"NAME", "node"},
	"node label":           {"NAME a=b", "node"},
	"node taint":           {"NAME a=b:no_schedule", "node"},
	"volume delete-orphan": {"NAME k3vq7hz2m5xw4ty6rb2nd7fjca", "node"},
	"pause":                {"NAME", "namespace"},
	"resume":               {"NAME", "namespace"},
	"undelete":             {"NAME", "namespace"},
	"logs":                 {"NAME", "app job pod"},
	"exec":                 {"NAME -- true", "app pod"},
	"port-forward":         {"NAME 0:80", "app service pod"},
	"cp":                   {"NAME:/a .", "app pod"},
}

// testNames checks that each command for some kinds of objects accepts KIND/NAME and only NAME.
func testNames(t *testing.T) {
	for _, path := range slices.Sorted(maps.Keys(commandsForKinds)) {
		run := func(name string, code int) string {
			r := clusterd("", strings.Fields(path+" "+strings.ReplaceAll(commandsForKinds[path].args, "NAME", name))...)
			if r.code != code {
				t.Errorf("clusterd %s for %s: got exit code %d, want %d", path, name, r.code, code)
			}

			return r.err
		}

		kinds := strings.Fields(commandsForKinds[path].kinds)
		for _, kind := range kinds {
			if got := run(kind+"/nope", 1); !regexp.MustCompile(kind + `/(default/)?nope: not found`).MatchString(got) {
				t.Errorf("clusterd %s %s/nope: got %q, want that it is not found", path, kind, got)
			}
		}

		want := kinds[0] + `/(default/)?nope: not found`
		if len(kinds) > 1 {
			want = `no ` + strings.Join(kinds[:len(kinds)-1], ", ") + ` or ` + kinds[len(kinds)-1] +
				` is named "nope" in namespace default`
		}

		if got := run("nope", 1); !regexp.MustCompile(want).MatchString(got) {
			t.Errorf("clusterd %s nope: %swant %s", path, got, want)
		}

		if path == "cp" {
			continue
		}

		if got := run("config/nope", 2); !strings.Contains(got, "use "+kinds[0]+"/<name>") {
			t.Errorf("clusterd %s config/nope: got %q, want the kinds that it accepts", path, got)
		}
	}

	if out := ok(t, "exec", "web", "--", "echo", "hello"); out != "hello\n" {
		t.Errorf("exec web: got %q, want hello", out)
	}

	if out := ok(t, "logs", "web", "--tail", "1"); strings.Count(out, "] listening\n") != 2 {
		t.Errorf("logs web: got\n%swant a line of each of 2 pods", out)
	}

	unanswered(t, `"web" is ambiguous: use app/web or service/web`, "port-forward", "web", "0:80")

	for _, path := range []string{"why", "describe", "events"} { // these also work with other kinds
		if out := ok(t, path, "web"); !strings.Contains(out, "app/default/web") {
			t.Errorf("clusterd %s web does not name app/default/web:\n%s", path, out)
		}

		refused(t, `no app, job or pod is named "nope" in namespace default`, path, "nope")
		unanswered(t, `"node" has no name: use clusterd `+path+` node/<name>`, path, "node")
	}

	unanswered(t, `unknown kind "web"`, "delete", "web")
}

// TestCommandsForKinds checks that commandsForKinds is complete, from the usage of all commands.
func TestCommandsForKinds(t *testing.T) {
	object := regexp.MustCompile(`<(app|job|pod|node|namespace|service)[,> ]`)
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		path := strings.TrimPrefix(cmd.CommandPath(), "clusterd ")
		if _, ok := commandsForKinds[path]; !ok && object.MatchString(cmd.Use) {
			t.Errorf("commandsForKinds has no row for %s", cmd.UseLine())
		}

		for _, sub := range cmd.Commands() {
			visit(sub)
		}
	}

	visit(newTestRoot())
}
