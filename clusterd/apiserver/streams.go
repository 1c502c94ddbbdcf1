package apiserver

import (
	"context"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// reviewInterval is the interval at which the server reviews its open streams. A stream whose
// caller has lost access ends within this time. Thousands of nodes have several streams each, so
// one timer for all is cheaper than a timer for each.
const reviewInterval = 5 * time.Second

// reviewStreams sends bookmarks to watches, expires their history, and ends streams without permission,
// until ctx ends.
func (s *Server) reviewStreams(ctx context.Context) {
	for {
		if err := wait.Sleep(ctx, reviewInterval); err != nil {
			return
		}

		s.cache.ScheduleBookmarks()
		s.cache.ExpireHistory()
		s.connections.Review()
	}
}
