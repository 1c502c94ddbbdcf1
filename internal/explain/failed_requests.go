package explain

import (
	"fmt"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// failedRoute is a route that keeps failing requests, with the part of one app.
type failedRoute struct {
	route   *api.Route
	failure api.RouteFailure
}

// addFailedRequests adds the routes whose requests an app keeps failing. The problem of the first one covers the app.
func (d *diagnosis) addFailedRequests(a *api.App) {
	failures := slices.Clone(d.cluster.indexFailures(a.Meta.Namespace)[a.Meta.Name])
	failures = slices.DeleteFunc(failures, func(f failedRoute) bool { return isOfOutage(f.failure, d) })

	for _, failed := range failures {
		d.add(api.StateFailing, d.cluster.describeFailure(failed))
	}

	if len(failures) > 0 {
		d.addProblem(api.Finding{
			Reason:    api.ReasonRequestsFailed,
			Since:     failures[0].failure.Since,
			Message:   "keeps failing requests of route " + failures[0].route.Meta.Name,
			CoveredBy: api.FindingID{Object: failures[0].route.Ref(), Reason: api.ReasonRouteFailing},
		})
	}
}

// indexFailures returns the failures of the routes of a namespace, by app.
func (c *Cluster) indexFailures(namespace string) map[string][]failedRoute {
	return remember(c.failures, namespace, func() map[string][]failedRoute {
		byApp := map[string][]failedRoute{}

		for _, r := range list(c, api.Routes, namespace) {
			for _, failure := range r.Status.ListFailures() {
				if !r.Meta.IsDeleting() {
					byApp[failure.App] = append(byApp[failure.App], failedRoute{r, failure})
				}
			}
		}

		return byApp
	})
}

// describeFailure returns the cause that an app keeps failing requests of a route.
func (c *Cluster) describeFailure(failed failedRoute) api.Finding {
	route, failure := failed.route, failed.failure
	app := api.Apps.Ref(route.Meta.Namespace, failure.App)

	f := api.Finding{Object: route.Ref(), Reason: api.ReasonRequestsFailed, Since: failure.Since}
	f.Message = "route " + route.Meta.Name + " keeps failing requests: " + failure.Message
	logs := act("logs", route.Ref(), "--tail", "100")

	if failure.App != "" {
		f.Message = "app " + app.Name + " keeps failing requests of route " + route.Meta.Name + ": " + failure.Message
		f.Object = app
		logs.Object = app
	}

	pods := listLive(c.Objects.ListPods(app))
	failing := api.Deref(api.Deref(c.inquiry).Requests).FailingPod

	if slices.ContainsFunc(pods, func(p *api.Pod) bool { return p.Meta.Name == failing }) {
		logs.Object = api.Pods.Ref(app.Namespace, failing)
	}

	f.Advice = advise("Look for the error in the logs: %s", logs)

	switch down := c.findStoppedDependency(app.Namespace, listFacts(pods)); {
	case down.service != "": // an undo would take back a good release that has only happened to precede this
		f.Message = joinSentences(f.Message, human.Capitalize(down.String()))
		f.Advice = advise("Repair that service: %s", whyCommand(api.Services.Ref(app.Namespace, down.service)))
	case failure.Generation > 0:
		f.Message += fmt.Sprintf(". The failures began after the rollout of generation %d of app %s",
			failure.Generation, failure.App)
		f.Advice = joinAdvice(advise("Restore the previous version: %s", act("rollout undo", app)), f.Advice)
	}

	return f
}

// isOfOutage reports whether requests fail only because their app has no ready pod, which is its own problem.
func isOfOutage(failure api.RouteFailure, app *diagnosis) bool {
	return failure.Reason == api.ReasonNoReadyPods && app.main.Reason != ""
}

// listFailedRequests returns a cause for each app that keeps failing requests of a route, unless its outage says that.
func (c *Cluster) listFailedRequests(r *api.Route) (causes []api.Finding) {
	for _, failure := range r.Status.ListFailures() {
		app := find(c, api.Apps, r.Meta.Namespace, failure.App)
		if app == nil || !isOfOutage(failure, c.diagnose(app)) {
			causes = append(causes, c.describeFailure(failedRoute{r, failure}))
		}
	}

	return causes
}

// nameFailingApps names the apps in the problem of a route, which may be shared by several.
func (d *diagnosis) nameFailingApps(p *api.Finding, failures []api.Finding) {
	var apps []string
	var pods []*api.Pod

	for _, f := range failures {
		if f.Object.Kind == api.Apps.Name {
			apps = append(apps, nameObject(f.Object))
			pods = append(pods, listLive(d.cluster.Objects.ListPods(f.Object))...)
		}
	}

	if len(apps) > 0 {
		p.Message += ", at " + human.List(apps, maxNamedAffected)
	}

	d.nameStoppedDependency(p, listFacts(pods)...)
}
