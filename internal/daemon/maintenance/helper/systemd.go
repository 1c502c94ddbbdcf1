package helper

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// watchDaemon waits until the daemon has recorded a start after previousStart, and has then run for healthyFor.
// It needs no other machine, so an outage of the network causes no rollback.
func (j *job) watchDaemon(ctx context.Context, previousStart string) error {
	// Installing the package restarts a running daemon, but does not start a stopped one.
	if _, err := j.execute(ctx, "systemctl", "start", j.serviceName()); err != nil {
		return err
	}

	invocation, err := j.readInvocation(ctx)
	if err != nil {
		return err
	}

	start := previousStart
	since := time.Now()
	restarts := -1 // -1 until the daemon records its first start, which is not a restart

	for {
		if err := wait.Sleep(ctx, j.healthyFor/10); err != nil {
			return err
		}

		if err := j.checkInvocation(ctx, invocation); err != nil {
			return err
		}

		// systemd does not see every restart: on a node, the service is a supervisor that restarts the agent itself. So
		// count the starts that the daemon records.
		if latest := j.shared.ReadStart(); latest != start {
			start = latest
			since = time.Now()
			restarts++
		}

		switch {
		case restarts >= maxRestarts:
			return fmt.Errorf("it has restarted %d times", restarts)
		case restarts < 0 && time.Since(since) > j.startTimeout:
			return fmt.Errorf("it has not completed its start within %s", j.startTimeout)
		case restarts >= 0 && time.Since(since) > j.healthyFor:
			return nil
		}
	}
}

// maxRestarts is the number of restarts that count as a crash loop. The first may be the end of the previous version.
const maxRestarts = 2

func (j *job) serviceName() string { return string(j.daemon) + ".service" }

// checkInvocation returns an error if the service has ended since it had this invocation ID.
func (j *job) checkInvocation(ctx context.Context, want string) error {
	invocation, err := j.readInvocation(ctx)
	if err == nil && invocation != want {
		return errors.New("it has ended, and systemd has restarted it")
	}

	return err
}

// readInvocation returns systemd's ID of the current run of the daemon, or an error if it does not run.
func (j *job) readInvocation(ctx context.Context) (string, error) {
	out, err := j.execute(ctx, "systemctl", "show", "--property=ActiveState,InvocationID", j.serviceName())
	if err != nil {
		return "", err
	}

	properties := map[string]string{}

	for _, line := range strings.Fields(out) {
		name, value, _ := strings.Cut(line, "=")
		properties[name] = value
	}

	if state := properties["ActiveState"]; state != "active" {
		return "", fmt.Errorf("it has ended, and its service is %s", state)
	}

	return properties["InvocationID"], nil
}

// readJournal returns the end of the daemon's log as an appendix to a message, or "" if there is none.
func (j *job) readJournal(ctx context.Context) string {
	out, err := j.execute(ctx, "journalctl", "--unit", j.serviceName(), "--lines=10", "--output=cat", "--quiet")
	if err != nil || out == "" {
		return ""
	}

	return ". Its log ends with:" + quoteEnd(out)
}
