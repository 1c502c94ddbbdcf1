package habit

import (
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// line is a command line, with our names for its kinds and flags.
type line struct {
	tool  string // the last of tools before the words, if any
	words []string
	flags []flag
	tail  []string // from "--" on

	kindAdvice     []string // for a kind that has no equivalent
	hasForeignWord bool     // a tool, or a kind of one
	hasKnownFlag   bool     // the table has one of the flags, or Nomad spells it like that
}

type flag struct {
	name      string // with its dashes
	value     string
	advice    []string // for commands that lack the flag
	isIgnored bool
}

// tools are the words before a command that say nothing about it, as in "docker compose ps".
var tools = []string{"kubectl", "docker", "podman", "docker-compose", "compose", "nomad"}

// wordsBeforeKinds are followed by a kind in kubectl. Elsewhere, a word such as "deploy" is a name.
var wordsBeforeKinds = strings.Fields(
	"get describe delete create edit patch label annotate taint expose scale autoscale wait logs",
)

// programs are the first words of the commands that are followed by a command for a container.
var programs = [][]string{{"exec"}, {"container", "exec"}, {"alloc", "exec"}, {"run"}, {"container", "run"}}

// parseLine reads a command line. ourFlags is filled by listFlags.
func parseLine(args []string, ourFlags map[string]bool) (l line) {
	if i := slices.Index(args, "--"); i >= 0 {
		args, l.tail = args[:i], args[i:]
	}

	for rest := args; len(rest) > 0; {
		switch arg := rest[0]; {
		case len(arg) > 1 && arg[0] == '-':
			rest = l.takeFlag(args, rest, ourFlags)
			continue
		case len(l.words) == 0 && slices.Contains(tools, arg):
			l.tool = strings.TrimPrefix(arg, "docker-")
			l.hasForeignWord = true
		case l.isBeforeProgram() && l.tail == nil:
			// As in Docker, flags after this word belong to the program in the container.
			l.tail = append([]string{"--"}, rest...)
			rest = rest[len(rest)-1:]
		default:
			l.words = append(l.words, arg)
		}

		rest = rest[1:]
	}

	l.translateKinds()

	return l
}

// isBeforeProgram reports whether the words so far are like "exec web".
func (l *line) isBeforeProgram() bool {
	return slices.ContainsFunc(programs, func(command []string) bool {
		return len(l.words) == len(command)+1 && slices.Equal(l.words[:len(command)], command)
	})
}

// takeFlag adds the flag at the start of rest, which is the end of args, and returns what follows it.
func (l *line) takeFlag(args, rest []string, ourFlags map[string]bool) []string {
	name, value, hasValue := strings.Cut(rest[0], "=")

	if len(name) > 2 && name[1] != '-' {
		_, _, isInTable := findFlag(args, "-"+name, value)
		_, isOurs := ourFlags["-"+name]
		_, takesValue, _ := findFlag(args, name[:2], "")

		switch {
		case isInTable || isOurs: // Nomad's long flags have one dash
			name = "-" + name
			l.hasKnownFlag = true
		case takesValue && !strings.Contains(name[1:], "-") && strings.Contains("nolp", name[1:2]): // -oyaml
			name, value, hasValue = name[:2], rest[0][2:], true
		case len(name) <= len("-dit"):
			l.addFlag(args, flag{name: name[:2]})
			return slices.Concat([]string{"-" + rest[0][2:]}, rest[1:])
		default:
			name = "-" + name
		}
	}

	_, takesValue, isInTable := findFlag(args, name, "")
	if !isInTable {
		takesValue = ourFlags[name]
	}

	if takesValue && !hasValue && len(rest) > 1 {
		value, rest = rest[1], rest[1:]
	}

	l.addFlag(args, flag{name: name, value: value})

	return rest[1:]
}

// addFlag adds a flag under our name for it.
func (l *line) addFlag(args []string, f flag) {
	r, _, isInTable := findFlag(args, f.name, f.value)

	switch {
	case !isInTable:
	case len(r.ours) == 0:
		f.advice = r.advice
	case r.ours[0] == "-":
		f.isIgnored = true
	case len(r.ours) == 2:
		f.name, f.value = r.ours[0], r.ours[1]
	case slices.Contains(r.typed, f.name+"="):
		f.name = r.ours[0]
	default:
		f.name, f.value = r.ours[0], ""
	}

	if f.name == "--port" { // Docker publishes HOST:CONTAINER
		f.value = f.value[strings.LastIndex(f.value, ":")+1:]
	}

	l.flags = append(l.flags, f)
	l.hasKnownFlag = l.hasKnownFlag || isInTable
}

// translateKinds gives the object of the line our kind, and the form KIND/NAME.
func (l *line) translateKinds() {
	i := 1
	if len(l.words) > 0 && (l.words[0] == "rollout" || l.words[0] == "set") {
		i = 2
	}

	if len(l.words) <= i || l.words[0] == "run" { // an image may begin like a kind
		return
	}

	word := l.words[i]
	_, isForeignKind := findKind(word)
	isKind := !strings.Contains(word, "/") && (isForeignKind || isOurKind(word))
	hasName := len(l.words) > i+1

	switch expectsKind := i == 2 || slices.Contains(wordsBeforeKinds, l.words[0]); {
	case expectsKind && isKind && hasName:
		l.words = slices.Replace(l.words, i, i+2, l.translateObject(word+"/"+l.words[i+1]))
	case strings.Contains(word, "/"):
		l.words[i] = l.translateObject(word)
	case expectsKind && i == 1 && l.words[0] != "logs":
		kinds := strings.Split(word, ",")
		for j := range kinds {
			if kind, ok := l.translateKind(kinds[j]); ok {
				kinds[j] = kind.Plural
			}
		}

		l.words[i] = strings.Join(kinds, ",")
		l.hasForeignWord = l.hasForeignWord || len(kinds) > 1
	}
}

// translateObject returns KIND/NAME with our kind, and other words unchanged.
func (l *line) translateObject(object string) string {
	if word, name, hasKind := strings.Cut(object, "/"); hasKind {
		if kind, ok := l.translateKind(word); ok {
			return strings.ToLower(kind.Name) + "/" + name
		}
	}

	return object
}

func (l *line) translateKind(word string) (api.Info, bool) {
	if r, isForeign := findKind(word); isForeign {
		l.hasForeignWord = true

		if len(r.ours) == 0 {
			l.kindAdvice = r.advice
			return api.Info{}, false
		}

		word = r.ours[0]
	}

	kind, err := api.Lookup(word)
	if err != nil {
		return api.Info{}, false
	}

	return kind.Info(), true
}

// listFlags adds the long flags of cmd and of the commands below it to takesValue.
func listFlags(cmd *cobra.Command, takesValue map[string]bool) {
	cmd.LocalFlags().VisitAll(func(f *pflag.Flag) {
		takesValue["--"+f.Name] = takesValue["--"+f.Name] || f.NoOptDefVal == ""
	})

	for _, sub := range cmd.Commands() {
		listFlags(sub, takesValue)
	}
}
