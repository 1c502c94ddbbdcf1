// Package settings reads the settings of a daemon from flags, environment variables and an
// HCL file.
//
// Invariants:
//   - A setting has one name: --log-level as a flag, log_level in the file,
//     CLUSTERD_LOG_LEVEL in the environment.
//   - Flags override the environment, which overrides the file.
//   - An unknown name in the file is an error with file and line.
package settings

import (
	"cmp"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"

	"github.com/hashicorp/hcl/v2"
	"github.com/hashicorp/hcl/v2/hclsyntax"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/textfile"
)

// prefix is the prefix of all environment variables.
const prefix = "CLUSTERD_"

// file is the name of the flag with the path of the HCL file.
const file = "config"

// Attach makes all flags of cmd settable by the HCL file and the environment, except for
// the secrets named in except.
func Attach(cmd *cobra.Command, except ...string) {
	own := map[string]*pflag.Flag{} // by the name in the file
	cmd.LocalNonPersistentFlags().VisitAll(func(f *pflag.Flag) {
		if f.Name != "help" && !slices.Contains(except, f.Name) {
			own[strings.ReplaceAll(f.Name, "-", "_")] = f
		}
	})

	cmd.Flags().String(file, "",
		"HCL file with settings. Names are those of the flags with _ instead of - ("+EnvName(file)+
			"). Each setting can also be an environment variable, such as "+EnvName("log-level"))

	cmd.PreRunE = func(*cobra.Command, []string) error {
		return load(FindFile(cmd), own, os.LookupEnv)
	}
}

// FindFile returns the path of the HCL file of a command that Attach has prepared, or "".
func FindFile(cmd *cobra.Command) string {
	return cmp.Or(cmd.Flags().Lookup(file).Value.String(), os.Getenv(EnvName(file)))
}

// EnvName returns the name of the environment variable for a flag.
func EnvName(flag string) string {
	return prefix + strings.ToUpper(strings.ReplaceAll(flag, "-", "_"))
}

// load sets all flags that are not on the command line: from the environment, or else from
// the file.
func load(path string, own map[string]*pflag.Flag, env func(string) (string, bool)) error {
	given := map[string]bool{}
	for name, f := range own {
		if f.Changed {
			given[name] = true
			continue
		}

		text, ok := env(EnvName(f.Name))
		if !ok || text == "" {
			continue
		}

		if err := f.Value.Set(text); err != nil {
			return fmt.Errorf("%s must be a valid value of --%s: %w", EnvName(f.Name), f.Name, err)
		}

		given[name] = true
	}

	if path == "" {
		return nil
	}

	src, err := os.ReadFile(path)
	if err != nil {
		return fmt.Errorf("--%s: %w", file, err)
	}

	attrs, err := parse(path, src)
	if err != nil {
		return err
	}

	for _, a := range attrs {
		at := fmt.Sprintf("%s:%d", path, a.NameRange.Start.Line)
		f := own[a.Name]
		if f == nil {
			names := strings.Join(slices.Sorted(maps.Keys(own)), ", ")
			return fmt.Errorf("%s: unknown setting %s: must be one of %s", at, a.Name, names)
		}

		// An overridden setting is evaluated too, so that an invalid expression in the file does not stay hidden.
		v, err := evaluate(a.Expr)
		if err == nil && !given[a.Name] {
			err = setFlag(f, v)
		}

		if err != nil {
			return fmt.Errorf("%s: %s: %w", at, a.Name, err)
		}
	}

	return nil
}

// parse returns the attributes of an HCL file in their order.
func parse(path string, src []byte) ([]*hcl.Attribute, error) {
	f, diags := hclsyntax.ParseConfig([]byte(textfile.Normalize(src)), path, hcl.InitialPos)
	if diags.HasErrors() {
		if err := textfile.Check(src); err != nil {
			return nil, fmt.Errorf("%s: %w", path, err)
		}

		return nil, firstError(diags)
	}

	byName, diags := f.Body.JustAttributes()
	if diags.HasErrors() {
		return nil, firstError(diags)
	}

	attrs := slices.SortedFunc(maps.Values(byName), func(a, b *hcl.Attribute) int {
		return a.Range.Start.Byte - b.Range.Start.Byte
	})

	return attrs, nil
}

// firstError returns the first error of the diagnostics as "file:line: summary: detail".
func firstError(diags hcl.Diagnostics) error {
	for _, d := range diags {
		if d.Severity != hcl.DiagError {
			continue
		}

		if d.Subject == nil {
			return fmt.Errorf("%s: %s", d.Summary, d.Detail)
		}

		return fmt.Errorf("%s:%d: %s: %s", d.Subject.Filename, d.Subject.Start.Line, d.Summary, d.Detail)
	}

	return nil
}
