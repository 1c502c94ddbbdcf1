package cli

import (
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// AcceptDays gives the syntax of api.ParseDuration to all duration flags of a command and of those below it, and
// thereby to the settings of a daemon.
func AcceptDays(cmd *cobra.Command) {
	wrap := func(f *pflag.Flag) {
		if f.Value.Type() != "duration" {
			return
		}

		f.Value = durationValue{f.Value}
		if f.DefValue == "0s" {
			f.DefValue = "0" // the help omits 0s only for the type of pflag
		}
	}

	cmd.Flags().VisitAll(wrap)
	cmd.PersistentFlags().VisitAll(wrap)

	for _, sub := range cmd.Commands() {
		AcceptDays(sub)
	}
}

type durationValue struct{ pflag.Value }

// Set implements pflag.Value.
func (v durationValue) Set(text string) error {
	duration, err := api.ParseDuration(text)
	if err != nil {
		return err
	}

	return v.Value.Set(duration.String())
}
