package kubernetes

import (
	"cmp"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const hookAnnotation = "helm.sh/hook"

// hasHook reports whether an object is a Helm hook for one of the events.
func hasHook(o *object, events ...string) bool {
	for event := range strings.SplitSeq(o.annotation(hookAnnotation).Text(), ",") {
		if slices.Contains(events, strings.TrimSpace(event)) {
			return true
		}
	}

	return false
}

func isPreHook(o *object) bool  { return hasHook(o, "pre-install", "pre-upgrade") }
func isPostHook(o *object) bool { return hasHook(o, "post-install", "post-upgrade") }

// isInstalled reports whether an installation or an upgrade creates an object. Hooks for tests, deletions and
// rollbacks must not run at an apply.
func isInstalled(o *object) bool {
	phase := o.root.Peek("metadata").Peek("annotations").Peek("argocd.argoproj.io/hook")
	if phase != nil && slices.Contains([]string{"PreDelete", "PostDelete", "SyncFail", "Skip"}, phase.Value) {
		return false
	}

	return o.annotation(hookAnnotation).Text() == "" || isPreHook(o) || isPostHook(o)
}

// graph has the workloads that each workload waits for.
type graph map[*workload][]*workload

func (g graph) listNext(w *workload) []*workload { return g[w] }

// orderWorkloads makes each workload wait for the services that its settings name, and for hooks. Kubernetes
// restarts pods until they find what they need, whereas an apply fails if that takes long.
//
// Normally a client waits for a service, and the service waits for its app, the server. If two apps need each other,
// that would be a cycle in Terraform. Their services are therefore created early: they do not wait for their apps.
func (c *converter) orderWorkloads() {
	type use struct {
		client, server *workload
		service        api.Ref
	}

	var uses []use

	needs := graph{} // from clients to servers; it may have cycles
	for _, w := range c.workloads {
		for _, service := range c.findUsedServices(w) {
			server := c.findApp(service)
			uses = append(uses, use{w, server, service.ref})
			needs[w] = append(needs[w], server)
		}
	}

	// A use is mutual if the server also needs the client, directly or through other workloads.
	isMutual := func(u use) bool { return importer.CanReach(u.server, u.client, needs.listNext) }

	isEarly := map[api.Ref]bool{}
	for _, u := range uses {
		c.result.DependOn(u.client.ref, u.service)

		if isMutual(u) {
			c.result.CreateEarly(u.service)
			isEarly[u.service] = true
		}
	}

	waits := graph{} // needs without its cycles, which is the order that Terraform follows
	for _, u := range slices.DeleteFunc(uses, isMutual) {
		waits[u.client] = append(waits[u.client], u.server)

		// An early service does not wait for the server, so a client outside the cycle must do that itself.
		if isEarly[u.service] {
			c.result.DependOn(u.client.ref, u.server.ref)
		}
	}

	c.orderHooks(waits)
}

// findApp returns the workload behind a Service. The Service must have a counterpart: the object of clusterd that it
// was converted to.
func (c *converter) findApp(service *object) *workload {
	app := api.Apps.Ref(service.ref.Namespace, service.counterpart.(*api.Service).Spec.App)
	return c.workloads[slices.IndexFunc(c.workloads, func(w *workload) bool { return w.ref == app })]
}

// hostInText matches what can be a host name: a whole value, a host in a URL or option, or a name with a port.
var hostInText = regexp.MustCompile(`^([a-z0-9.-]+)$|(?://|@|-h |(?i:host)["']?[ =:]+["']?)([a-z0-9.-]+)|` +
	`(?:^|[\s=,"'])([a-z0-9.-]+):\d`)

// findUsedServices returns the services whose names are in the settings of a workload, also within the host name of a
// StatefulSet's member, such as db-0.db. A StatefulSet always uses its headless Service, because scripts compute the
// names of members.
func (c *converter) findUsedServices(w *workload) (services []*object) {
	if governing := c.findGoverningService(w); governing != nil {
		if service, ok := governing.counterpart.(*api.Service); ok && service.Spec.IsHeadless() {
			services = append(services, governing)
		}
	}

	find := func(host string) *object {
		name, domain, _ := strings.Cut(host, ".")
		namespace, _, _ := strings.Cut(domain, ".")

		return c.byID[id{kindService, cmp.Or(namespace, w.namespace), name}]
	}

	for _, text := range w.texts {
		for _, match := range hostInText.FindAllStringSubmatch(text, -1) {
			host := cmp.Or(match[1:]...)

			service := find(host)
			if member, domain, _ := strings.Cut(host, "."); service == nil && ordinalSuffix.MatchString(member) {
				service = find(domain)
			}

			if service != nil && service.counterpart != nil && !slices.Contains(services, service) {
				services = append(services, service)
			}
		}
	}

	return services
}

// step is when Helm creates a workload.
type step struct {
	phase  int // -1 before, 0 with and 1 after the objects of the release
	weight int
}

func (s step) compare(other step) int {
	return cmp.Or(s.phase-other.phase, cmp.Compare(s.weight, other.weight))
}

func findStep(w *workload) step {
	weight, _ := strconv.Atoi(w.annotation("helm.sh/hook-weight").Text()) // as in Helm, other text is 0

	switch {
	case isPostHook(w.object):
		return step{1, weight}
	case isPreHook(w.object):
		return step{-1, weight}
	}

	return step{}
}

// orderHooks makes workloads wait for those of earlier steps, unless these need them.
func (c *converter) orderHooks(waits graph) {
	steps := map[*workload]step{}
	for _, w := range c.workloads {
		steps[w] = findStep(w)
	}

	ordered := slices.Clone(c.workloads)
	slices.SortStableFunc(ordered, func(a, b *workload) int { return steps[a].compare(steps[b]) })

	for i, w := range ordered {
		if steps[w].phase != 0 {
			w.annotation(hookAnnotation).Report("the hook is part of each apply, with depends_on for its order, " +
				"and runs again when it changes: remove it if it is only for upgrades, or only for installations")
		}

		// The nearest steps come first, so that the edges to earlier ones turn out to be redundant.
		for _, earlier := range slices.Backward(ordered[:i]) {
			if steps[earlier] == steps[w] {
				continue
			}

			// The first path would make this edge a cycle, and the second makes it redundant.
			if !importer.CanReach(earlier, w, waits.listNext) && !importer.CanReach(w, earlier, waits.listNext) {
				waits[w] = append(waits[w], earlier)
				c.result.DependOn(w.ref, earlier.ref)
			}
		}
	}
}
