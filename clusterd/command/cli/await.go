package cli

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

const (
	pollInterval = time.Second
	// CallTimeout limits one request, so that a machine that hangs does not hold up the command in silence.
	CallTimeout = 30 * time.Second
)

// Condition returns what is still awaited, such as "node/w1 to be ready", or "" once it holds.
type Condition func(ctx context.Context) (waitingFor string, err error)

// Await polls until a condition holds, and shows what it waits for. It retries the transient errors of the API,
// because servers and nodes restart meanwhile. At the deadline of ctx, its error names what was awaited.
func (e *Env) Await(ctx context.Context, check Condition) error {
	defer e.SetWaiting("")

	last := errors.New("the cluster") // an error, so that the exit code can tell an outage from a slow result

	for {
		call, cancel := context.WithTimeout(ctx, CallTimeout)
		waitingFor, err := check(call)

		cancel()

		switch {
		case err == nil && waitingFor == "":
			return nil
		// The check was cut off. Keep the last reason for the error below.
		case ctx.Err() != nil:
		case err == nil:
			last = errors.New(waitingFor)
		case IsTransient(err):
			last = fmt.Errorf("the cluster: %w", err)
		default:
			return err
		}

		e.SetWaiting(last.Error())

		err = wait.Sleep(ctx, pollInterval)
		if errors.Is(err, context.DeadlineExceeded) {
			return fmt.Errorf("--timeout has passed while waiting for %w", last)
		}

		if err != nil {
			return err
		}
	}
}

// IsTransient reports whether err is a call of the API that may succeed later.
func IsTransient(err error) bool {
	_, isOfAPI := errors.AsType[*api.Error](err)
	if isOfAPI {
		return api.IsTransient(err)
	}

	return errors.Is(err, context.DeadlineExceeded)
}
