package daemon

import (
	"fmt"
	"io"

	"github.com/hashicorp/go-hclog"
)

// LogConfig has the log settings of a program.
type LogConfig struct {
	Level  string // error, warn, info (default), debug, trace
	Format string // text (default), json
}

// flags is implemented by flag.FlagSet and pflag.FlagSet.
type flags interface {
	StringVar(p *string, name, value, usage string)
}

// Register adds the flags --log-level and --log-format to f.
func (c *LogConfig) Register(f flags) {
	f.StringVar(&c.Level, "log-level", "info", "log level: error, warn, info, debug or trace")
	f.StringVar(&c.Format, "log-format", "text", "log format: text or json")
}

// New returns the program's logger, which writes to w.
func (c LogConfig) New(name string, w io.Writer) (hclog.Logger, error) {
	level := hclog.Info
	if c.Level != "" {
		level = hclog.LevelFromString(c.Level)
		if level == hclog.NoLevel {
			return nil, fmt.Errorf("--log-level must be error, warn, info, debug or trace, got %q", c.Level)
		}
	}

	if c.Format != "" && c.Format != "text" && c.Format != "json" {
		return nil, fmt.Errorf("--log-format must be text or json, got %q", c.Format)
	}

	return hclog.New(&hclog.LoggerOptions{Name: name, Level: level, Output: w, JSONFormat: c.Format == "json"}), nil
}
