//go:build unix

package maintenance

import (
	"errors"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func newInstall(id, version string) Request {
	return Request{MaintenanceRequest: api.MaintenanceRequest{ID: id, Action: api.MaintenanceInstall, Version: version}}
}

func admitAll() error { return nil }

func wantPhase(t *testing.T, q *Queue, phase api.MaintenancePhase, text string) {
	t.Helper()

	status, err := q.ReadStatus()
	if err != nil || status.Phase != phase || !strings.Contains(status.Message, text) {
		t.Errorf("got %+v, %v, want phase %q with %q", status, err, phase, text)
	}
}

func TestQueueTakesOneRequestUntilItExpires(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q := NewQueue(Node, t.TempDir())

		for range 2 {
			if err := q.Submit(newInstall("a", "1.0.0"), admitAll); err != nil {
				t.Fatal(err)
			}
		}

		if err := q.Submit(newInstall("b", "2.0.0"), admitAll); !api.Is(err, api.Conflict) {
			t.Errorf("second request: got %v, want a conflict", err)
		}

		time.Sleep(RequestTTL + time.Second)
		wantPhase(t, q, api.MaintenanceRefused, "systemctl restart nodeagent-maintenance.path")

		if err := q.Submit(newInstall("b", "2.0.0"), admitAll); err != nil {
			t.Errorf("request after the expiry: got %v, want no error", err)
		}
	})
}

func TestRequestIsPendingWhileItIsAdmitted(t *testing.T) {
	q := NewQueue(Server, t.TempDir())
	refusal := errors.New("refused")

	err := q.Submit(newInstall("a", "1.0.0"), func() error {
		wantPhase(t, q, api.MaintenancePending, "")
		return refusal
	})
	if !errors.Is(err, refusal) {
		t.Errorf("got %v, want %v", err, refusal)
	}

	wantPhase(t, q, "", "")
}

func TestRequestFailsWithItsHelper(t *testing.T) {
	q := NewQueue(Server, t.TempDir())

	unlock, err := q.dir.Lock()
	if err != nil {
		t.Fatal(err)
	}

	if err := q.dir.WriteResult(
		api.MaintenanceStatus{Phase: api.MaintenanceRunning, Message: "installing"},
	); err != nil {
		t.Fatal(err)
	}

	wantPhase(t, q, api.MaintenanceRunning, "installing")
	unlock()
	wantPhase(t, q, api.MaintenanceFailed, "dpkg --configure -a")
}

func TestInvalidRequestsAreNotSaved(t *testing.T) {
	q := NewQueue(Server, t.TempDir())
	requests := []Request{
		newInstall("", "1.0.0"),
		{MaintenanceRequest: api.MaintenanceRequest{ID: "a", Action: "remove"}},
		{MaintenanceRequest: api.MaintenanceRequest{ID: "a", Action: api.MaintenanceReboot, BootID: "b"}},
	}

	// A suffix makes apt remove a package, or select a release.
	for _, version := range []string{"", "1.0", "1.0.0-", "1.0.0+", "1.0.0/sid", "1.0.0 bash", "1.0.0\n", "-o=a", "1.*"} {
		requests = append(requests, newInstall("a", version))
	}

	for _, request := range requests {
		if err := q.Submit(request, admitAll); !api.Is(err, api.Invalid) {
			t.Errorf("%+v: got %v, want it to be invalid", request, err)
		}
	}

	if _, err := q.dir.ReadRequest(); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("reading the request: got %v, want that there is none", err)
	}
}
