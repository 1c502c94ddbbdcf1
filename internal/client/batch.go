package client

import (
	"context"
	"fmt"
	"net/http"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Batch applies all writes in one transaction, or none. The fields of the error name the
// failed writes as writes[i].
func (c *Client) Batch(ctx context.Context, writes []api.BatchWrite) (revision int64, err error) {
	return c.BatchIf(ctx, nil, writes)
}

// BatchIf is Batch with preconditions. If one of them fails, the error has the code
// api.Precondition.
func (c *Client) BatchIf(
	ctx context.Context, preconditions []api.BatchPrecondition, writes []api.BatchWrite,
) (revision int64, err error) {
	if len(writes) > api.MaxBatchWrites {
		return 0, fmt.Errorf("batch has %d writes, at most %d are allowed", len(writes), api.MaxBatchWrites)
	}

	var out api.BatchAnswer
	err = c.Call(ctx, http.MethodPost, "/v1/batch", nil, api.Batch{Preconditions: preconditions, Writes: writes}, &out)

	return out.Revision, err
}
