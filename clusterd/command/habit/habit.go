// Package habit translates the command lines of kubectl, Docker and Nomad to ours, by the rows of table.txt.
//
// Only a line that has failed is translated, so the table cannot change the meaning of one of our commands. Its words
// are no part of the stable surface: a later command may take any of them.
package habit

import (
	"cmp"
	"slices"
	"strings"

	"github.com/spf13/cobra"
)

// readers are the commands that change nothing. Only these run in place of what the user has typed, whatever the
// table says.
var readers = []string{
	"get", "describe", "why", "status", "events", "changes", "logs", "whoami", "version", "port-forward",
	"export hcl", "rollout status", "rollout history", "top pods", "top nodes", "top apps", "top namespaces",
	"cluster list", "image list", "job list", "node list", "secret list", "volume list", "keys show",
}

// Answer is what a command line of another tool is in clusterd.
type Answer struct {
	// Run has the arguments of commands that do the same and change nothing. It is empty if there are none.
	Run [][]string
	// Text shows our form of the line, or the HCL.
	Text string
	// IsForeign is false if the words of the line are one of our commands. Its own error then still applies.
	IsForeign bool
}

// Translate returns the answer to a command line that has failed, if the table has one. root has our commands, with
// flags that are not parsed yet. namespace is the selected one.
func Translate(root *cobra.Command, args []string, namespace string) (Answer, bool) {
	ourFlags := map[string]bool{}
	listFlags(root, ourFlags)

	l := parseLine(args, ourFlags)
	ourWords := countOurWords(root, l.words)

	m, hasRow := l.findMatch(ourWords)
	hasForeignFlag := l.hasKnownFlag && !acceptsFlags(root, args)

	switch {
	case l.kindAdvice != nil:
		m = match{row: row{advice: l.kindAdvice}, values: map[string]string{}, flags: l.flags}
	case hasRow:
	case ourWords > 0 && (l.hasForeignWord || hasForeignFlag):
		m = match{row: row{ours: []string{"..."}}, values: map[string]string{}, flags: l.flags, rest: l.words}
	default:
		return Answer{}, false
	}

	var connection []string // a command that is copied without these would reach another cluster or namespace

	m.values["namespace"] = namespace

	for _, f := range m.flags {
		if root.PersistentFlags().Lookup(strings.TrimPrefix(f.name, "--")) != nil {
			connection = append(connection, f.name, f.value)
		}

		if f.name == "--namespace" {
			m.values["namespace"] = f.value
		}
	}

	var (
		answer = Answer{IsForeign: ourWords == 0 || l.hasForeignWord || (hasRow && hasForeignFlag)}
		lines  []string
	)

	if len(m.ours) > 0 {
		var isSafe bool

		if answer.Run, lines, isSafe = m.buildCommands(root, l.tail); !isSafe {
			m.advice = nil // it explains the command that is not shown
		}
	}

	for _, advice := range m.advice {
		advice, _ = m.fill(advice)
		if command, isCommand := strings.CutPrefix(advice, "$ "); isCommand {
			advice = "  " + Format(connection) + " " + command
		}

		lines = append(lines, advice)
	}

	answer.Text = strings.Join(lines, "\n")

	return answer, true
}

// countOurWords returns how many of the first words name one of our commands, or 0 if they name none or a group.
func countOurWords(root *cobra.Command, words []string) int {
	cmd, _, err := root.Find(words)
	if err != nil || cmd.HasSubCommands() {
		return 0
	}

	return strings.Count(cmd.CommandPath(), " ")
}

func acceptsFlags(root *cobra.Command, args []string) bool {
	cmd, rest, err := root.Find(args)
	return err == nil && cmd.ParseFlags(rest) == nil
}

// buildCommands returns our form of the line as text, and as arguments if it can run in place of the line. If it is
// not safe to copy, the text only names the flags that we lack.
func (m match) buildCommands(root *cobra.Command, tail []string) (run [][]string, lines []string, isSafe bool) {
	var words []string

	canRun := m.extra == 0

	for _, word := range m.ours {
		if word == "..." {
			words = append(words, m.rest...)
			continue
		}

		word, isComplete := m.fill(word)
		words = append(words, word)
		canRun = canRun && isComplete
	}

	if i := slices.Index(words, "--"); i >= 0 {
		words, tail = words[:i], words[i:]
	}

	cmd, _, _ := root.Find(words) // a test checks that the commands of the table exist
	cmd.InitDefaultHelpFlag()

	flags, advice, isExplained := selectFlags(cmd, m.flags, words)
	isReader := slices.Contains(readers, strings.TrimPrefix(cmd.CommandPath(), "clusterd "))

	// A flag that the table does not explain may be what makes the line harmless, such as --dry-run.
	if !isReader && !isExplained {
		return nil, advice, false
	}

	commands := [][]string{slices.Concat(words, flags, tail)}
	if len(words) == 2 && words[0] == "get" { // get pods,services
		commands = nil
		for kind := range strings.SplitSeq(words[1], ",") {
			commands = append(commands, slices.Concat([]string{"get", kind}, flags))
		}
	}

	lines = []string{"Use:"}
	for _, command := range commands {
		lines = append(lines, "  "+Format(command))
	}

	if m.extra > 0 && m.values["name"] != "" {
		lines = append(lines, "That is for the first name. Repeat the command for each further one.")
	}

	// A watch never ends, and two documents of JSON are no JSON.
	if len(commands) > 1 && (slices.Contains(flags, "--watch") || slices.Contains(flags, "json")) {
		canRun = false
	}

	// Without one of its flags, a command would answer another question than the user has asked.
	if canRun && len(advice) == 0 && isReader {
		run = commands
	}

	return run, append(lines, advice...), true
}

// selectFlags returns the arguments for the flags that cmd has and words lack, and advice for those that cmd lacks.
// isExplained is whether the table has all of that advice.
func selectFlags(cmd *cobra.Command, flags []flag, words []string) (args, advice []string, isExplained bool) {
	isExplained = true

	for _, f := range flags {
		ours := cmd.Flag(strings.TrimPrefix(f.name, "--"))

		switch {
		case f.isIgnored || slices.Contains(words, f.name):
		case ours == nil:
			text := cmp.Or(strings.Join(f.advice, "\n"), "clusterd has no flag <flag> here.")
			advice = append(advice, strings.ReplaceAll(text, "<flag>", f.name))
			isExplained = isExplained && len(f.advice) > 0
		case f.value == "":
			args = append(args, f.name)
		case ours.NoOptDefVal != "":
			args = append(args, f.name+"="+f.value)
		default:
			args = append(args, f.name, f.value)
		}
	}

	return args, slices.Compact(advice), isExplained
}

// Format returns the command line of clusterd with these arguments, for a shell.
func Format(args []string) string {
	words := []string{"clusterd"}

	for _, arg := range args {
		if arg == "" || strings.ContainsAny(arg, " \t\n'\"`$\\*?;&|(){}#") {
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		}

		words = append(words, arg)
	}

	return strings.Join(words, " ")
}
