package stream

import (
	"context"
	"iter"
	"maps"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
)

// Batch leads from the previous batch to a revision of the store.
type Batch struct {
	Revision int64
	// IsComplete is true if the batch has a put for each object that exists. It then replaces all earlier batches.
	IsComplete bool

	events     map[string][]Event // by topic
	unreadable []unreadableObject
}

// HasChanged reports whether the batch has an event of a topic.
func (b *Batch) HasChanged(topic nodestream.Topic) bool { return len(b.events[topic.Name]) > 0 }

// Events yields the puts and deletes of a topic, whose objects have the type O. Their revision is 0: a batch may
// leave out earlier versions, so only its own revision says which changes a subscriber has.
func Events[O api.Any](b *Batch, topic nodestream.Topic) iter.Seq[api.WatchEvent[O]] {
	return func(yield func(api.WatchEvent[O]) bool) {
		for _, event := range b.events[topic.Name] {
			if !yield(api.WatchEvent[O]{Type: event.Type, Object: event.Object.(O)}) {
				return
			}
		}
	}
}

// Objects returns all objects of a topic from a complete batch.
func Objects[O api.Any](b *Batch, topic nodestream.Topic) []O {
	all := make([]O, 0, len(b.events[topic.Name]))
	for event := range Events[O](b, topic) {
		all = append(all, event.Object)
	}

	return all
}

// maxQueued is how many batches may wait for one subscriber. Beyond that the stream waits, instead of filling the
// memory of the node.
const maxQueued = 1024

// Subscription receives the batches that change some topics.
type Subscription struct {
	// HandlesUnreadable says that the subscriber keeps what belongs to the objects in Batch.ListUnreadable. Otherwise
	// it gets no list that lacks one. Set it before Run.
	HandlesUnreadable bool

	topics    []nodestream.Topic
	batches   chan *Batch
	lost      wait.Signal
	isWaiting bool // it has not got the last list, so it gets no changes; belongs to the goroutine of Run
}

// Subscribe returns a subscription, which the caller must follow. Call it before Run.
func (s *Stream) Subscribe(topics ...nodestream.Topic) *Subscription {
	sub := &Subscription{topics: topics, batches: make(chan *Batch, maxQueued), lost: wait.NewSignal()}
	s.subscriptions = append(s.subscriptions, sub)

	for _, topic := range topics {
		s.topics[topic.Name] = topic
	}

	return sub
}

// Follow calls handle with each batch until ctx ends. The first one is complete. It calls lost, which may be nil,
// when the stream has broken and all its batches were handled.
func (s *Subscription) Follow(ctx context.Context, handle func(*Batch), lost func()) {
	for {
		select {
		case <-ctx.Done():
			return
		case batch := <-s.batches:
			handle(batch)
		case <-s.lost:
			for len(s.batches) > 0 {
				handle(<-s.batches)
			}

			if lost != nil {
				lost()
			}
		}
	}
}

// FollowEach follows a subscription of one topic. It calls setAll with the objects and the revision of each complete
// batch, and change with each event of the others.
func FollowEach[O api.Any](
	ctx context.Context, s *Subscription, setAll func([]O, int64), change func(api.WatchEvent[O]),
) {
	s.Follow(ctx, func(b *Batch) {
		if b.IsComplete {
			setAll(Objects[O](b, s.topics[0]), b.Revision)
			return
		}

		for event := range Events[O](b, s.topics[0]) {
			change(event)
		}
	}, nil)
}

// FollowAll follows a subscription of one topic. It calls changed after each batch, with all objects in no order.
// The slice belongs to the callee.
func FollowAll[O api.Any](ctx context.Context, s *Subscription, changed func([]O)) {
	objects := map[api.Ref]O{}

	s.Follow(ctx, func(b *Batch) {
		if b.IsComplete {
			clear(objects)
		}

		for event := range Events[O](b, s.topics[0]) {
			objects[event.Object.Ref()] = event.Object
			if event.Type == api.EventDelete {
				delete(objects, event.Object.Ref())
			}
		}

		changed(slices.AppendSeq(make([]O, 0, len(objects)), maps.Values(objects)))
	}, nil)
}
