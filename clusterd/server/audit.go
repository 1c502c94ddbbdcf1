package server

import (
	"encoding/json"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"gopkg.in/natefinch/lumberjack.v2"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver"
)

// AuditOff is the value of Config.AuditLog that disables the audit log.
const AuditOff = "off"

const auditFile = "audit.log"

// Limits of the audit log. Older entries are removed.
const (
	maxAuditFileMB = 50 // size of a file
	maxAuditFiles  = 10 // number of full files
)

// auditLog writes requests to a file that only its owner can read, as one JSON object per
// line, and rotates it. If writing fails, requests continue and the server logs an error.
type auditLog struct {
	file   lumberjack.Logger
	server string
	log    hclog.Logger
	broken atomic.Bool
}

// openAudit returns an audit log, or nil for an empty path.
func openAudit(path, server string, log hclog.Logger) *auditLog {
	if path == "" {
		return nil
	}

	return &auditLog{
		file:   lumberjack.Logger{Filename: path, MaxSize: maxAuditFileMB, MaxBackups: maxAuditFiles},
		server: server,
		log:    log,
	}
}

// Record implements apiserver.Auditor.
func (a *auditLog) Record(entry apiserver.AuditEntry) {
	err := a.write(entry)
	wasBroken := a.broken.Swap(err != nil)

	switch {
	case err != nil && !wasBroken:
		a.log.Error("audit log write failed", "path", a.file.Filename, "error", err)
	case err == nil && wasBroken:
		a.log.Info("audit log works again", "path", a.file.Filename)
	}
}

func (a *auditLog) write(entry apiserver.AuditEntry) error {
	line, err := json.Marshal(struct {
		apiserver.AuditEntry
		Server string `json:"server"`
	}{entry, a.server})
	if err != nil {
		return err
	}

	_, err = a.file.Write(append(line, '\n'))

	return err
}

func (a *auditLog) Close() error { return a.file.Close() }
