package service

import (
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/controller/internal/workload"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/reconcile"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// planName is planService for a service with apps or resolves_to, which is only a name in DNS. Nodes resolve it from
// its spec and from the slices of the apps, so its own slice is empty, and only lets them acknowledge its changes.
// pods has the pods of each app that exists.
func planName(svc *api.Service, pods map[string][]*api.Pod, existing []*api.Endpoints) (p plan) {
	p.status.ObservedGeneration = svc.Meta.Generation

	var missing []string

	for _, app := range svc.Effective.Apps {
		if _, exists := pods[app]; !exists {
			missing = append(missing, app)
		}

		p.status.Endpoints += len(workload.Filter(pods[app], api.AcceptsConnections))
	}

	switch {
	// This is reported beside the pods of other apps, too. Otherwise a misspelt name would go unnoticed.
	case len(missing) > 0:
		p.status.Reason = api.ReasonAppMissing
		p.status.Message = fmt.Sprintf("there is no app %s in namespace %s",
			strings.Join(missing, " or "), svc.Meta.Namespace)
	case p.status.Endpoints == 0 && !svc.Effective.IsOutside():
		p.status.Reason = api.ReasonPodsNotReady
		p.status.Message = "no pod of " + svc.Effective.DescribeTarget() + " is ready"
	}

	p.updateSlices(newServiceTemplate(svc, newSliceSpec(svc, nil, api.EndpointsTarget{})), existing, nil)

	return p
}

// readPodsByApp returns the pods of each app of a service that exists.
func readPodsByApp(snap *reconcile.Snapshot, svc *api.Service) map[string][]*api.Pod {
	pods := map[string][]*api.Pod{}

	for _, app := range svc.Effective.Apps {
		if reconcile.Get(snap, api.Apps, svc.Meta.Namespace, app) != nil {
			pods[app] = listReachablePods(snap, svc.Meta.Namespace, app)
		}
	}

	return pods
}

// servicesByApp also has the services with apps, unlike the index of the kind.
var servicesByApp = reconcile.NewIndex(api.Services, func(s *api.Service) []string { return s.Spec.ListApps() })

// listAppsOfService returns the apps whose own slices depend on a service.
func listAppsOfService(_ *reconcile.Snapshot, s *api.Service) (refs []api.Ref) {
	for _, app := range s.Spec.ListApps() {
		refs = append(refs, api.Apps.Ref(s.Meta.Namespace, app))
	}

	return refs
}

// needsOwnSlices reports whether an app with these services has endpoint slices of its own.
func needsOwnSlices(app *api.App, services []*api.Service) bool {
	isHeadless := func(s *api.Service) bool { return s.Effective.IsHeadless() }
	return app.Effective.Stateful != nil || len(services) == 0 || slices.ContainsFunc(services, isHeadless)
}
