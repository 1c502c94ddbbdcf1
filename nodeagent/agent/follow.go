package agent

import (
	"context"
	"maps"
	"slices"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// follow calls setAll with all objects that match and the revision of that list, and then change for each
// change, until ctx ends.
func follow[O api.Any](ctx context.Context, c *client.Client, k *api.Kind[O], filter client.Filter, log hclog.Logger,
	setAll func([]O, int64), change func(api.WatchEvent[O])) {
	// It returns only when ctx ends.
	_ = client.ListAndWatch(ctx, client.Of(c, k), "", filter, client.Handlers[O]{
		Listed:  setAll,
		Changed: change,
		Failed:  logRetries(log.With("kind", k.Plural), "objects not followed"),
	})
}

// followAll calls changed with all objects that match, in no order, at first and after each change,
// until ctx ends. The slice belongs to the callee.
func followAll[O api.Any](
	ctx context.Context, c *client.Client, k *api.Kind[O], filter client.Filter, log hclog.Logger, changed func([]O),
) {
	objects := map[api.Ref]O{}

	notify := func() {
		all := make([]O, 0, len(objects)) // one allocation: every node gets every change of every node
		changed(slices.AppendSeq(all, maps.Values(objects)))
	}

	setAll := func(all []O, _ int64) {
		clear(objects)

		for _, object := range all {
			objects[object.Ref()] = object
		}

		notify()
	}

	follow(ctx, c, k, filter, log, setAll, func(event api.WatchEvent[O]) {
		switch event.Type {
		case api.EventPut:
			objects[event.Object.Ref()] = event.Object
		case api.EventDelete:
			delete(objects, event.Object.Ref())
		default:
			return
		}

		notify()
	})
}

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
