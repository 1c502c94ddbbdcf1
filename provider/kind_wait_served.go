package provider

import (
	"context"
	"fmt"
	"net/http"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// awaitServed waits until the nodes route to the ready pods of a service or an app, and resolve its names. The
// server limits the wait. The result is only a warning, so that one broken node does not fail every apply.
func awaitServed[O api.Any](ctx context.Context, r *kindResource[O], o O) *failure {
	defer r.cluster.waiter.BeginWork()()

	object := capitalize(r.formatObject(o.GetMeta()))
	path := client.Path(r.kind.Info(), o.GetMeta().Namespace, o.GetMeta().Name) + "/served"
	outages := r.newBackoff(ctx, o)

	for {
		var answer api.ServedAnswer

		err := r.cluster.client.Call(ctx, http.MethodGet, path, nil, nil, &answer)
		switch {
		case answer.Served, api.Is(err, api.NotFound): // it was deleted, or the server has an earlier version
			return nil
		case err == nil:
			return &failure{
				pending: true,
				summary: object + " is not served by all nodes yet",
				detail:  explainUnserved(answer),
			}
		}

		if err := outages.Wait(ctx, err); err != nil {
			f := newWatchFailure(object, "the update of the nodes", err)
			f.pending = true
			f.unknownOutcome = false

			return f
		}
	}
}

// explainUnserved returns the cause of a wait that has timed out, and the way out.
func explainUnserved(answer api.ServedAnswer) string {
	if answer.Waiting == 0 {
		return "The leader has not updated the endpoints in time. The change takes effect once it has.\n\n" +
			"An administrator can check the servers with: clusterd get servers"
	}

	names := strings.Join(answer.Nodes, ", ")
	if len(answer.Nodes) < answer.Waiting {
		names += ", …"
	}

	nodes := fmt.Sprintf("%d of the nodes", answer.Waiting)
	if len(answer.Nodes) > 0 {
		nodes += " (" + names + ")"
	}

	return nodes + " did not acknowledge the change in time. " +
		"Until they catch up, connections through them may fail or reach previous pods.\n\n" +
		"If this persists, an administrator can find the cause with clusterd logs node/NAME, " +
		"and restart nodeagent on the node."
}
