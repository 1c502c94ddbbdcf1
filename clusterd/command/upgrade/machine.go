// Package upgrade has the commands that work on one machine at a time, and wait until it is healthy again:
// clusterd upgrade and clusterd node reboot. They keep no state of their own, so running them again resumes them.
package upgrade

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net/http"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/command/cli"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// conflictTimeout is how long a machine may refuse a request because it or another server is busy or down.
const conflictTimeout = time.Minute

// machine is a server or a node.
type machine struct {
	isServer bool
	name     string
}

func serverNamed(name string) machine { return machine{isServer: true, name: name} }
func nodeNamed(name string) machine   { return machine{name: name} }

func (m machine) String() string {
	if m.isServer {
		return api.Servers.Ref("", m.name).String()
	}

	return api.Nodes.Ref("", m.name).String()
}

func (m machine) getMaintenancePath() string {
	if m.isServer {
		return client.Path(api.Servers.Info(), "", m.name) + "/maintenance"
	}

	return client.Path(api.Nodes.Info(), "", m.name) + "/maintenance"
}

// operator has what both commands need to work on machines.
type operator struct {
	*cli.Env

	client *client.Client
}

// retry calls do until it succeeds or fails for good.
func (o operator) retry(ctx context.Context, do func(context.Context) error) error {
	return o.Await(ctx, func(ctx context.Context) (string, error) { return "", do(ctx) })
}

func (o operator) fetchStatus(ctx context.Context, m machine) (status api.MaintenanceStatus, err error) {
	err = o.client.Call(ctx, http.MethodGet, m.getMaintenancePath(), nil, nil, &status)
	return status, err
}

// peekStatus is fetchStatus for a machine that need not answer. It then returns the zero value.
func (o operator) peekStatus(ctx context.Context, m machine) api.MaintenanceStatus {
	// Callers poll with cli.CallTimeout. A machine that hangs must leave them time for their other requests.
	ctx, cancel := context.WithTimeout(ctx, cli.CallTimeout/3)
	defer cancel()

	status, err := o.fetchStatus(ctx, m)
	if err != nil {
		return api.MaintenanceStatus{}
	}

	return status
}

var errResultLost = errors.New("the result is lost, because the machine has rebooted or got another request")

// task sends one request to a machine, and polls the machine's status until the request has ended.
//
// A machine works on one request at a time, and refuses others with a conflict. Its status shows only the last request,
// and it ignores a repetition of that request's ID. If the machine is already busy with the same action and version
// under another ID, the task follows that request instead of sending its own.
type task struct {
	operator

	machine machine
	request api.MaintenanceRequest

	followedID    string    // ID of the request whose result is awaited
	mayHaveSent   bool      // the machine may have the request, and has not refused it
	isAccepted    bool      // the machine has confirmed that it got the request
	lastStep      string    // last progress message, shown while the machine does not answer
	firstConflict time.Time // start of conflictTimeout
}

func (o operator) newTask(m machine, request api.MaintenanceRequest) *task {
	request.ID = rand.Text()
	return &task{operator: o, machine: m, request: request, followedID: request.ID}
}

// advance is a cli.Condition: it returns what is still awaited, or "" once the machine has carried out the request.
// After a failure, the error has the machine's own message. A machine that does not answer is awaited: it restarts, or
// is going back to its previous version.
func (t *task) advance(ctx context.Context) (string, error) {
	status, err := t.fetchStatus(ctx, t.machine)

	switch {
	case cli.IsTransient(err) && t.lastStep != "":
		return fmt.Sprintf("%s to answer again; its last step was: %s", t.machine, t.lastStep), nil
	case cli.IsTransient(err):
		return fmt.Sprintf("%s to answer: %s", t.machine, err), nil
	case err != nil:
		return "", err
	}

	isSame := status.Request.Action == t.request.Action && status.Request.Version == t.request.Version
	// An interrupted run, or another person, has made this request under another ID.
	if isSame && status.IsBusy() {
		t.followedID = status.Request.ID
	}

	switch {
	case status.Request.ID == t.followedID:
		return t.judge(status)
	// Another request has installed the version already, so there is nothing left to do.
	case t.request.Action == api.MaintenanceInstall && hasVersion(status, t.request.Version):
		return "", nil
	// The machine had the request, and no longer knows it. It may have carried it out, so do not send it again.
	case t.isAccepted && !isSame:
		return "", errResultLost
	}

	// The request was not accepted yet, or an equal one has taken its place and has ended.
	return t.submit(ctx)
}

// judge is advance for the status of the followed request.
func (t *task) judge(status api.MaintenanceStatus) (string, error) {
	switch status.Phase {
	case api.MaintenancePending, api.MaintenanceRunning:
		t.lastStep = status.Message
		return fmt.Sprintf("%s: %s", t.machine, status.Message), nil
	case api.MaintenanceDone:
		return "", nil
	case api.MaintenanceRefused:
		t.mayHaveSent = false
		return "", fmt.Errorf("%s\nThe machine is unchanged", status.Message)
	}

	return "", errors.New(status.Message)
}

func (t *task) submit(ctx context.Context) (string, error) {
	var status api.MaintenanceStatus

	// mayHaveSent keeps a reboot from cancelling the drain of a node that may go down. It is set before the call,
	// because the request may arrive although its response is lost.
	t.mayHaveSent = true
	err := t.client.Call(ctx, http.MethodPost, t.machine.getMaintenancePath(), nil, t.request, &status)

	switch {
	case err == nil:
		t.isAccepted = true
		t.followedID = t.request.ID

		return t.judge(status)
	case !api.Is(err, api.Conflict):
		return "", err
	// A conflict is retried until conflictTimeout, and only then counts as a refusal.
	case t.firstConflict.IsZero():
		t.firstConflict = time.Now()
	case time.Since(t.firstConflict) > conflictTimeout:
		t.mayHaveSent = false
		return "", err
	}

	return fmt.Sprintf("%s to accept the request: %s", t.machine, err), nil
}

// checkServer is the condition that a server has its place in the cluster, reads the store, and will not restart.
func (o operator) checkServer(ctx context.Context, server *api.Server) (string, error) {
	m := serverNamed(server.Meta.Name)
	if role := server.Status.Role; role == api.ServerDead || role == api.ServerJoining {
		return fmt.Sprintf("%s, which is %s", m, role), nil
	}

	status, err := o.fetchStatus(ctx, m)

	switch {
	case cli.IsTransient(err):
		return fmt.Sprintf("%s to answer: %s", m, err), nil
	case err == nil && status.IsBusy():
		return describeBusy(m, status), nil
	}

	return "", err
}

// describeBusy returns what is awaited of a machine that carries out a request.
func describeBusy(m machine, status api.MaintenanceStatus) string {
	return fmt.Sprintf("%s, which is busy with the request %q", m, status.Request)
}

// describeUnready returns what is awaited of a node that is not ready, or "".
func describeUnready(node *api.Node) string {
	health := node.Status.Health
	if health.Schedulable() {
		return ""
	}

	text := fmt.Sprintf("%s to be ready: it is %s", node.Ref(), health.Verdict)
	if health.Message != "" {
		text += ": " + health.Message
	}

	return text
}
