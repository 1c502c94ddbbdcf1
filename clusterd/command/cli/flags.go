package cli

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/cobra"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/output"
)

// formatFlag is the value of --output.
type formatFlag struct {
	value    *string
	accepted []string
}

func (f formatFlag) Set(text string) error {
	if !slices.Contains(f.accepted, text) {
		return fmt.Errorf("want one of %s", strings.Join(f.accepted, ", "))
	}

	*f.value = text

	return nil
}

func (f formatFlag) String() string { return *f.value }

func (formatFlag) Type() string { return "format" }

// WithOutput gives a command that lists or explains something the flag --output, which sets Format. It accepts text,
// json and the other formats.
func (e *Env) WithOutput(cmd *cobra.Command, others ...string) *cobra.Command {
	formats := append([]string{output.Text, output.JSON}, others...)
	cmd.Flags().VarP(formatFlag{&e.Format, formats}, "output", "o", "output format: "+strings.Join(formats, ", "))

	complete := cobra.FixedCompletions(formats, cobra.ShellCompDirectiveNoFileComp)
	_ = cmd.RegisterFlagCompletionFunc("output", complete) // fails only for a flag that does not exist

	return cmd
}

// IsJSON reports whether the user has asked for JSON.
func (e *Env) IsJSON() bool { return e.Format == output.JSON }

// PrintJSON prints the result of a command as JSON.
func (e *Env) PrintJSON(result any) error { return output.PrintJSON(e.Out, result) }

// WithNoWait gives a command that starts something and waits for it the flag --no-wait, which sets NoWait.
func (e *Env) WithNoWait(cmd *cobra.Command) *cobra.Command {
	cmd.Flags().BoolVar(&e.NoWait, "no-wait", false, "do not wait for the result")
	return cmd
}
