package stream

import (
	"strings"
	"testing"

	"github.com/spf13/pflag"
)

func TestOnlyShellsGetTheTerminal(t *testing.T) {
	for line, want := range map[string]struct{ stdin, tty bool }{
		"":                    {true, true},
		"-- sh":               {true, true},
		"-- /bin/bash":        {true, true},
		"-t -- sh":            {true, true},
		"-i -- sh":            {true, false},
		"--tty=false -- sh":   {true, false},
		"--stdin=false -- sh": {false, false},
		"-- sh -c date":       {false, false},
		"-- sh script.sh":     {false, false},
		"-- env":              {false, false},
	} {
		var p program

		flags := pflag.NewFlagSet("exec", pflag.ContinueOnError)
		flags.BoolVarP(&p.stdin, "stdin", "i", false, "")
		flags.BoolVarP(&p.tty, "tty", "t", false, "")

		if err := flags.Parse(strings.Fields(line)); err != nil {
			t.Fatal(err)
		}

		p.args = flags.Args()
		p.connectShell(flags)

		if p.stdin != want.stdin || p.tty != want.tty || len(p.args) == 0 {
			t.Errorf("exec web %s: got %+v, want a command with %+v", line, p, want)
		}
	}
}
