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
	var uses []use

	needs := graph{} // from clients to servers; it may have cycles
	for _, w := range c.workloads {
		for _, u := range slices.Concat(c.findPeerUses(w), c.findUses(w)) {
			c.result.DependOn(w.ref, u.service.ref)

			if u.server == nil {
				continue
			}

			uses = append(uses, u)
			needs[w] = append(needs[w], u.server)

			if u.isNeededByServer {
				needs[u.server] = append(needs[u.server], w)
			}
		}
	}

	// A use is mutual if the server also needs the client, directly or through other workloads.
	isMutual := func(u use) bool { return importer.CanReach(u.server, u.client, needs.listNext) }

	isEarly := map[*object]bool{}
	for _, u := range uses {
		if isMutual(u) {
			c.result.CreateEarly(u.service.ref)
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

// use says that a workload reaches an app through a Service.
type use struct {
	client  *workload
	service *object
	server  *workload // nil for a host outside the cluster

	// isNeededByServer means that the server may become ready only after the client has connected, as the query
	// frontend of Loki does. Its Service then publishes pods that are not ready.
	isNeededByServer bool
}

// findApps returns the workloads behind a Service, which are none if it is left out or stands for an outside host.
func (c *converter) findApps(service *object) (apps []*workload) {
	names := api.Deref(c.findService(service.namespace, service.name)).Spec.ListApps()

	for _, w := range c.workloads {
		if w.app() != nil && w.namespace == service.namespace && slices.Contains(names, w.ref.Name) {
			apps = append(apps, w)
		}
	}

	return apps
}

// hostInText matches what can be a host name: a whole value, a host in a URL or option, a name with a port, or one
// in a lookup such as dns+HOST or _grpc._tcp.HOST.
var hostInText = regexp.MustCompile(`^([a-z0-9.-]+)$|` +
	`(?://|@|-h |(?i:host)["']?[ =:]+["']?|dns[a-z]*\+|\._(?:tcp|udp)\.)([a-z0-9.-]+)|` +
	`(?:^|[\s=,"'])([a-z0-9.-]+):\d`)

// findUses returns how a workload uses the services whose names are in its settings, also within the host name of a
// StatefulSet's member, such as db-0.db.
func (c *converter) findUses(w *workload) (uses []use) {
	find := func(host string) *object {
		name, domain, _ := strings.Cut(host, ".")
		namespace, _, _ := strings.Cut(domain, ".")

		return c.byID[id{kindService, cmp.Or(namespace, w.namespace), name}]
	}

	for _, text := range w.texts {
		for _, match := range hostInText.FindAllStringSubmatch(text, -1) {
			host := cmp.Or(match[1:]...)
			set := "" // the StatefulSet, if the host is one of its members

			service := find(host)
			if member, domain, _ := strings.Cut(host, "."); service == nil && ordinalSuffix.MatchString(member) {
				service = find(domain)
				set = ordinalSuffix.ReplaceAllString(member, "")
			}

			for _, u := range c.listUses(w, service, set) {
				if !slices.Contains(uses, u) {
					uses = append(uses, u)
				}
			}
		}
	}

	return uses
}

// listUses returns a use for each app behind a Service, which may be nil, or only for the StatefulSet named set.
func (c *converter) listUses(client *workload, o *object, set string) (uses []use) {
	service, isConverted := api.Deref(o).counterpart.(*api.Service)
	if !isConverted {
		return nil
	}

	if service.Spec.IsOutside() {
		return []use{{client: client, service: o}}
	}

	servers := c.findApps(o)
	if i := slices.IndexFunc(servers, func(w *workload) bool { return w.name == set }); i >= 0 {
		servers = servers[i : i+1]
	}

	for _, server := range servers {
		isNeeded := set == "" && api.Deref(service.Spec.PublishNotReady)
		uses = append(uses, use{client: client, service: o, server: server, isNeededByServer: isNeeded})
	}

	return uses
}

// findPeerUses returns how a workload uses its own headless Services. Settings often do not show that: scripts compute
// the names of a StatefulSet's members, and the members of a gossip ring have its name in a list.
func (c *converter) findPeerUses(w *workload) (uses []use) {
	for _, o := range c.list(kindService) {
		service, isConverted := o.counterpart.(*api.Service)
		if !isConverted || o.namespace != w.namespace || !service.Spec.IsHeadless() {
			continue
		}

		if !slices.Contains(c.findApps(o), w) {
			continue
		}

		switch {
		case o == c.findGoverningService(w):
			uses = append(uses, c.listUses(w, o, w.name)...)
		case len(service.Spec.Apps) > 0 || api.Deref(service.Spec.PublishNotReady):
			uses = append(uses, c.listUses(w, o, "")...)
		}
	}

	return uses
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
