package stream

import (
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/wire"
)

// An object is unreadable if it does not fit the types of this version. It must not count as deleted, and must not stop
// the stream, or one bad object would freeze every node:
//   - In a watch, its put is left out, so subscribers keep its previous version.
//   - A list that lacks it does not go to the subscribers of its topic, who would remove what belongs to it. They wait,
//     as they do for a server. Only those that handle Batch.ListUnreadable get the list.
//   - When it is deleted or becomes readable, the node lists again.

// unreadableObject is what is known of the object in a line that cannot be decoded.
type unreadableObject struct {
	topic     string
	ref       api.Ref
	uid       string
	isDeleted bool
	err       error
}

// identifyUnreadable decodes only what names the object of a line. ok is false if that fails too, as for a line that a
// broken connection has cut short.
func identifyUnreadable(topic nodestream.Topic, line []byte, cause error) (_ unreadableObject, ok bool) {
	var event struct {
		Type   api.EventType `json:"type"`
		Object struct {
			Meta struct {
				Namespace string `json:"namespace"`
				Name      string `json:"name"`
				UID       string `json:"uid"`
			} `json:"meta"`
		} `json:"object"`
	}

	if err := wire.Unmarshal(line, &event); err != nil || event.Object.Meta.Name == "" {
		return unreadableObject{}, false
	}

	meta := event.Object.Meta

	return unreadableObject{
		topic:     topic.Name,
		ref:       api.Ref{Kind: topic.Kind.Info().Name, Namespace: meta.Namespace, Name: meta.Name},
		uid:       meta.UID,
		isDeleted: event.Type == api.EventDelete,
		err:       cause,
	}, true
}

// ListUnreadable returns the UIDs of the objects of a topic that exist, but are missing from the batch because this
// version cannot decode them.
func (b *Batch) ListUnreadable(topic nodestream.Topic) (uids []string) {
	for _, o := range b.unreadable {
		if o.topic == topic.Name {
			uids = append(uids, o.uid)
		}
	}

	return uids
}

// isMissingObjects reports whether a list lacks objects that the subscriber would take for deleted.
func (s *Subscription) isMissingObjects(list *Batch) bool {
	hasUnreadable := func(topic nodestream.Topic) bool { return len(list.ListUnreadable(topic)) > 0 }
	return !s.HandlesUnreadable && slices.ContainsFunc(s.topics, hasUnreadable)
}

// endsUnreadable reports whether a batch of a watch deletes an unreadable object, or makes one readable.
func (s *Stream) endsUnreadable(batch *Batch) bool {
	if slices.ContainsFunc(batch.unreadable, func(o unreadableObject) bool { return o.isDeleted }) {
		return true
	}

	for ref, o := range s.unreadable {
		// A simulated node decodes only what it needs, so an event may lack its object.
		isSame := func(e Event) bool {
			return e.Object != nil && e.Object.Ref().Name == ref.Name && e.Object.Ref().Namespace == ref.Namespace
		}

		if slices.ContainsFunc(batch.events[o.topic], isSame) {
			return true
		}
	}

	return false
}

// DescribeUnreadable names a current object that this version cannot decode, with the way out, or returns "".
func (s *Stream) DescribeUnreadable() string {
	description, _ := s.unreadableText.Load().(string)
	return description
}

// noteUnreadable updates the result of DescribeUnreadable.
func (s *Stream) noteUnreadable(batch *Batch) {
	if batch.IsComplete {
		clear(s.unreadable)
	}

	// The error goes only to the log, because it may quote a value, and all nodes read the status of this one.
	for _, o := range batch.unreadable {
		s.log.Error("object from the server not decoded; keeping what the node has", "ref", o.ref, "error", o.err)
		s.unreadable[o.ref] = o
	}

	var names []string
	for ref := range s.unreadable {
		names = append(names, ref.String())
	}

	description := ""
	if len(names) > 0 {
		description = fmt.Sprintf(
			"%s from the servers: running pods stay, but the node may miss changes of this kind. "+
				"Give the node the version of the servers, or apply the object again, or delete it.",
			slices.Min(names),
		)
	}

	if description != s.DescribeUnreadable() {
		s.unreadableText.Store(description)
		s.UnknownChanged.Notify()
	}
}
