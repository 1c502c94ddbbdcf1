package maintenance

import (
	"crypto/rand"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/daemon"
	"github.com/clusterd/terraform-provider-clusterd/internal/disk/atomicfile"
)

// Queue passes a daemon's requests for an installation or a reboot to its helper, a systemd service that runs as root.
// They communicate through files. The queue has room for one request. A nil Queue, which a simulated daemon has,
// refuses Submit and ReadStatus.
type Queue struct {
	daemon Daemon
	dir    Dir

	submitting sync.Mutex
	admitting  atomic.Pointer[Request] // the request that Submit has not written yet
}

// NewQueue returns the queue of a daemon, whose helper watches dir.
func NewQueue(daemon Daemon, dir string) *Queue { return &Queue{daemon: daemon, dir: Dir(dir)} }

// RecordStart tells the helper that the daemon has started. Without it, an installation is rolled back. The text is
// random because the helper recognizes a start by a change of the file's content.
func (q *Queue) RecordStart() error {
	return atomicfile.WriteVolatile(q.dir.startPath(), []byte(rand.Text()))
}

// Submit hands a request to the helper, unless admit returns an error. The request is pending while admit runs.
// Submit does nothing if the request is the last one again, and returns api.Conflict if another has not ended.
func (q *Queue) Submit(request Request, admit func() error) error {
	if q == nil {
		return newUnsupportedError()
	}

	if err := request.Check(q.daemon); err != nil {
		return err
	}

	q.submitting.Lock()
	defer q.submitting.Unlock()

	last, err := q.ReadStatus()

	switch {
	case err != nil:
		return err
	case last.Request.ID == request.ID:
		return nil
	case last.IsBusy():
		return api.Errorf(api.Conflict, "the machine is busy with the request %q: try again later", last.Request)
	}

	// A server's admit checks that the other servers are idle. Reporting the request as pending first ensures that of
	// two servers that are asked at the same time, at least one refuses.
	q.admitting.Store(&request)
	defer q.admitting.Store(nil)

	if err := admit(); err != nil {
		return err
	}

	request.CreatedAt = time.Now()

	data, err := json.Marshal(request)
	if err != nil {
		return fmt.Errorf("encode the request: %w", err)
	}

	if err := atomicfile.WriteVolatile(q.dir.RequestPath(), data); err != nil {
		return api.Errorf(api.Conflict, "the request cannot be saved: %s", err)
	}

	return nil
}

// ReadStatus returns the last request and its progress.
func (q *Queue) ReadStatus() (api.MaintenanceStatus, error) {
	if q == nil {
		return api.MaintenanceStatus{}, newUnsupportedError()
	}

	status := q.readProgress()
	status.Version = daemon.Version()

	return status, nil
}

// readProgress looks for the request in memory, in the request file and in the result file. A request moves through
// them in that order, so it cannot be missed while it moves.
func (q *Queue) readProgress() api.MaintenanceStatus {
	if request := q.admitting.Load(); request != nil {
		return q.describePending(*request)
	}

	request, err := q.dir.ReadRequest()
	result := q.readResult()

	switch {
	case err != nil || result.Request.ID == request.ID:
		// No readable request waits (usually there is no file), or the helper has already taken it up.
		return result
	case request.IsExpired(time.Now()):
		return api.MaintenanceStatus{
			Request: request.MaintenanceRequest,
			Phase:   api.MaintenanceRefused,
			Message: fmt.Sprintf("%[1]s.service did not start within %[2]s: on the machine, run "+
				"systemctl restart %[1]s.path, and check that systemctl cat %[1]s.path names %[3]s",
				q.daemon.HelperUnit(), RequestTTL, q.dir.RequestPath()),
		}
	}

	return q.describePending(request)
}

func (q *Queue) describePending(request Request) api.MaintenanceStatus {
	return api.MaintenanceStatus{
		Request: request.MaintenanceRequest,
		Phase:   api.MaintenancePending,
		Message: "starting " + q.daemon.HelperUnit() + ".service",
	}
}

// readResult returns what the helper has written last. A request whose helper has died has failed.
func (q *Queue) readResult() (result api.MaintenanceStatus) {
	wasUnlocked := q.dir.isUnlocked()

	err := readJSON(q.dir.resultPath(), &result)
	if errors.Is(err, os.ErrNotExist) {
		return result
	}

	if err != nil {
		return api.MaintenanceStatus{Message: err.Error()}
	}

	// The helper holds the lock while it runs. It has died only if the lock was free both before and after the read: a
	// single look could miss a helper that has just started, or has just ended normally.
	if result.IsBusy() && wasUnlocked && q.dir.isUnlocked() {
		result.Phase = api.MaintenanceFailed
		result.Message = fmt.Sprintf("%s.service was interrupted at the step %q: "+
			"on the machine, run dpkg --configure -a", q.daemon.HelperUnit(), result.Message)
	}

	return result
}

func newUnsupportedError() error {
	return api.Errorf(api.NotFound, "this process is simulated: it has no machine to upgrade or reboot")
}
