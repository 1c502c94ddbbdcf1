package route

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"reflect"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/batch"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/gate"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// The time between two questions to the edges. It is short while a route fails, because someone waits for its repair.
const (
	failureInterval = 10 * time.Second
	repairInterval  = 2 * time.Second
)

// repairSeconds is how long a route without requests remains failing after a release, which is the end of a rollout of
// its app. The release may have repaired nothing, and a quiet site must not seem repaired between two failures.
const repairSeconds = api.ResponseSeconds

var (
	allRoutes     = reconcile.NewSubset(api.Routes, func(*api.Route) bool { return true })
	failingRoutes = reconcile.NewSubset(api.Routes, isFailing)
)

func isFailing(r *api.Route) bool { return !r.Status.Failure.Since.IsZero() }

// newFailureLoop returns the loop that writes into the status of a route whether too many of its requests fail. It
// writes only when that changes, because each write of a route goes to all edges.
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

			interval := failureInterval
			if !failingRoutes.IsEmpty(r.Snapshot) {
				interval = repairInterval
			}

			// Each write of any route wakes the loop, and must not cause another question to all edges.
			if left := interval - time.Since(askedAt); left > 0 {
				return left, nil
			}

			askedAt = time.Now()

			return interval, r.Await(ctx, "edges", func(ctx context.Context) error { return updateFailures(ctx, r) })
		},
	}
}

// updateFailures updates the status of the routes that fail at any edge, or are marked as failing. It asks only for
// their response counts, so that the answers of the edges are small while all is well.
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

	// The number of silent edges is ignored, so routes are judged by the edges that answer.
	responses, _, err := r.Client.ReadResponses(ctx, listRefs(routes))
	if err != nil {
		return err
	}

	for _, route := range routes {
		now := api.Now()

		failures := computeFailures(r.Snapshot, route, responses[route.Ref()], now)
		if reflect.DeepEqual(failures, route.Status.ListFailures()) {
			continue
		}

		next := *route
		next.Status.Failure = api.RouteFailures{}
		events := []api.Event{{Reason: api.ReasonHealthy, Message: "the route no longer keeps failing requests"}}

		if len(failures) > 0 {
			next.Status.Failure = api.RouteFailures{RouteFailure: failures[0], Others: failures[1:]}
			events = nil
		}

		_, err := client.Of(r.Client, api.Routes).PutPart(ctx, &next, api.FailurePart)
		if err != nil && !batch.IsGone(err) {
			return fmt.Errorf("write the status of %s: %w", route.Ref(), err)
		}

		for _, f := range failures {
			if f.Since.Equal(now) {
				events = append(events, api.Event{Reason: api.ReasonRequestsFailed, Message: f.Message, Warning: true})
			}
		}

		batch.RecordEvents(ctx, r, route.Ref(), events)
	}

	return nil
}

// computeFailures judges each app to which a route sends requests. It returns the failures, sorted by app.
func computeFailures(
	snap *reconcile.Snapshot, route *api.Route, items []api.Responses, now time.Time,
) (failures []api.RouteFailure) {
	apps := map[string]*api.App{"": nil}

	for _, rule := range route.Effective.Rules() {
		for name, weight := range rule.Weights() {
			if service := reconcile.Get(snap, api.Services, route.Meta.Namespace, name); service != nil && weight > 0 {
				apps[service.Spec.App] = reconcile.Get(snap, api.Apps, route.Meta.Namespace, service.Spec.App)
			}
		}
	}

	for _, name := range slices.Sorted(maps.Keys(apps)) {
		if f := computeFailure(route, name, apps[name], selectResponses(items, name), now); !f.Since.IsZero() {
			failures = append(failures, f)
		}
	}

	return failures
}

// selectResponses returns the requests by which an app is judged. A failure without an app, such as that of a login
// service, is judged by all requests of the route, because they reach an app once it is repaired.
func selectResponses(items []api.Responses, app string) (own api.Responses) {
	for _, item := range items {
		for _, s := range item.Seconds {
			if cmp.Or(item.App, item.LastFailure.App) == app { // edges of earlier builds have one item without App
				own.Seconds, own.LastFailure = append(own.Seconds, s), item.LastFailure
			} else if app == "" {
				own.Seconds = append(own.Seconds, api.ResponseCount{Age: s.Age, Requests: s.Requests})
			}
		}
	}

	slices.SortStableFunc(own.Seconds, func(a, b api.ResponseCount) int { return a.Age - b.Age })

	return own
}

// computeFailure returns the failure of the app with a name at a route, or the zero value. app may be nil.
func computeFailure(
	route *api.Route, name string, app *api.App, responses api.Responses, now time.Time,
) api.RouteFailure {
	var current api.RouteFailure

	for _, f := range route.Status.ListFailures() {
		if f.App == name {
			current = f
		}
	}

	// After another change, such as the undo, the advice to undo would bring the bad version back.
	if current.Generation != api.Deref(app).Meta.Generation {
		current.Generation = 0
	}

	// Requests without a pod are no fault while the app has no replicas as declared, or once it has pods again.
	// Method is empty if the edges remember no failed request. The stored reason applies then.
	reason := current.Reason
	if responses.LastFailure.Method != "" {
		reason = responses.LastFailure.Reason
	}

	// The reason of a shared route may be that of another app.
	isScaledDown := app != nil && app.Effective.Replicas != nil && *app.Effective.Replicas == 0
	lacksPods := route.Status.Reason == api.ReasonPodsNotReady && !isScaledDown

	lacksPodsAsDeclared := reason == api.ReasonNoReadyPods && !lacksPods
	if lacksPodsAsDeclared || route.Status.Reason == api.ReasonPaused {
		return api.RouteFailure{}
	}

	// Only responses after since count. Those before the route's creation belong to an earlier route with this name,
	// and those before a release may show a fault that the release has repaired.
	since := route.Meta.CreatedAt
	releasedAt := api.Deref(app).Status.Rollout.EndedAt

	// A few good requests after a release do not show that a partial failure has ended, so that would flap.
	isReleased := releasedAt.After(current.Since) && releasedAt.After(since) && !current.Partial
	if isReleased {
		since = releasedAt
	}

	age := int(now.Sub(since).Seconds())
	isEarlier := func(s api.ResponseCount) bool { return s.Age >= age }
	seconds := slices.DeleteFunc(slices.Clone(responses.Seconds), isEarlier)
	was := readVerdict(current)
	verdict, sum := gate.JudgeRoute(seconds, was)

	switch {
	case verdict == was:
		return current
	case sum.Requests == 0 && (!isReleased || age < repairSeconds): // a lack of visitors shows no repair
		return current
	case verdict == gate.FewFail:
		return api.RouteFailure{}
	}

	next := api.RouteFailure{
		Since:   now,
		App:     name,
		Reason:  responses.LastFailure.Reason,
		Message: describeFailures(sum, responses.LastFailure),
		Partial: verdict == gate.SomeFail,
	}

	switch {
	case was != gate.FewFail: // the same failure has grown or shrunk
		next.Since = current.Since
		next.Generation = current.Generation
	case next.Partial && workedBeforeRollout(app, responses.Seconds, now),
		!next.Partial && !workedAfterRollout(app, responses.Seconds, now):
		next.Generation = findSuspect(app, now)
	}

	return next
}

func readVerdict(failure api.RouteFailure) gate.RouteVerdict {
	switch {
	case failure.Since.IsZero():
		return gate.FewFail
	case failure.Partial:
		return gate.SomeFail
	}

	return gate.MostFail
}

// describeFailures describes sum as past, because the message stays while the numbers change. It leaves out the path,
// because those who may read a route need not be allowed to read its access log.
func describeFailures(sum api.ResponseCount, last api.FailedRequest) string {
	result := cmp.Or(last.Reason.Words(), fmt.Sprintf("status %d from %s", last.Status, cmp.Or(last.App, "the target")))
	if last.Reason == api.ReasonNoAnswer {
		result = "no answer until its client gave up"
	}

	return fmt.Sprintf("%d of %d requests had failed when this was noticed (the last one: %s)",
		sum.Failed, sum.Requests, result)
}

// workedBeforeRollout reports whether a route is known to have had few errors before the last rollout of an app, which
// may be nil. The front pages of a rollout do not show a partial failure, so that may be older than the rollout.
func workedBeforeRollout(app *api.App, seconds []api.ResponseCount, now time.Time) bool {
	age := int(now.Sub(api.Deref(app).Status.Rollout.StartedAt).Seconds())

	var before api.ResponseCount

	for _, s := range seconds {
		if s.Age > age {
			before = before.Plus(s)
		}
	}

	// In fewer requests, one error would be too many, and so none proves nothing.
	isEnough := !api.ExceedsRouteErrors(1, before.Requests)

	return isEnough && !api.ExceedsRouteErrors(2*before.Failed, before.Requests)
}

// workedAfterRollout reports whether a route has answered many requests between the last rollout of an app, which may
// be nil, and its first failure. Something else has then changed, such as a database.
func workedAfterRollout(app *api.App, seconds []api.ResponseCount, now time.Time) bool {
	age := int(now.Sub(api.Deref(app).Status.Rollout.EndedAt).Seconds())
	answered := 0

	for _, s := range slices.Backward(seconds) {
		if s.Age >= age {
			continue
		}

		if s.Failed > 0 {
			break
		}

		answered += s.Requests
	}

	return !api.ExceedsRouteErrors(1, answered)
}

// suspectTime is how long after its end a rollout is the likely cause of a failing route. With little traffic, the
// failure takes up to three of those minutes to show.
const suspectTime = 10 * time.Minute

// findSuspect returns the generation of an app whose rollout has just ended, or 0. The app may be nil.
func findSuspect(app *api.App, now time.Time) int64 {
	// Only rollouts that were judged have checks. An undo restores only the spec, so it does not help after a rollout
	// for another reason, such as a changed secret, or if a front page was broken before.
	ro := api.Deref(app).Status.Rollout
	wasBroken := func(page api.FrontPage) bool { return page.Old.Status >= http.StatusInternalServerError }

	isRecent := ro.Phase == api.RolloutComplete && now.Sub(ro.EndedAt) < suspectTime
	if !isRecent || ro.Checks == nil || ro.Reason != "" || slices.ContainsFunc(ro.Checks.FrontPages, wasBroken) {
		return 0
	}

	return ro.Generation
}
