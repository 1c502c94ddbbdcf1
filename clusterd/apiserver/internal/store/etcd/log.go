package etcd

import (
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"go.uber.org/zap/zapcore"
)

// logCore forwards etcd's log to hclog, one level lower: etcd's info messages are useful
// only for debugging.
type logCore struct {
	log    hclog.Logger
	fields []zapcore.Field
}

// expectedMessages are warnings and errors that etcd logs in normal operation.
var expectedMessages = []string{
	"setting up serving from embedded etcd failed", // for each listener on Close
	"serving client traffic insecurely",            // the private socket
	"error encountered while removing",
	"failed to update storage version",             // for a new member, until its first term is on disk
	"Running http and grpc server on single port",  // the private socket has only one port
	"stopping insecure grpc server due to error",   // same reason, on Close
	"simple token is not cryptographically signed", // etcd's authentication is not used
}

// Enabled implements zapcore.LevelEnabler.
func (c logCore) Enabled(l zapcore.Level) bool {
	switch {
	case l >= zapcore.ErrorLevel:
		return c.log.IsWarn()
	case l == zapcore.WarnLevel:
		return c.log.IsInfo()
	case l == zapcore.InfoLevel:
		return c.log.IsDebug()
	}

	return c.log.IsTrace()
}

// With implements zapcore.Core.
func (c logCore) With(f []zapcore.Field) zapcore.Core {
	return logCore{log: c.log, fields: slices.Concat(c.fields, f)}
}

// Check implements zapcore.Core.
func (c logCore) Check(e zapcore.Entry, ce *zapcore.CheckedEntry) *zapcore.CheckedEntry {
	if c.Enabled(e.Level) {
		return ce.AddCore(e, c)
	}

	return ce
}

// Write implements zapcore.Core.
func (c logCore) Write(entry zapcore.Entry, fields []zapcore.Field) error {
	level := hclog.Debug
	switch {
	case entry.Level >= zapcore.DPanicLevel:
		level = hclog.Error // the process is about to exit
	case entry.Level == zapcore.ErrorLevel:
		level = hclog.Warn
	case entry.Level == zapcore.WarnLevel:
		level = hclog.Info
	}

	for _, expected := range expectedMessages {
		if strings.HasPrefix(entry.Message, expected) {
			level = hclog.Trace
		}
	}

	enc := zapcore.NewMapObjectEncoder()
	for _, f := range slices.Concat(c.fields, fields) {
		f.AddTo(enc)
	}

	var args []any
	for k, v := range enc.Fields {
		args = append(args, strings.ReplaceAll(k, "-", "_"), v)
	}

	c.log.Log(level, entry.Message, args...)

	return nil
}

// Sync implements zapcore.Core.
func (c logCore) Sync() error { return nil }
