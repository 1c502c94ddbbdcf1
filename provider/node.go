package provider

import (
	"context"
	"errors"
	"fmt"
	"reflect"
	"strings"

	"github.com/hashicorp/terraform-plugin-framework/resource"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// nodeTimeouts are the timeouts of a node.
type nodeTimeouts struct {
	Create api.Duration `json:"create,omitempty" doc:"Timeout until the machine has joined and is ready, and is drained if drain is set." default:"30m"`
	Update api.Duration `json:"update,omitempty" doc:"Timeout until the node is drained if drain is set." default:"30m"`
	Delete api.Duration `json:"delete,omitempty" doc:"Timeout until the node is drained and deleted." default:"10m"`
}

// newNode returns clusterd_node. Machines join by themselves: create waits for the machine,
// and destroy drains and deletes the node.
func newNode() resource.Resource {
	return &kindResource[*api.Node]{
		kind:           api.Nodes,
		customTimeouts: reflect.TypeFor[nodeTimeouts](),
		computed: map[string]computedAttribute[*api.Node]{
			"address": {
				doc:   "Address at which other nodes reach the node.",
				value: func(n *api.Node) string { return n.Status.Address },
			},
		},
		awaitObject:     awaitNode,
		follow:          awaitDrained,
		findProblem:     findDrainProblem,
		prepareDeletion: drainBeforeDeletion,
	}
}

// findDrainProblem returns that the drain of a node has not ended, or nil.
func findDrainProblem(n *api.Node) *failure {
	if isDrained(n) {
		return nil
	}

	return &failure{
		object:     n.Ref(),
		unfinished: true,
		summary:    "Node " + n.Meta.Name + ": the drain has not ended",
		detail:     "It continues in the cluster: " + formatDrainProgress(n) + ".",
	}
}

// awaitNode waits until the machine has joined and is ready.
func awaitNode(ctx context.Context, r *kindResource[*api.Node], o *api.Node) (*api.Node, error) {
	var (
		progress = "no machine with this name has joined; run nodeagent join on it"
		ready    bool
		node     *api.Node
		err      error
	)

	for err == nil && !ready { // the watch of a node that does not exist ends without an error
		err = r.watch(ctx, &api.Node{Meta: api.Meta{Name: o.Meta.Name}}, func(now *api.Node) bool {
			node = now
			if now != nil && now.Meta.UID != "" {
				progress = fmt.Sprintf("it is %s", now.Status.Health.Verdict)
				ready = now.Status.Health.Schedulable()
			}

			if ready && now.Status.Address == "" { // the health signal can arrive before the first report
				progress = "nodeagent has not reported its address"
				ready = false
			}

			return ready
		})
	}

	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return nil, fmt.Errorf("the node was not ready in time: %s", progress)
	case err != nil:
		return nil, err
	}

	return node, nil
}

// isDrained reports whether the drain of a node has ended or was not requested.
func isDrained(n *api.Node) bool {
	return n.Spec.Drain == nil || api.Deref(n.Status.Drain).Phase == api.DrainDone
}

// awaitDrained waits until a node is drained, if that was requested.
func awaitDrained(ctx context.Context, r *kindResource[*api.Node], n *api.Node) *failure {
	if n.Spec.Drain == nil {
		return nil
	}

	last, f := awaitEnd(ctx, r, n, process[*api.Node]{
		name:     "the drain",
		progress: formatDrainProgress,
		hasEnded: isDrained,
		advice:   "To continue waiting, apply again, or increase timeouts.",
	})

	switch {
	case f != nil && f.deleted:
		return nil
	case f == nil && last.Spec.Drain == nil:
		return &failure{
			pending: true,
			summary: "The drain of node " + n.Meta.Name + " was cancelled",
			detail: "By " + last.Meta.WrittenBy + " at " + formatTime(last.Meta.WrittenAt) +
				". The node accepts pods again.",
		}
	}

	return f
}

// drainBeforeDeletion drains a node and waits until its pods have moved.
func drainBeforeDeletion(ctx context.Context, r *kindResource[*api.Node], n *api.Node) error {
	for n.Spec.Drain == nil {
		next := *n
		next.Spec.Drain = &api.Drain{}

		now, err := r.objects.Replace(ctx, &next, n.Meta.Generation)
		if api.Is(err, api.Precondition) {
			now, err = r.objects.Get(ctx, "", n.Meta.Name)
		}

		if err != nil {
			return fmt.Errorf("request the drain: %w", err)
		}

		n = now
	}

	f := awaitDrained(ctx, r, n)
	switch {
	case f == nil:
		return nil
	case f.pending && ctx.Err() == nil:
		return fmt.Errorf("%s: %s The node was not deleted; apply again to drain and delete it", f.summary, f.detail)
	}

	return fmt.Errorf("%s: %s", f.summary, f.detail)
}

func formatDrainProgress(n *api.Node) string {
	if n.Status.Drain == nil {
		return "the cluster has not started it"
	}

	return strings.Join(append([]string{n.Status.Drain.Summary()}, n.Status.Drain.WaitingFor...), "\n  ")
}
