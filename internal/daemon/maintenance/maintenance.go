// Package maintenance passes requests to install a version, or to reboot, from a daemon to the privileged
// service of its package. Package helper is that service. Both share files in one directory of the daemon:
//
//	maintenance-request.json  written by the daemon; systemd then starts the helper, which removes it
//	maintenance-result.json   progress and result, written by the helper
//	maintenance.lock          locked by the helper while it runs
//	maintenance-start         changed by each start of the daemon
//
// Invariants:
//   - A machine works on one request at a time.
//   - A request that the helper has not started within RequestTTL is never carried out.
//   - The helper trusts nothing in the directory.
package maintenance

import (
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Daemon is the name of a daemon, which is also that of its Debian package and its systemd service.
type Daemon string

// The daemons.
const (
	Server Daemon = "clusterd"
	Node   Daemon = "nodeagent"
)

// HelperUnit returns the name of the helper's systemd units, without .path or .service.
func (d Daemon) HelperUnit() string { return string(d) + "-maintenance" }

const (
	// MaxRequest is the largest size of a request in bytes.
	MaxRequest = 4 << 10
	// RequestTTL is how long a request waits for the helper.
	RequestTTL = 2 * time.Minute

	maxFile = 64 << 10 // bytes
)

// Request is a request on its way to the helper.
type Request struct {
	api.MaintenanceRequest

	Level     int       `json:"level,omitempty"` // data format that the new version must support; 0 on nodes
	CreatedAt time.Time `json:"created_at"`      // by the clock of this machine
}

// IsExpired reports whether it is too late to start the request. It is also after the clock was set back.
func (r Request) IsExpired(now time.Time) bool { return now.Sub(r.CreatedAt).Abs() > RequestTTL }

// Check returns an error if the request is invalid, or not one for this daemon.
func (r Request) Check(daemon Daemon) error {
	if r.Action == api.MaintenanceReboot && daemon != Node {
		return api.Errorf(api.Invalid, "only nodes reboot on request: use clusterd node reboot")
	}

	if err := r.Validate(); err != nil {
		return api.Errorf(api.Invalid, "invalid request: %s", err)
	}

	return nil
}

// Dir is the directory that a daemon shares with its helper. Only root may be able to replace the directory itself.
type Dir string

// RequestPath returns the file for which systemd waits.
func (d Dir) RequestPath() string { return filepath.Join(string(d), "maintenance-request.json") }

func (d Dir) resultPath() string { return filepath.Join(string(d), "maintenance-result.json") }
func (d Dir) lockPath() string   { return filepath.Join(string(d), "maintenance.lock") }
func (d Dir) startPath() string  { return filepath.Join(string(d), "maintenance-start") }

// ReadRequest returns the waiting request without checking it, or an error that wraps os.ErrNotExist.
func (d Dir) ReadRequest() (request Request, err error) {
	err = readJSON(d.RequestPath(), &request)
	return request, err
}

// WriteResult replaces the progress that the daemon reports. Other users cannot read it, because it can quote the
// journal.
func (d Dir) WriteResult(result api.MaintenanceStatus) error {
	data, err := json.Marshal(result)
	if err != nil {
		return fmt.Errorf("encode the result: %w", err)
	}

	file, err := atomicfile.Create(d.resultPath())
	if err != nil {
		return err
	}
	defer file.Discard()

	if _, err := file.Write(data); err != nil {
		return err
	}

	if err := d.giveToDaemon(file.File); err != nil {
		return err
	}

	return file.Commit()
}

// ReadStart returns a text that changes with each start of the daemon, or "" if there is none.
func (d Dir) ReadStart() string {
	data, _ := readFile(d.startPath()) // a start that cannot be read counts as none
	return string(data)
}

// readJSON decodes a file. Its errors never quote the file, because root may read it for another user.
func readJSON(path string, into any) error {
	data, err := readFile(path)
	if err != nil {
		return err
	}

	if json.Unmarshal(data, into) != nil {
		return fmt.Errorf("%s is damaged", path)
	}

	return nil
}

// readFile returns the first maxFile bytes of a regular file.
func readFile(path string) ([]byte, error) {
	file, err := openRegular(path, os.O_RDONLY)
	if err != nil {
		return nil, err
	}
	defer file.Close()

	return io.ReadAll(io.LimitReader(file, maxFile))
}

// openRegular opens a regular file. It follows no link, and does not wait for the writer of a pipe.
func openRegular(path string, flags int) (*os.File, error) {
	file, err := os.OpenFile(path, flags|untrustedFlags, 0o600)
	if err != nil {
		return nil, err
	}

	if info, err := file.Stat(); err != nil || !info.Mode().IsRegular() {
		_ = file.Close()
		return nil, fmt.Errorf("%s is not a regular file", path)
	}

	return file, nil
}
