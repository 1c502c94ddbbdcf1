package app

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/verdict"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

// A rollout is judged by the requests that its pods get through routes. The edges, the reverse proxies that serve
// routes, count the responses. requestMonitor polls these counts, and gives each rollout a verdict with one of three
// levels, which the planner applies in followRequests. In ascending order:
//   - NoWorse: the rollout proceeds.
//   - Suspicious: it waits for more requests, for a limited time.
//   - Worse: it fails. This verdict is final.
//
// See decisions/0111-releases-are-judged-by-requests.md.

const (
	// The edges are polled every requestsInterval. That slows to heldInterval once all rollouts are canaries that have
	// awaited their promotion for maxRequestsWait. Either way, the interval is at least intervalPerNode for each node.
	requestsInterval = 250 * time.Millisecond
	intervalPerNode  = 2 * time.Millisecond
	heldInterval     = 2 * time.Second

	// maxRequestsWait is how long a rollout waits for more requests when its error rate is suspicious.
	maxRequestsWait = time.Minute
	// maxSuspicions limits the number of those waits. Each one restarts the rollout's progress deadline
	// (update.deadline), so an error rate that comes and goes could otherwise prolong it forever.
	maxSuspicions = 5
	// A new pod that refuses connections fails the rollout after listenGrace, or after checkedListenGrace if it has a
	// health check. The rollout waits meanwhile, for at least listenMargin longer, so that the verdict arrives before
	// old pods are stopped for pods that never listen.
	listenGrace        = maxRequestsWait - listenMargin
	checkedListenGrace = 20 * time.Second
	listenMargin       = 10 * time.Second
	// logTimeout is how long a rollback waits for the log lines of its cause.
	logTimeout = time.Second
)

// judgedApps have a rollout in progress that requests can fail.
var judgedApps = reconcile.NewSubset(api.Apps, isJudged)

func isJudged(app *api.App) bool {
	return app.Status.Rollout.Phase == api.RolloutInProgress && api.IsJudged(app, &app.Status.Rollout)
}

// requestMonitor judges all rollouts at once. It has a loop of its own, so that a slow edge delays no plan.
type requestMonitor struct {
	plans *reconcile.Trigger

	askedAt  time.Time
	verdicts atomic.Pointer[map[api.Ref]workload.RequestVerdict]
}

// newLoop returns the loop that asks the edges while an app behind a route rolls out.
func (m *requestMonitor) newLoop() reconcile.Loop {
	all := api.Apps.Ref("", "") // the loop's only key, which stands for all apps
	ifAnyIsJudged := func(snap *reconcile.Snapshot, _ api.Any) []api.Ref {
		return reconcile.If(!judgedApps.IsEmpty(snap), all)
	}

	return reconcile.Loop{
		Name: "requests",
		Watch: []reconcile.Source{
			reconcile.On(api.Apps, func(_ *reconcile.Snapshot, app *api.App) []api.Ref {
				return reconcile.If(isJudged(app), all)
			}),
			reconcile.OnKind(api.Services, ifAnyIsJudged),
			reconcile.OnKind(api.Routes, ifAnyIsJudged),
		},
		Reconcile: reconcile.WithoutWorker("edges", m.judgeRollouts),
	}
}

// findVerdict returns the last verdict about the current rollout of an app.
func (m *requestMonitor) findVerdict(snap *reconcile.Snapshot, app *api.App) workload.RequestVerdict {
	if !isJudged(app) || !isRouted(snap, app) {
		return workload.RequestVerdict{}
	}

	number := app.Status.Rollout.Number
	if v := api.Deref(m.verdicts.Load())[app.Ref()]; v.AppUID == app.Meta.UID && v.Rollout == number {
		return v
	}

	return workload.RequestVerdict{AppUID: app.Meta.UID, Rollout: number, IsPending: true}
}

func (m *requestMonitor) judgeRollouts(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	snap := r.Snapshot

	apps := slices.DeleteFunc(judgedApps.List(snap, ""), func(app *api.App) bool { return !isRouted(snap, app) })
	if len(apps) == 0 {
		m.verdicts.Store(nil)
		return 0, nil
	}

	interval := chooseInterval(apps, len(snap.Nodes()), api.Now())

	// Each change of a judged app calls this, and must not cause another question to all edges.
	if left := interval - time.Since(m.askedAt); left > 0 {
		return left, nil
	}

	m.askedAt = time.Now()

	responses, silent, err := r.Client.ReadResponses(ctx, reconcile.ListRefs(api.Apps, apps...))
	if err != nil {
		return 0, err
	}

	verdicts := map[api.Ref]workload.RequestVerdict{}

	var changed []api.Ref
	var logReads sync.WaitGroup

	for _, app := range apps {
		last := m.findVerdict(snap, app)
		next := judgeRollout(snap, app, responses[app.Ref()])
		next.Silent = silent

		// An edge that has stopped answering may be the one that has seen the errors. So while more edges are silent
		// than at the last verdict, only a higher level replaces it. An equal level does not: its count of silent edges
		// would become the baseline, and the next round could lower the level.
		mayMissErrors := silent > last.Silent && next.Level <= last.Level
		if last.Level == verdict.Worse || mayMissErrors {
			next = last
		} else if next.Level == verdict.Worse {
			// Cause is a pointer, so the copy in verdicts gets the log too. It is published only after Wait.
			logReads.Go(func() { next.Cause.Log = readLogTail(ctx, r, app.Meta.Namespace, next.Cause.Pod) })
		}

		verdicts[app.Ref()] = next

		// The numbers change with each request, and need no plan.
		last.Requests, last.Failed, last.Doubt = next.Requests, next.Failed, next.Doubt
		if next != last {
			changed = append(changed, app.Ref())
		}
	}

	logReads.Wait()
	m.verdicts.Store(&verdicts)
	m.plans.Enqueue(changed...)

	return interval, nil
}

// judgeRollout returns the verdict about the rollout of an app.
func judgeRollout(snap *reconcile.Snapshot, app *api.App, responses []api.Responses) workload.RequestVerdict {
	pods := reconcile.By(snap, api.Pods, "app", app.Meta.Namespace, app.Meta.Name)
	ro := summarizeRollout(app, pods, api.Now())
	comparison := verdict.Compare(ro, responses)

	v := workload.RequestVerdict{
		AppUID:  app.Meta.UID,
		Rollout: app.Status.Rollout.Number,
		Level:   comparison.Level,

		Requests: comparison.Total.Requests,
		Failed:   comparison.Total.Failed,
	}

	// The rollout must wait long enough to see whether a new pod starts to serve within its grace period.
	switch comparison.Basis {
	case verdict.Refusing:
		v.Wait = time.Duration(ro.MaxRefusingSeconds)*time.Second + listenMargin
	case verdict.Warming:
		v.Wait = time.Duration(ro.MaxWarmingSeconds)*time.Second + listenMargin
	default:
	}

	switch {
	case v.Level == verdict.Worse:
		v.Cause = describeComparison(comparison, ro, pods)
	case comparison.IsDoubtful, v.Level == verdict.Suspicious && v.Wait == 0:
		v.Doubt = describeComparison(comparison, ro, pods).Message
	}

	return v
}

// chooseInterval returns the time between two questions to the edges.
func chooseInterval(apps []*api.App, nodes int, now time.Time) time.Duration {
	interval := heldInterval

	for _, app := range apps {
		if held := app.Status.Rollout.HeldSince; held.IsZero() || now.Sub(held) < maxRequestsWait {
			interval = requestsInterval
		}
	}

	return max(interval, time.Duration(nodes)*intervalPerNode)
}

// summarizeRollout returns the rollout of a judged app as verdict.Compare needs it.
func summarizeRollout(app *api.App, pods []*api.Pod, now time.Time) verdict.Rollout {
	ageOf := func(t time.Time) int { return int(now.Unix() - t.Unix()) }

	update := api.Deref(app.Effective.Update)
	health := app.Effective.Health
	st := &app.Status
	healthy := st.LastHealthy()
	// Ages, in seconds before now, select the requests to compare. Those of the new revision count since StartAge. The
	// healthy revision was the declared one from the end of its rollout (HealthyAge) until the start of the next
	// (ChangedAge). That is the current rollout, unless incomplete ones lie between.
	afterHealthy := cmp.Or(st.RolloutOfNumber(healthy.Number+1), &st.Rollout)

	ro := verdict.Rollout{
		Revision:    st.Rollout.Revision,
		StartAge:    ageOf(st.Rollout.StartedAt) + 1, // a pod may be ready within that second
		Healthy:     healthy.Revision,
		HealthyAge:  ageOf(healthy.EndedAt),
		ChangedAge:  ageOf(afterHealthy.StartedAt),
		HasOthers:   len(workload.Ready(newPodSets(pods, st.Rollout.Revision).outdated)) > 0,
		StopsFirst:  mayStopFirst(app),
		IsUnchecked: health.Readiness() == nil && api.Deref(health).Start == nil,
		IsRetry:     isRetry(st),
	}

	isServed := func(page api.FrontPage) bool { return page.New.IsServed() }
	ro.ServesFrontPage = slices.ContainsFunc(api.Deref(st.Rollout.Checks).FrontPages, isServed)

	// Without a ready old pod, a rollback would double the outage of a program that is only slow to start.
	ro.MaxWarmingSeconds = int(listenGrace.Seconds())
	if !ro.HasOthers {
		ro.MaxWarmingSeconds = int(max(listenGrace, update.Deadline.D()).Seconds())
	}

	// Without a health check, a refusal may be a slow start, too.
	ro.MaxRefusingSeconds = int(checkedListenGrace.Seconds())
	if ro.IsUnchecked {
		ro.MaxRefusingSeconds = ro.MaxWarmingSeconds
	}

	return ro
}

// isRetry reports whether the rollout only restarts pods that have failed their requests, and were not rolled back.
// terraform apply does that for a paused rollout.
func isRetry(st *api.AppStatus) bool {
	last := &st.History[0] // a judged app has a complete rollout there at least

	return last.Phase == api.RolloutPaused && api.Deref(last.Cause).Reason == api.ReasonRequestsFailed &&
		last.Generation == st.Rollout.Generation && maps.Equal(last.Contents, st.Rollout.Contents)
}

// describeComparison returns the cause of a rollout whose revision is worse. pods are those of its app.
func describeComparison(c verdict.Comparison, ro verdict.Rollout, pods []*api.Pod) *api.Cause {
	cause := &api.Cause{Reason: api.ReasonRequestsFailed}
	counts := fmt.Sprintf("%d of %d requests to the new pods failed (%s), and %d of %d",
		c.New.Failed, c.New.Requests, c.Example, c.Others.Failed, c.Others.Requests)

	switch c.Basis {
	case verdict.Failing:
		cause.Message = fmt.Sprintf("%d of %d requests to the new pods failed (%s)",
			c.Total.Failed, c.Total.Requests, c.Example)
	case verdict.Misses:
		cause.Message = fmt.Sprintf("%d of %d compared requests to the new pods had no success (%s), and %d of %d "+
			"to the others", c.New.Failed, c.New.Requests, c.Example, c.Others.Failed, c.Others.Requests)
	case verdict.Concurrent:
		cause.Message = counts + " to the others"
	case verdict.Past:
		cause.Message = counts + " to the previous ones in their last minutes"
	case verdict.Retry:
		cause.Message = fmt.Sprintf("%d of %d requests to the restarted pods failed again (%s)",
			c.New.Failed, c.New.Requests, c.Example)
	case verdict.Hanging:
		// Edges round HangingSeconds up, so only one second less has certainly passed.
		cause.Message = fmt.Sprintf("the new pods have answered no request for %d seconds and have %d open ones, "+
			"while the others answer", c.Silence.HangingSeconds-1, c.Silence.Hanging)
	case verdict.Warming:
		cause.Message = fmt.Sprintf("a new pod has answered only 503 for %d seconds", ro.MaxWarmingSeconds)
	case verdict.Refusing:
		cause.Message = fmt.Sprintf("a new pod has refused connections for %d seconds", ro.MaxRefusingSeconds)
		if ro.IsUnchecked {
			cause.Message += "; if it needs more time to start, declare a health check"
		}
	}

	// Silence names no pod.
	isSilent := c.Basis == verdict.Hanging || c.Basis == verdict.Warming
	blamePod(cause, pods, func(pod *api.Pod) bool {
		return pod.Meta.Name == c.Example.Pod || (isSilent && pod.Spec.Revision == ro.Revision)
	})

	return cause
}

// queryPattern matches a path with its query, as in the access log of a web server.
var queryPattern = regexp.MustCompile(`(/[^\s?"]*)\?[^\s"]+`)

// readLogTail returns the last log lines of a pod, or nil if its node does not answer in time. It removes queries,
// which often have the tokens of visitors.
func readLogTail(ctx context.Context, r *reconcile.Request, namespace, pod string) []string {
	if pod == "" {
		return nil
	}

	ctx, cancel := context.WithTimeout(ctx, logTimeout)
	defer cancel()

	var tail api.LogTail

	path := client.Path(api.Pods.Info(), namespace, pod) + "/log-tail"
	if err := r.Client.Call(ctx, http.MethodGet, path, nil, nil, &tail); err != nil {
		r.Log.Warn("log of a failing pod not read", "ref", api.Pods.Ref(namespace, pod), "error", err)
		return nil
	}

	for i, line := range tail.Log {
		tail.Log[i] = queryPattern.ReplaceAllString(line, "$1")
	}

	return tail.Log
}

// followRequests applies the verdict to the rollout. It finds a failure if the revision is worse, and otherwise
// whether the rollout must wait for more requests. SuspectSince keeps the state between plans:
//   - Zero: the rollout proceeds. A suspicious verdict sets it to now, subject to maxSuspicions.
//   - Set, and the wait is running: the rollout waits.
//   - Set, and the wait has expired: the rollout proceeds.
//
// Only a reset to zero allows another wait: by a verdict that is no longer suspicious, or by the second healthy pod.
func followRequests(ro api.Rollout, s workload.State) (api.Rollout, assessment) {
	v := s.Requests
	if v.Rollout != ro.Number { // this plan has started another one
		v = workload.RequestVerdict{}
	}

	// A new leader has no verdict yet, and waits up to catchUp for one. The new pods may have failed all requests while
	// the cluster had no leader.
	catchUp := s.CatchUpLeft(ro.StartedAt)

	// While the verdict is pending, a suspicion that the previous leader has recorded still holds.
	isSuspicious := v.Level == verdict.Suspicious || (v.IsPending && !ro.SuspectSince.IsZero())

	switch {
	case v.Level == verdict.Worse:
		return ro, assessment{failure: v.Cause}
	case v.IsPending && catchUp > 0:
		return ro, assessment{awaitsRequests: true, recheck: catchUp}
	case ro.SuspectSince.IsZero():
		// Each new pod may be slow to listen, so the waits for that do not count against maxSuspicions.
		awaitsListener := v.Wait > 0
		if !isSuspicious || (!awaitsListener && ro.Suspicions >= maxSuspicions) {
			return ro, assessment{}
		}

		ro.SuspectSince = s.Now
		if !awaitsListener {
			ro.Suspicions++
		}
	}

	// A wait has begun, in this plan or an earlier one.
	end := ro.SuspectSince.Add(max(v.Wait, maxRequestsWait))

	// The progress deadline runs from ProgressAt. It restarts when the wait ends, so that waiting fails no rollout.
	switch {
	case !isSuspicious:
		ro.SuspectSince = time.Time{}
		ro.ProgressAt = s.Now
	case s.Now.Before(end):
		return ro, assessment{awaitsRequests: true, recheck: end.Sub(s.Now)}
	default: // the wait has expired
		ro.ProgressAt = workload.SelectLatest(ro.ProgressAt, end)
	}

	return ro, assessment{}
}

// mayStopFirst reports whether the last old pod can stop before a new one is ready.
func mayStopFirst(app *api.App) bool {
	update := api.Deref(app.Effective.Update)
	handsOverDevices := app.Spec.MayStopForDevices() && api.Desired(app) == 1

	return update.Surge.IsNone() || update.Strategy == api.StrategyRecreate || api.MinAvailable(app) == 0 ||
		handsOverDevices
}
