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
	out := make(chan runtime.Event)

	if err := r.waitForSubscription(ctx, in, errs); err != nil {
		cancel()
		return nil, fmt.Errorf("subscribe to containerd's events: %w", err)
	}

	go func() {
		defer close(out)
		defer cancel()

		for {
			select {
			case e := <-in:
				id := containerOf(e)
				if id == "" {
					continue
				}

				select {
				case out <- runtime.Event{ID: id}:
				case <-ctx.Done():
					return
				}
			case <-errs:
				return
			case <-ctx.Done():
				return
			}
		}
	}()

	return out, nil
}

// waitForSubscription waits until the daemon has registered the subscription, which it
// does asynchronously. It publishes a marker event until one arrives.
func (r *Runtime) waitForSubscription(ctx context.Context, in <-chan *events.Envelope, errs <-chan error) error {
	name := fmt.Sprintf("s%d", time.Now().UnixNano())
	for {
		err := r.client.EventService().Publish(ctx, markerTopic, &eventsapi.NamespaceUpdate{Name: name})
		if err != nil {
			return err
		}

		retry := time.After(20 * time.Millisecond)
		for waiting := true; waiting; {
			select {
			case e := <-in:
				if v, err := typeurl.UnmarshalAny(e.Event); err == nil {
					if m, ok := v.(*eventsapi.NamespaceUpdate); ok && m.Name == name {
						return nil
					}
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

// containerOf returns the container that an event is about, or "".
func containerOf(e *events.Envelope) string {
	v, err := typeurl.UnmarshalAny(e.Event)
	if err != nil {
		return ""
	}

	switch v := v.(type) {
	case *eventsapi.TaskStart:
		return v.ContainerID
	case *eventsapi.TaskExit:
		if v.ID != v.ContainerID {
			return "" // a command that was run in the container
		}

		return v.ContainerID
	case *eventsapi.TaskOOM:
		return v.ContainerID
	case *eventsapi.TaskDelete:
		return v.ContainerID
	case *eventsapi.ContainerCreate:
		return v.ID
	case *eventsapi.ContainerDelete:
		return v.ID
	}

	return ""
}
