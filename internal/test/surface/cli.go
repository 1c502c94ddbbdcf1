package surface

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"
)

// OfCommands returns the commands, aliases and flags in the help of programs.
func OfCommands(roots ...*cobra.Command) Names {
	names := Names{}
	for _, root := range roots {
		names.addCommand(root)
	}

	return names
}

func (n Names) addCommand(c *cobra.Command) {
	if c.Hidden {
		return
	}

	path := c.CommandPath()
	n[path] = Entry{Type: "command"}

	for _, alias := range c.Aliases {
		n[c.Parent().CommandPath()+" "+alias] = Entry{Type: "command"}
	}

	addFlag := func(f *pflag.Flag) {
		if f.Hidden {
			return
		}

		_, isRequired := f.Annotations[cobra.BashCompOneRequiredFlag]
		n[path+" --"+f.Name] = Entry{f.Value.Type(), isRequired}

		if f.Shorthand != "" {
			n[path+" -"+f.Shorthand] = Entry{Type: "--" + f.Name}
		}
	}

	// Each command lists the flags that it inherits, so that a flag can move to its parent.
	c.LocalFlags().VisitAll(addFlag)
	c.InheritedFlags().VisitAll(addFlag)

	for _, child := range c.Commands() {
		n.addCommand(child)
	}
}
