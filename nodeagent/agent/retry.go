package agent

import (
	"context"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// retryUntilDone calls do until it succeeds or ctx ends, and logs message after failures.
func retryUntilDone(ctx context.Context, log hclog.Logger, message string, do func(context.Context) error) {
	client.Retry(ctx, do, logRetries(log, message))
}

// logRetries returns a function that logs failed requests. If the node was deleted, its
// requests are rejected until a person intervenes, so that is logged as an error.
func logRetries(log hclog.Logger, message string) func(err error, first bool) {
	return func(err error, first bool) {
		level := hclog.Debug
		if first && api.Is(err, api.Unauthenticated) {
			level = hclog.Error
		}

		log.Log(level, message+"; retrying", "error", err)
	}
}
