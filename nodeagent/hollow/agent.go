package hollow

import (
	"context"
	"sync"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/api/nodestream"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/agent"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/stream"
)

// Agent is the agent of a simulated node. A server sends it all that a real node gets, and it acknowledges the
// endpoints in place of a service proxy.
type Agent struct {
	*agent.Agent

	node      *Node
	stream    *stream.Stream
	endpoints *stream.Subscription
	applied   *stream.Acknowledger
}

// Run runs the agent until ctx ends.
func (a *Agent) Run(ctx context.Context) error {
	var wg sync.WaitGroup
	defer wg.Wait()

	wg.Go(func() { _ = a.stream.Run(ctx) }) // it returns only when ctx ends
	wg.Go(func() {
		// ProxyPause lets a test simulate a slow proxy. The nil is the optional callback for a broken stream.
		a.endpoints.Follow(ctx, func(b *stream.Batch) {
			a.node.ProxyPause.Wait(ctx)
			_ = a.applied.ReportApplied(ctx, b.Revision) // it never fails
		}, nil)
	})

	return a.Agent.Run(ctx)
}

// sharedImages has the decoded events of images, by their line. Each of a thousand nodes in one process would
// otherwise decode and keep all images of the cluster.
var sharedImages = struct {
	sync.Mutex

	byLine map[string]stream.Event
}{byLine: map[string]stream.Event{}}

// maxSharedImages bounds sharedImages.
const maxSharedImages = 50_000

// decodeCheaply is stream.DecodeEvent for simulated nodes.
func decodeCheaply(topic nodestream.Topic, line []byte) (stream.Event, error) {
	if topic == nodestream.Endpoints { // only their revision is used
		return stream.Event{Type: api.EventPut}, nil
	}

	if topic != nodestream.Images {
		return stream.DecodeEvent(topic, line)
	}

	sharedImages.Lock()
	defer sharedImages.Unlock()

	if event, isKnown := sharedImages.byLine[string(line)]; isKnown {
		return event, nil
	}

	if len(sharedImages.byLine) >= maxSharedImages {
		clear(sharedImages.byLine)
	}

	event, err := stream.DecodeEvent(topic, line)
	if err == nil {
		sharedImages.byLine[string(line)] = event
	}

	return event, err
}
