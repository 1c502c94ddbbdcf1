package client

import (
	"context"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Handlers receive the results of ListAndWatch. They are called one at a time.
type Handlers[O api.Any] struct {
	Listed  func(all []O, revision int64) // replaces everything that was received before
	Changed func(api.WatchEvent[O])       // a put, delete or bookmark
	Failed  func(err error, first bool)   // a request failed and will be repeated, as in Retry
}

// ListAndWatch lists the matching objects of all namespaces and watches them, until ctx ends. After
// a broken watch it continues at the last revision. If the server no longer has that revision,
// it lists the objects again.
func (k *Kind[O]) ListAndWatch(ctx context.Context, filter Filter, f Handlers[O]) {
	listed, from := false, int64(0)
	Retry(ctx, func(ctx context.Context) error {
		if !listed {
			items, revision, err := k.List(ctx, "", filter)
			if err != nil {
				return err
			}
			f.Listed(items, revision)
			listed, from = true, revision
		}
		for ev, err := range k.Watch(ctx, "", filter, from) {
			if err != nil {
				listed = !api.Is(err, api.Gone)
				return err
			}
			from = max(from, ev.ResumeFrom())
			f.Changed(ev)
		}
		return nil
	}, f.Failed)
}
