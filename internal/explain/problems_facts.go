package explain

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/clock"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const maxFactsInDetail = 3

// findFactProblem returns that ready pods of an app turn work away, or nil. A failed connection and a CPU limit are no
// problems, because an app can work well with them.
func findFactProblem(pods []*api.Pod, now time.Time) *api.Problem {
	closed := 0
	limited := 0

	var first api.LimitHit

	for _, p := range pods {
		f := p.Status.Facts
		if !p.Status.Ready {
			continue
		}

		// Without a health check, a pod can be ready while its program still starts.
		if len(f.ClosedPorts) > 0 && (len(f.Listeners) > 0 || clock.Since(p.Status.ReadyAt, now) > startGrace) {
			closed++
		}

		if i := slices.IndexFunc(f.Limits, isRefusing); i >= 0 {
			limited++

			if limited == 1 || f.Limits[i].Since.Before(first.Since) {
				first = f.Limits[i]
			}
		}
	}

	switch {
	case closed > 0:
		return &api.Problem{
			Reason:  api.ReasonAppDegraded,
			Cause:   api.ReasonPortClosed,
			Message: fmt.Sprintf("is degraded: %d of %d pods do not listen on their service's port", closed, len(pods)),
		}
	case limited > 0:
		return &api.Problem{
			Reason: api.ReasonAppDegraded,
			Cause:  api.ReasonLimitReached,
			Since:  first.Since,
			Message: fmt.Sprintf("is degraded: %d of %d pods have run out of %s",
				limited, len(pods), nameResource(first.Resource)),
		}
	}

	return nil
}

// addFacts adds the facts of pods to the problems of apps, jobs and routes. pods has the live ones by app.
func (r *Report) addFacts(objects []api.Any, pods map[api.Ref][]*api.Pod) {
	if len(r.Problems) == 0 {
		return
	}

	ofRoute := map[api.Ref]api.RouteFailure{}
	ofFailure := map[api.Ref]api.PodFacts{} // by job or app, for its last failed run or rollout
	apps := map[api.Ref]*api.App{}

	var services []*api.Service

	for _, o := range objects {
		switch o := o.(type) {
		case *api.Route:
			ofRoute[o.Ref()] = o.Status.Failure
		case *api.Job:
			if i := slices.IndexFunc(o.Status.Runs, func(r api.Run) bool { return r.Phase == api.RunFailed }); i >= 0 {
				ofFailure[o.Ref()] = api.Deref(o.Status.Runs[i].Cause).Facts
			}
		case *api.App:
			apps[o.Ref()] = o

			if o.Status.HasRolledBack() {
				ofFailure[o.Ref()] = api.Deref(o.Status.History[0].Cause).Facts
			}
		case *api.Service:
			services = append(services, o)
		}
	}

	stopped := indexStopped(services)

	for i := range r.Problems {
		p := &r.Problems[i]

		switch {
		case p.Reason == api.ReasonRolledBack || p.Reason == api.ReasonJobFailed: // no live pod has failed
			addToProblem(p, []api.PodFacts{ofFailure[p.Object]}, stopped)
		case p.Object.Kind == api.Routes.Name && p.Cause == api.ReasonRequestsFailed:
			failure := ofRoute[p.Object]
			facts := listFacts(pods[api.Apps.Ref(p.Object.Namespace, failure.App)])

			// An undo would take back a good release that has only happened to precede the dependency's failure.
			if findStoppedDependency(p.Object.Namespace, facts, stopped).service != "" {
				p.Detail = failure.Message
			}

			addToProblem(p, facts, stopped)
		case TopicOf(*p).reason == api.ReasonAppUnavailable: // facts do not explain the others, such as a held secret
			facts := listFacts(pods[p.Object])
			addToProblem(p, facts, stopped)

			// If all pods fail their check, a dependency that is down comes first.
			down := findStoppedDependency(p.Object.Namespace, facts, stopped)
			if a := apps[p.Object]; a != nil && down.service != "" && p.Reason == api.ReasonAppUnavailable {
				p.Message = cmp.Or(api.Deref(findSharedFailure(a, pods[p.Object], down)).Message, p.Message)
			}
		}
	}
}

// listFacts returns each fact of pods once.
func listFacts(pods []*api.Pod) (facts []api.PodFacts) {
	for _, o := range foldFacts(pods) {
		facts = append(facts, o.cause.Facts)
	}

	return facts
}

// addToProblem adds facts to the detail of a problem, with the fix of one that is its cause, and a dependency that is
// down to its message. The message goes into notifications, so it has no text that a workload has chosen.
func addToProblem(p *api.Problem, facts []api.PodFacts, stopped map[string]*api.Service) {
	var observed []string

	for _, f := range facts {
		for _, clause := range DescribeFacts(f) {
			observed = append(observed, "Observed: "+clause)
		}
	}

	if down := findStoppedDependency(p.Object.Namespace, facts, stopped); down.service != "" {
		p.Message = joinSentences(p.Message, human.Capitalize(down.String()))
	}

	observed = observed[:min(len(observed), maxFactsInDetail)]
	p.Detail = joinSentences(p.Detail, joinSentences(observed...), fixOfProblem(p.Cause, facts))
}

// fixOfProblem returns the fix of the first fact that is the cause of a problem, or "".
func fixOfProblem(cause api.Reason, facts []api.PodFacts) string {
	for _, f := range facts {
		if cause == api.ReasonPortClosed && len(f.ClosedPorts) > 0 {
			return fixOfClosedPorts(f)
		}

		if i := slices.IndexFunc(f.Limits, isRefusing); cause == api.ReasonLimitReached && i >= 0 {
			return fixOfLimit(f.Limits[i])
		}
	}

	return ""
}
