package route

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/verdict"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// failureInterval is the time between two questions to the edges.
const failureInterval = 10 * time.Second

var (
	allRoutes     = reconcile.NewSubset(api.Routes, func(*api.Route) bool { return true })
	failingRoutes = reconcile.NewSubset(api.Routes, isFailing)
)

func isFailing(r *api.Route) bool { return !r.Status.Failure.Since.IsZero() }

// newFailureLoop returns the loop that writes into the status of a route whether most of its requests fail. It writes
// only when that changes, because each write of a route goes to all edges.
func newFailureLoop() reconcile.Loop {
	var askedAt time.Time

	start := reconcile.On(api.Routes, func(*reconcile.Snapshot, *api.Route) []api.Ref {
		return []api.Ref{api.Routes.Ref("", "")}
	})

	return reconcile.Loop{
		Name:  "route-failure",
		Watch: []reconcile.Source{start},
		Reconcile: func(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
			if allRoutes.IsEmpty(r.Snapshot) {
				return 0, nil
			}

			if left := failureInterval - time.Since(askedAt); left > 0 {
				return left, nil
			}

			askedAt = time.Now()

			return failureInterval, updateFailures(ctx, r)
		},
	}
}

// updateFailures judges the routes that fail at any edge, or have failed so far. The answers of edges are then small
// while all is well.
func updateFailures(ctx context.Context, r *reconcile.Request) error {
	named, err := r.Client.ListFailingRoutes(ctx)
	if err != nil {
		return err
	}

	routes := failingRoutes.List(r.Snapshot, "")
	for _, ref := range named {
		if route := reconcile.Get(r.Snapshot, api.Routes, ref.Namespace, ref.Name); route != nil && !isFailing(route) {
			routes = append(routes, route)
		}
	}

	responses, _, err := r.Client.ReadResponses(ctx, listRefs(routes))
	if err != nil {
		return err
	}

	for _, route := range routes {
		next := *route
		next.Status.Failure = computeFailure(route, responses[route.Ref()], api.Now())

		if isFailing(&next) == isFailing(route) {
			continue
		}

		_, err := client.Of(r.Client, api.Routes).PutPart(ctx, &next, api.FailurePart)
		if err != nil && !batch.IsGone(err) {
			return fmt.Errorf("write the status of %s: %w", route.Ref(), err)
		}

		event := api.Event{Reason: api.ReasonHealthy, Message: "most requests no longer fail"}
		if isFailing(&next) {
			event = api.Event{Reason: api.ReasonRequestsFailed, Message: next.Status.Failure.Message, Warning: true}
		}

		batch.RecordEvents(ctx, r, route.Ref(), []api.Event{event})
	}

	return nil
}

// computeFailure returns the part failure of a route's status.
func computeFailure(route *api.Route, items []api.Responses, now time.Time) api.RouteFailure {
	var responses api.Responses
	if i := slices.IndexFunc(items, func(item api.Responses) bool { return item.Revision == "" }); i >= 0 {
		responses = items[i]
	}

	// An earlier route may have had this name.
	age := int(now.Sub(route.Meta.CreatedAt).Seconds())
	seconds := slices.DeleteFunc(slices.Clone(responses.Seconds), func(s api.ResponseCount) bool { return s.Age > age })

	fails, sum := verdict.JudgeRoute(seconds, isFailing(route))

	switch {
	case route.Status.Reason == api.ReasonNoReplicas: // as declared
		return api.RouteFailure{}
	case fails == isFailing(route), sum.Requests == 0: // a site without visitors, or a silent edge, shows no repair
		return route.Status.Failure
	case !fails:
		return api.RouteFailure{}
	}

	return api.RouteFailure{
		Since:   now,
		App:     responses.LastFailure.App,
		Message: fmt.Sprintf("%d of %d requests failed (%s)", sum.Failed, sum.Requests, responses.LastFailure),
	}
}
