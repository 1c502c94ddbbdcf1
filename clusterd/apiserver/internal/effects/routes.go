package effects

import (
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/admission"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/apiserver/internal/state"
	"github.com/clusterd/terraform-provider-clusterd/clusterd/routecert"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/explain"
)

// newUnservedFault returns that a route or service fails requests. at is its field with the problem, or "".
func newUnservedFault(object api.Ref, at string, problem api.Finding) fault {
	return fault{
		faultKey: faultKey{
			object: object,
			effect: api.EffectUnserved,
			cause:  problem.Reason,
			detail: at + " " + problem.Object.String(),
		},
		summary: "would fail requests",
		message: problem.Message,
	}
}

// newBackendFault is newUnservedFault for a problem that a change of the app behind a service can solve.
func newBackendFault(object api.Ref, service *api.Service, problem api.Finding) fault {
	x := newUnservedFault(object, service.Meta.Name, problem)
	x.remedies = []api.Ref{api.Apps.Ref(service.Meta.Namespace, service.Spec.App)}

	return x
}

// findRouteFaults returns the faults of the services and routes of a namespace, and of other routes that use it.
func (v view) findRouteFaults(namespace string) (faults []fault) {
	for _, route := range listUsers(v, api.Routes, namespace) {
		// The view keeps the first error passed to v.fail. That voids all results, so stopping early only saves work.
		if v.getError() != nil {
			return nil
		}

		faults = append(faults, v.checkRoute(route)...)
	}

	for _, service := range list(v, api.Services, namespace) {
		for _, problem := range explain.FindAccessProblems(service, v.readBackend(service)) {
			faults = append(faults, newBackendFault(api.Services.Ref(namespace, service.Meta.Name), service, problem))
		}
	}

	return faults
}

func (v view) checkRoute(route *api.Route) (faults []fault) {
	namespace := route.Meta.Namespace
	ref := api.Routes.Ref(namespace, route.Meta.Name)
	services := map[string]*api.Service{}

	for _, name := range route.Effective.ServiceNames() {
		service := get(v, api.Services, namespace, name)
		if service == nil {
			// FindServiceProblems below reports a missing service.
			continue
		}

		services[name] = service
		for _, problem := range explain.FindBackendProblems(route, service, v.readBackend(service)) {
			faults = append(faults, newBackendFault(ref, service, problem))
		}
	}

	problems := explain.FindServiceProblems(route, services)
	for _, problem := range append(problems, explain.FindRuleProblems(route, services)...) {
		faults = append(faults, newUnservedFault(ref, "", problem))
	}

	for _, name := range route.Effective.MirrorNames() {
		if problem, exists := explain.FindMirrorProblem(get(v, api.Services, namespace, name)); exists {
			x := newUnservedFault(ref, "mirror", problem)
			x.summary = "would not mirror requests"
			faults = append(faults, x)
		}
	}

	_, trust, err := v.Vault.ResolveTrust(v.snap.Get, route)
	v.fail(err)

	for _, problem := range admission.ObserveProtections(v.snap, route, trust).FindProblems(route) {
		faults = append(faults, newUnservedFault(ref, problem.At, problem.Finding))
	}

	// A lack of ready pods is no fault. Otherwise a repair would seem to break the route: a service that gets its port
	// back may have no ready pod yet.
	faults = slices.DeleteFunc(faults, func(x fault) bool {
		return x.cause == api.ReasonPodsNotReady || x.cause == api.ReasonNoReplicas
	})

	if message := v.checkCertificate(route); message != "" {
		faults = append(faults, fault{
			faultKey: faultKey{object: ref, effect: api.EffectSecretLost},
			summary:  "would have no usable certificate in its secret",
			message:  message,
		})
	}

	return faults
}

// findRoutesWithoutApp returns the routes that lead to an app, if that does not exist. checkRoute leaves them out,
// because a service that follows a renamed app looks the same.
func (v view) findRoutesWithoutApp(app api.Ref) (faults []fault) {
	if v.getStored(app) != nil {
		return nil
	}

	for _, route := range list(v, api.Routes, app.Namespace) {
		for _, name := range route.Effective.ServiceNames() {
			if api.Deref(get(v, api.Services, app.Namespace, name)).Spec.App != app.Name {
				continue
			}

			cause := api.Cause{
				Reason:  api.ReasonAppMissing,
				Message: "service " + name + " would lose its app " + app.Name,
			}
			x := newUnservedFault(route.Ref(), name, api.Finding{Cause: cause})
			x.remedies = []api.Ref{api.Services.Ref(app.Namespace, name)}
			faults = append(faults, x)
		}
	}

	return faults
}

// checkCertificate returns why the secret in tls.secret of a route cannot be used, or "".
func (v view) checkCertificate(route *api.Route) string {
	name := api.Deref(route.Effective.TLS).Secret
	if name == "" {
		return ""
	}

	values, err := v.Vault.ReadSecretIn(v.snap, route.Meta.Namespace, name)
	v.fail(err)

	if values == nil {
		return api.DescribeMissingSecret("tls.secret")
	}

	if _, _, err := routecert.ReadSecret(values, route.Effective.Hosts, api.Now()); err != nil {
		return "secret " + name + " cannot be used: " + err.Error()
	}

	return ""
}

func (v view) readBackend(s *api.Service) explain.Backend {
	return explain.Backend{
		App:       get(v, api.Apps, s.Meta.Namespace, s.Spec.App),
		Namespace: get(v, api.Namespaces, "", s.Meta.Namespace),
	}
}

// findRoutesWithoutEdge returns a fault for each route if no node serves routes.
func (v view) findRoutesWithoutEdge() (faults []fault) {
	network := v.snap.Network()

	advice := network.Effective.ExplainNoEdge(v.listNodes())
	if advice == "" {
		return nil
	}

	cause := api.Cause{Reason: api.ReasonNoEdge, Message: "no node serves routes: " + advice}

	v.snap.Each(state.Routes.Prefix(""), "", func(route *state.Object) bool {
		faults = append(faults, newUnservedFault(route.Ref(), "", api.Finding{Cause: cause}))
		return true
	})

	return faults
}
