//go:build linux

package containerd

import (
	"context"
	"fmt"
	"time"

	eventsapi "github.com/containerd/containerd/api/events"
	"github.com/containerd/containerd/v2/core/events"
	"github.com/containerd/typeurl/v2"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/runtime"
)

// markerTopic is the topic of events that Events publishes itself, to find out when its
// subscription is active.
const markerTopic = "/clusterd/subscribed"

// Events returns the changes of containers until ctx or the connection ends. No event
// after its return is missed.
func (r *Runtime) Events(ctx context.Context) (<-chan runtime.Event, error) {
	if conn, ok := r.client.Conn().(interface{ ResetConnectBackoff() }); ok {
		conn.ResetConnectBackoff() // reconnect immediately
	}

	ctx, cancel := context.WithCancel(ctx)
	in, errs := r.client.Subscribe(ctx, "namespace=="+namespace+`,topic~="^/(tasks|containers|clusterd)/"`)

	if err := r.waitForSubscription(ctx, in, errs); err != nil {
		cancel()
		return nil, fmt.Errorf("subscribe to containerd's events: %w", err)
	}

	out := make(chan runtime.Event)

	go func() {
		defer close(out)
		defer cancel()

		if err := forwardEvents(ctx, in, errs, out); ctx.Err() == nil {
			r.config.Log.Debug("subscription to containerd's events ended", "error", err)
		}
	}()

	return out, nil
}

// forwardEvents passes the events about containers on, until ctx or the subscription ends.
func forwardEvents(ctx context.Context, in <-chan *events.Envelope, errs <-chan error, out chan<- runtime.Event) error {
	for {
		var id string

		select {
		case envelope := <-in:
			id = containerOf(envelope)
		case err := <-errs:
			return err
		case <-ctx.Done():
			return ctx.Err()
		}

		if id == "" {
			continue
		}

		select {
		case out <- runtime.Event{ID: id}:
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// waitForSubscription waits until the daemon has registered the subscription, which it
// does asynchronously. It publishes a marker event until one arrives.
func (r *Runtime) waitForSubscription(ctx context.Context, in <-chan *events.Envelope, errs <-chan error) error {
	name := fmt.Sprintf("s%d", time.Now().UnixNano())
	for {
		// No namespace changes: NamespaceUpdate only carries the name that tells this marker from those of other calls.
		err := r.client.EventService().Publish(ctx, markerTopic, &eventsapi.NamespaceUpdate{Name: name})
		if err != nil {
			return err
		}

		retry := time.After(20 * time.Millisecond)
		for waiting := true; waiting; {
			select {
			case envelope := <-in:
				if isMarker(envelope, name) {
					return nil
				}
			case err := <-errs:
				return err
			case <-ctx.Done():
				return ctx.Err()
			case <-retry:
				waiting = false
			}
		}
	}
}

func isMarker(envelope *events.Envelope, name string) bool {
	event, _ := typeurl.UnmarshalAny(envelope.Event) // nil after an error
	marker, ok := event.(*eventsapi.NamespaceUpdate)

	return ok && marker.Name == name
}

// containerOf returns the container that an event is about, or "".
func containerOf(e *events.Envelope) string {
	event, err := typeurl.UnmarshalAny(e.Event)
	if err != nil {
		return ""
	}

	switch event := event.(type) {
	case *eventsapi.TaskStart:
		return event.ContainerID
	case *eventsapi.TaskExit:
		if event.ID != event.ContainerID {
			return "" // a command that was run in the container
		}

		return event.ContainerID
	case *eventsapi.TaskOOM:
		return event.ContainerID
	case *eventsapi.TaskDelete:
		return event.ContainerID
	case *eventsapi.ContainerCreate:
		return event.ID
	case *eventsapi.ContainerDelete:
		return event.ID
	}

	return ""
}
