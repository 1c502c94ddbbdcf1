package server

import (
	"encoding/json"
	"errors"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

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
	maxExcessFiles = 1  // the same for the entries beyond the rate limit of their caller
)

// A request waits for its entry for auditTimeout. The entry is then written later, unless too many wait.
const (
	auditTimeout      = time.Second
	maxPendingEntries = 10_000
)

var errAuditHangs = errors.New("the disk does not answer")

// auditLog writes requests to a file that only its owner can read, as one JSON object per
// line, and rotates it. If writing fails, requests continue and the server logs an error.
type auditLog struct {
	file   lumberjack.Logger
	excess lumberjack.Logger // for entries with IsExcess
	server string
	log    hclog.Logger
	broken atomic.Bool

	pending atomic.Int32 // entries that wait for the disk
}

// openAudit returns an audit log, or nil for an empty path.
func openAudit(path, server string, log hclog.Logger) *auditLog {
	if path == "" {
		return nil
	}

	return &auditLog{
		file:   lumberjack.Logger{Filename: path, MaxSize: maxAuditFileMB, MaxBackups: maxAuditFiles},
		excess: lumberjack.Logger{Filename: excessPath(path), MaxSize: maxAuditFileMB, MaxBackups: maxExcessFiles},
		server: server,
		log:    log,
	}
}

// excessPath returns the file for excess entries, such as audit.excess.log.
func excessPath(path string) string {
	extension := filepath.Ext(path)
	return strings.TrimSuffix(path, extension) + ".excess" + extension
}

// Record implements apiserver.Auditor.
func (a *auditLog) Record(entry apiserver.AuditEntry) {
	file := &a.file
	// A caller beyond its rate limit gets a separate file, so that its flood cannot rotate the other entries away.
	if entry.IsExcess {
		file = &a.excess
	}

	// A disk that hangs must not hold the response back, which may be what sends the client to another server.
	if a.pending.Add(1) > maxPendingEntries {
		a.pending.Add(-1)
		a.reportResult(file, errAuditHangs)

		return
	}

	written := make(chan struct{})

	go func() {
		defer close(written)
		defer a.pending.Add(-1)

		a.reportResult(file, a.write(file, entry))
	}()

	select {
	case <-written:
	case <-time.After(auditTimeout):
		a.reportResult(file, errAuditHangs)
	}
}

// reportResult logs only changes. A full disk would otherwise cause a line for each request.
func (a *auditLog) reportResult(file *lumberjack.Logger, err error) {
	wasBroken := a.broken.Swap(err != nil)

	switch {
	case err != nil && !wasBroken:
		a.log.Error("audit log write failed", "path", file.Filename, "error", err)
	case err == nil && wasBroken:
		a.log.Info("audit log works again", "path", file.Filename)
	}
}

func (a *auditLog) write(file *lumberjack.Logger, entry apiserver.AuditEntry) error {
	encoder := json.NewEncoder(file) // writes each line at once
	encoder.SetEscapeHTML(false)

	return encoder.Encode(struct {
		apiserver.AuditEntry
		Server string `json:"server"`
	}{entry, a.server})
}

func (a *auditLog) Close() error { return errors.Join(a.file.Close(), a.excess.Close()) }
