package apiserver

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/auth"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
)

// reviewInterval is the interval at which the server reviews its open streams. A stream whose
// caller has lost access ends within this time. Thousands of nodes have several streams each, so
// one timer for all is cheaper than a timer for each.
const reviewInterval = 5 * time.Second

// reviewStreams sends bookmarks to watches and ends streams without permission, until ctx ends.
func reviewStreams(ctx context.Context, cache *state.Cache, connections *auth.Connections) {
	for {
		state.Pause(ctx, reviewInterval)

		if ctx.Err() != nil {
			return
		}

		cache.ScheduleBookmarks()
		connections.Review()
	}
}
