package app

import (
	"context"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"sync/atomic"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/verdict"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
	"github.com/clusterd/terraform-provider-clusterd/internal/concurrency/wait"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// A rollout is judged by the requests that its pods get through routes. The monitor asks the edges, and the planner
// follows its verdict. See decisions/0111-releases-are-judged-by-requests.md.

const (
	// requestsInterval is the time between two questions to the edges. Each node adds intervalPerNode in a large
	// cluster, and a canary that has been held for maxRequestsWait needs only heldInterval.
	requestsInterval = 250 * time.Millisecond
	intervalPerNode  = 2 * time.Millisecond
	heldInterval     = 2 * time.Second

	// maxRequestsWait is how long a suspicious rollout waits for a conclusive verdict.
	maxRequestsWait = time.Minute
	// listenGrace is how long a pod without a health check may refuse connections. It ends before maxRequestsWait,
	// or the old pods would stop for pods that never listen.
	listenGrace = 50 * time.Second
	// logTimeout is how long a rollback waits for the log lines of its cause.
	logTimeout = time.Second
)

// judgedApps have a rollout that replaces the pods of a complete one. A rollback is not judged, because nothing
// better could follow it.
var judgedApps = reconcile.NewSubset(api.Apps, isJudged)

func isJudged(app *api.App) bool {
	ro := &app.Status.Rollout
	healthy := app.Status.LastHealthy()

	return ro.Phase == api.RolloutInProgress && !ro.IsRollback() && healthy != nil && healthy.Revision != ro.Revision &&
		api.Deref(app.Effective.Update).ChecksRequests()
}

// requestMonitor judges all rollouts at once. It has a loop of its own, so that a slow edge delays no plan.
type requestMonitor struct {
	changed wait.Signal

	askedAt  time.Time
	verdicts atomic.Pointer[map[api.Ref]workload.RequestVerdict] // only those that are not verdict.NoWorse
}

// newLoop returns the loop that asks the edges while an app behind a route rolls out.
func (m *requestMonitor) newLoop() reconcile.Loop {
	all := api.Apps.Ref("", "")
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
		Reconcile: m.judgeRollouts,
	}
}

// source enqueues apps when a verdict has changed.
func (m *requestMonitor) source() reconcile.Source {
	return reconcile.OnSignal(m.changed, func(snap *reconcile.Snapshot) []api.Ref {
		return reconcile.ListRefs(api.Apps, judgedApps.List(snap, "")...)
	})
}

// findVerdict returns the last verdict about the current rollout of an app.
func (m *requestMonitor) findVerdict(app *api.App) workload.RequestVerdict {
	v := api.Deref(m.verdicts.Load())[app.Ref()]
	if v.AppUID != app.Meta.UID || v.Rollout != app.Status.Rollout.Number {
		return workload.RequestVerdict{}
	}

	return v
}

func (m *requestMonitor) judgeRollouts(ctx context.Context, r *reconcile.Request) (time.Duration, error) {
	snap := r.Snapshot

	apps := slices.DeleteFunc(judgedApps.List(snap, ""), func(app *api.App) bool { return !isRouted(snap, app) })
	if len(apps) == 0 {
		m.verdicts.Store(nil)
		return 0, nil
	}

	interval := chooseInterval(apps, len(snap.Nodes()), api.Now())
	if left := interval - time.Since(m.askedAt); left > 0 {
		return left, nil
	}

	m.askedAt = time.Now()

	responses, isComplete, err := r.Client.ReadResponses(ctx, reconcile.ListRefs(api.Apps, apps...))
	if err != nil {
		return 0, err
	}

	verdicts := map[api.Ref]workload.RequestVerdict{}
	hasChanged := false

	for _, app := range apps {
		pods := reconcile.By(snap, api.Pods, "app", app.Meta.Namespace, app.Meta.Name)
		comparison := verdict.Compare(summarizeRollout(app, pods, api.Now()), responses[app.Ref()])

		// The edge that is silent now may be the one that has seen the errors.
		v := m.findVerdict(app)
		isFinal := v.Level == verdict.Worse
		if comparison.Level > v.Level || (comparison.Level < v.Level && isComplete && !isFinal) {
			v = workload.RequestVerdict{
				AppUID:  app.Meta.UID,
				Rollout: app.Status.Rollout.Number,
				Level:   comparison.Level,
			}
			hasChanged = true
		}

		if v.Level == verdict.Worse && !isFinal {
			v.Cause = describeComparison(comparison, pods)
			v.Cause.Log = readLogTail(ctx, r, app.Meta.Namespace, v.Cause.Pod)
		}

		if v.Level != verdict.NoWorse {
			verdicts[app.Ref()] = v
		}
	}

	m.verdicts.Store(&verdicts)

	if hasChanged {
		m.changed.Notify()
	}

	return interval, nil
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
	ro := verdict.Rollout{
		Revision:    app.Status.Rollout.Revision,
		StartAge:    ageOf(app.Status.Rollout.StartedAt) + 1, // a pod may be ready within that second
		HealthyAge:  ageOf(app.Status.LastHealthy().EndedAt),
		StopsFirst:  update.Surge.IsNone() || update.Strategy == api.StrategyRecreate,
		IsUnchecked: app.Effective.Health == nil,
	}

	sets := newPodSets(pods, ro.Revision)
	ro.HasOthers = len(workload.Ready(sets.outdated)) > 0
	ro.MayBeStarting = ro.IsUnchecked && !slices.ContainsFunc(workload.Ready(sets.current), func(pod *api.Pod) bool {
		return now.Sub(pod.Status.ReadyAt) >= listenGrace
	})

	return ro
}

// describeComparison returns the cause of a rollout whose revision is worse. pods are those of its app.
func describeComparison(c verdict.Comparison, pods []*api.Pod) *api.Cause {
	others := "the others"
	if c.IsWithPast {
		others = "the previous ones in their last minutes"
	}

	cause := &api.Cause{
		Reason: api.ReasonRequestsFailed,
		Message: fmt.Sprintf("%d of %d requests to the new pods failed (%s), and %d of %d to %s",
			c.New.Failed, c.New.Requests, c.Example, c.Others.Failed, c.Others.Requests, others),
	}

	// The name comes from an edge, and must not lead to the log of another app.
	if i := slices.IndexFunc(pods, func(pod *api.Pod) bool { return pod.Meta.Name == c.Example.Pod }); i >= 0 {
		cause.Pod = pods[i].Meta.Name
		cause.Node = pods[i].Spec.Node
		explain.BlameOOMKills(cause, pods[i])
	}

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

// followRequests returns the cause if the requests show that the revision is worse. Otherwise it records since when
// they are suspicious, and returns whether the rollout waits for more of them.
func (p *planner) followRequests() (cause *api.Cause, mustWait bool) {
	ro := &p.Status.Rollout

	v := p.state.Requests
	if v.Rollout != ro.Number { // this plan has started another one
		v = workload.RequestVerdict{}
	}

	if v.Level == verdict.Worse {
		return v.Cause, false
	}

	if v.Level == verdict.Suspicious && ro.SuspectSince.IsZero() {
		ro.SuspectSince = p.now
	}

	if ro.SuspectSince.IsZero() {
		return nil, false
	}

	end := ro.SuspectSince.Add(maxRequestsWait)
	if v.Level == verdict.Suspicious && p.now.Before(end) {
		p.requeue(end.Sub(p.now))
		return nil, true
	}

	// The wait does not count against the deadline.
	ro.ProgressAt = selectLatest(ro.ProgressAt, slices.MinFunc([]time.Time{end, p.now}, time.Time.Compare))

	if v.Level == verdict.NoWorse {
		ro.SuspectSince = time.Time{}
	}

	return nil, false
}
