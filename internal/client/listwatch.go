package client

import (
	"cmp"
	"context"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// Handlers receive the results of ListAndWatch. They are called one at a time.
type Handlers[O api.Any] struct {
	Listed  func(all []O, revision int64) // replaces everything that was received before
	Changed func(api.WatchEvent[O])       // a put, delete or bookmark
	// a request failed and will be repeated, as in Retry; lists and watches back off separately
	Failed func(err error, first bool)
}

// ListAndWatch lists the matching objects of all namespaces and watches them, until ctx ends. After
// a broken watch it continues at the last revision. If the server no longer has that revision,
// it lists the objects again.
func (k *Kind[O]) ListAndWatch(ctx context.Context, filter Filter, f Handlers[O]) {
	Retry(ctx, func(ctx context.Context) error {
		items, revision, err := k.List(ctx, "", filter)
		if err != nil {
			return err
		}

		f.Listed(items, revision)

		return k.KeepWatching(ctx, filter, revision, f)
	}, f.Failed)
}

// KeepWatching watches the matching objects of all namespaces after the revision from, and resumes
// broken watches. It returns an api.Gone error if the server no longer has the last revision, and
// otherwise the error of ctx. It does not call f.Listed.
func (k *Kind[O]) KeepWatching(ctx context.Context, filter Filter, from int64, f Handlers[O]) error {
	var gone error
	Retry(ctx, func(ctx context.Context) error {
		for ev, err := range k.Watch(ctx, "", filter, from) {
			if api.Is(err, api.Gone) {
				gone = err
				return nil
			}

			if err != nil {
				return err
			}

			from = max(from, ev.ResumeFrom())
			f.Changed(ev)
		}

		return nil
	}, f.Failed)

	return cmp.Or(gone, ctx.Err())
}
