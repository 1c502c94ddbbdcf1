// Package stream is a node's end of the stream of objects, see package nodestream. It also acknowledges the
// endpoints that the node has applied.
//
// Invariants:
//   - A subscriber gets whole batches in order. Each ends in a state that the store has had.
//   - Each subscriber runs in its own goroutine, so a slow one delays the others only after maxQueued batches.
//   - A broken stream resumes at its last batch. The node lists again only if the server lacks the changes since.
//   - An object that this version cannot decode never counts as deleted, and delays no other topic.
package stream

import (
	"bufio"
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/dedupe"
)

// A topic is a set of objects of one kind, to which a part of the agent subscribes. A batch has the events up to the
// next bookmark, which is a line with the revision of the store that they lead to.

// Event is one line of the stream. Subscribers share its object, and must not change it.
type Event = api.WatchEvent[api.Any]

// Stream passes the objects that a node follows to its subscribers. Use New.
type Stream struct {
	// Decode decodes a put or delete. Simulated nodes replace it before Run, to share their objects.
	Decode func(topic nodestream.Topic, line []byte) (Event, error)
	// UnknownChanged gets a signal when the result of DescribeUnknown or DescribeUnreadable has changed. It may be nil.
	// Set it before Run.
	UnknownChanged wait.Signal

	client *client.Client
	path   string
	log    hclog.Logger

	topics        map[string]nodestream.Topic // those with a subscriber, by name
	subscriptions []*Subscription
	revision      int64 // of the last batch; 0 if the node has to list
	isConnected   atomic.Bool

	unknown     map[string]string // for each object with an unknown field, by its reference: a sentence about it
	description atomic.Value      // string: the first sentence in unknown

	unreadable     map[api.Ref]unreadableObject
	unreadableText atomic.Value // string: the result of DescribeUnreadable
}

// New returns the stream of a node. It sends no request until Run.
func New(c *client.Client, node string, log hclog.Logger) *Stream {
	return &Stream{
		Decode: DecodeEvent,
		client: c,
		path:   client.Path(api.Nodes.Info(), "", node) + "/objects",
		log:    log,
		topics: map[string]nodestream.Topic{},

		unknown:    map[string]string{},
		unreadable: map[api.Ref]unreadableObject{},
	}
}

// Run follows the objects until ctx ends, and then returns nil.
func (s *Stream) Run(ctx context.Context) error {
	client.Retry(ctx, s.follow, func(err error, isFirst bool) {
		level := hclog.Debug

		switch {
		case isFirst && api.Is(err, api.Unauthenticated): // a deleted node is rejected until a person intervenes
			level = hclog.Error
		case isFirst:
			level = hclog.Warn
		}

		s.log.Log(level, "watch ended; retrying", "error", err)

		for _, sub := range s.subscriptions {
			sub.lost.Notify()
		}
	})

	return nil
}

// IsConnected reports whether a server sends the objects. One without a quorum does not.
func (s *Stream) IsConnected() bool { return s.isConnected.Load() }

// follow watches until the first error. It lists first if it cannot resume.
func (s *Stream) follow(ctx context.Context) error {
	if s.revision != 0 {
		if err := s.read(ctx); !api.Is(err, api.Gone) {
			return err
		}

		s.revision = 0
	}

	// The first read lists, which sets the revision. The second one watches from there.
	if err := s.read(ctx); err != nil {
		return err
	}

	return s.read(ctx)
}

// Bounds of the buffer for one line. The store accepts no object of that size.
const (
	minLineBuffer = 32 << 10
	maxLineBuffer = 16 << 20
)

// read lists if the stream has no revision, and otherwise watches. Only a list ends without an error.
func (s *Stream) read(ctx context.Context) error {
	isList := s.revision == 0

	req := client.Request{Method: http.MethodGet, Path: s.path}
	if !isList {
		req.Query = url.Values{"watch": {"true"}, "from": {strconv.FormatInt(s.revision, 10)}}
	}

	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	resp, err := s.client.Do(ctx, req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()

	s.isConnected.Store(true)
	defer s.isConnected.Store(false)

	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(make([]byte, minLineBuffer), maxLineBuffer)

	for {
		batch, err := s.readBatch(lines)
		if err != nil {
			return err
		}

		if !isList && s.endsUnreadable(batch) {
			s.revision = 0
			return api.Errorf(api.Gone, "an unreadable object has changed")
		}

		batch.IsComplete = isList // it has all objects, not only changes
		s.noteUnknown(batch)
		s.noteUnreadable(batch)
		s.publish(ctx, batch)
		s.revision = batch.Revision

		if isList {
			return nil
		}
	}
}

// readBatch reads the events up to a bookmark. It skips the topics and types that a newer server may send.
// A broken connection cuts the last line short, so an error of the scanner takes precedence over that of decoding.
func (s *Stream) readBatch(lines *bufio.Scanner) (*Batch, error) {
	batch := &Batch{events: map[string][]Event{}}

	for lines.Scan() {
		// A line with an object starts with its topic, so those without a subscriber need no decoding.
		if rest, hasTopic := bytes.CutPrefix(lines.Bytes(), []byte(nodestream.TopicPrefix)); hasTopic {
			name, _, _ := bytes.Cut(rest, []byte(`"`))

			topic, isSubscribed := s.topics[string(name)]
			if !isSubscribed {
				continue
			}

			event, err := s.Decode(topic, lines.Bytes())
			if err != nil {
				object, isIdentified := identifyUnreadable(topic, lines.Bytes(), err)
				if !isIdentified {
					return nil, fmt.Errorf("read %s: %w", topic.Name, cmp.Or(lines.Err(), err))
				}

				batch.unreadable = append(batch.unreadable, object)

				continue
			}

			if event.Type == api.EventPut || event.Type == api.EventDelete {
				batch.events[topic.Name] = append(batch.events[topic.Name], event)
			}

			continue
		}

		var event Event

		switch err := wire.Unmarshal(lines.Bytes(), &event); {
		case err != nil:
			return nil, fmt.Errorf("read a bookmark: %w", cmp.Or(lines.Err(), err))
		case event.Error != nil:
			return nil, event.Error
		case event.Type == api.EventBookmark && event.Revision > 0: // 0 would mean that the node has to list
			batch.Revision = event.Revision
			return batch, nil
		}
	}

	return nil, fmt.Errorf("read the next batch: %w", cmp.Or(lines.Err(), io.EOF))
}

// DecodeEvent decodes a line with a put or delete.
func DecodeEvent(topic nodestream.Topic, line []byte) (Event, error) {
	decoded := struct {
		Event
		Topic string `json:"topic"` // without it, every line would have an unknown field, and be decoded twice
	}{Event: Event{Object: topic.Kind.New()}}

	err := wire.Receive(line, &decoded, api.Versions{})
	if err == nil && decoded.Object == nil {
		err = errors.New("the event has no object")
	}

	// The other topics have only the objects of this node, which are few.
	if topic.Index == "" {
		dedupe.Share(decoded.Object)
	}

	return decoded.Event, err
}

// DescribeUnknown names a field of a current object that this version does not know, or returns "".
func (s *Stream) DescribeUnknown() string {
	description, _ := s.description.Load().(string)
	return description
}

// noteUnknown adds the versions to the unknown fields of a batch, and updates the result of DescribeUnknown.
func (s *Stream) noteUnknown(batch *Batch) {
	if batch.IsComplete {
		clear(s.unknown)
	}

	for _, events := range batch.events {
		for _, event := range events {
			switch o := event.Object; {
			case o == nil: // a simulated node decodes only what it needs
			case o.GetMeta().Unknown != nil && event.Type == api.EventPut:
				unknown := *o.GetMeta().Unknown // other objects may share it
				unknown.Versions = s.client.Versions()
				o.GetMeta().Unknown = &unknown
				s.unknown[o.Ref().String()] = o.Ref().String() + ": " + unknown.Error()
			case len(s.unknown) > 0:
				delete(s.unknown, o.Ref().String())
			}
		}
	}

	first := ""
	if len(s.unknown) > 0 {
		first = slices.Min(slices.Collect(maps.Values(s.unknown)))
	}

	if first != s.DescribeUnknown() {
		s.description.Store(first)
		s.UnknownChanged.Notify()
	}
}

// publish passes a batch to the subscribers that it concerns.
func (s *Stream) publish(ctx context.Context, batch *Batch) {
	for _, sub := range s.subscriptions {
		if batch.IsComplete {
			sub.isWaiting = sub.isMissingObjects(batch)
		}

		if sub.isWaiting {
			continue
		}

		// A list goes to every subscriber: if it has nothing of a topic, the earlier objects of that topic are gone.
		if !batch.IsComplete && !slices.ContainsFunc(sub.topics, batch.HasChanged) {
			continue
		}

		if len(sub.batches) == maxQueued {
			s.log.Warn("a part of the agent does not keep up; all changes wait for it", "topic", sub.topics[0].Name)
		}

		select {
		case sub.batches <- batch:
		case <-ctx.Done():
		}
	}
}
