// Package routewait waits during an apply until a route answers, or finds out why it does not.
package routewait

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/terraform-plugin-log/tflog"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/blocked"
	"github.com/clusterd/terraform-provider-clusterd/provider/internal/notice"
)

const (
	// parallelWait is how long a route waits for its services and secrets, which the same apply may create in parallel.
	// It counts only while no resource of the apply makes progress.
	parallelWait = 10 * time.Second
	// edgeWait is how long edges may take to serve a route.
	edgeWait = time.Minute
)

// pause sleeps between two polls of a wait, longer as the wait goes on.
func pause(ctx context.Context, began time.Time) error {
	return wait.Sleep(ctx, min(50*time.Millisecond+time.Since(began)/10, 2*time.Second))
}

// Result is the state of a route at the end of a wait.
type Result struct {
	Answers  bool
	Problems string // causes and fixes for people; a route that answers can have some, too
}

// Await waits until a route answers, or until only a user can help. With an error, it returns
// the last known state.
func Await(
	ctx context.Context, c *client.Client, route *api.Route, outages *client.Backoff, waiter *blocked.Waiter,
) (result Result, err error) {
	namespace := route.Meta.Namespace
	name := route.Meta.Name
	began := time.Now()

	defer notice.SetWait(ctx, "")

	var (
		state         string
		waitsForEdges bool
		since         = began // when one of the two last changed
	)

	for err == nil {
		var x api.Explanation

		x, err = c.Explain(ctx, api.Routes.Ref(namespace, name), nil)
		if err != nil {
			err = outages.Wait(ctx, err)
			continue
		}

		outages.Reset()
		notice.SetWait(ctx, explain.DescribeWait(x))

		if problems := formatCauses(x); problems != result.Problems {
			tflog.Info(ctx, "waiting for route", map[string]any{"route": namespace + "/" + name, "progress": x.Summary})
			result.Problems = problems
		}

		if x.State != state || isWaitingForEdges(x) != waitsForEdges {
			state = x.State
			waitsForEdges = isWaitingForEdges(x)
			since = time.Now()
		}

		switch {
		case state == api.StateHealthy:
			warning := probeRoute(ctx, c, x)
			return Result{Answers: true, Problems: strings.TrimSpace(result.Problems + "\n\n" + warning)}, nil
		case state == api.StatePaused:
			return Result{Answers: true, Problems: result.Problems}, nil
		case state == api.StateFailing, state == api.StateWaiting && waiter.IdleSince(since) >= parallelWait:
			return result, nil
		case waitsForEdges && time.Since(since) >= edgeWait:
			// One edge that is down or behind must not fail the apply while others serve the route.
			// The timeout of 0 asks for the current state without waiting.
			edges, err := c.RouteEdges(ctx, namespace, name, 0)
			result.Answers = len(edges.Serving) > 0

			return result, err
		}

		err = pause(ctx, began)
	}

	return result, err
}

// isWaitingForEdges reports whether edges are behind, and nothing else is in progress.
func isWaitingForEdges(x api.Explanation) bool {
	has := func(reasons ...api.Reason) bool {
		return slices.ContainsFunc(x.Causes, func(c api.Finding) bool { return slices.Contains(reasons, c.Reason) })
	}

	return has(api.ReasonEdgeOutdated, api.ReasonEdgeUnreachable) && !has(api.ReasonIssuing, api.ReasonPodsNotReady)
}

func formatCauses(x api.Explanation) string {
	if len(x.Causes) == 0 && x.State != api.StateHealthy {
		return x.Summary
	}

	var paragraphs []string
	for _, c := range x.Causes {
		paragraphs = append(paragraphs, strings.TrimSpace("Cause: "+c.Message+".\n"+c.Fix))
	}

	return strings.Join(paragraphs, "\n\n")
}
