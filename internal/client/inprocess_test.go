package client

import (
	"context"
	"fmt"
	"net/http"
	"testing"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/test/testkit"
)

// collectEvents returns the events of a watch of apps, and the error that ended it.
func collectEvents(ctx context.Context, h http.HandlerFunc) (events []api.WatchEvent[*api.App], end error) {
	for ev, err := range Watch(ctx, Of(InProcess(h), api.Apps), "", nil, 1) {
		if err != nil {
			return events, err
		}

		events = append(events, ev)
	}

	return events, nil
}

// TestWatchEncodedInProcess checks a handler in the same process that writes JSON.
func TestWatchEncodedInProcess(t *testing.T) {
	events, err := collectEvents(t.Context(), func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"type":"put","revision":3,"object":{"kind":"App","meta":{"name":"web"}}}`+"\n")
	})
	if !api.Is(err, api.Unready) || len(events) != 1 || events[0].Object.Meta.Name != "web" {
		t.Errorf("got %+v and %v, want app web and the end of the watch", events, err)
	}
}

// TestClosedWatchDoesNotBlockHandler checks that a handler can finish after its client has
// gone.
func TestClosedWatchDoesNotBlockHandler(t *testing.T) {
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	_, err := collectEvents(ctx, func(w http.ResponseWriter, _ *http.Request) {
		for {
			if _, err := fmt.Fprintln(w, `{"type":"bookmark","revision":3}`); err != nil {
				ended <- err
				return
			}

			cancel()
		}
	})

	writeErr := testkit.Receive(t, "the handler ends", ended)
	if writeErr == nil || err == nil {
		t.Errorf("the handler ended with %v and the watch with %v, want two errors", writeErr, err)
	}
}
