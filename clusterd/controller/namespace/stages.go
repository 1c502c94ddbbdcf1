package namespace

import (
	"maps"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// No attribute says which app needs which, because Terraform orders an apply by itself. So the order of a resume
// follows from what the apps are, and from the hosts that their specs name. A wrong guess only costs restarts.

// The tiers of apps, in the order in which they start.
const (
	tierNode     = iota // on every node, such as log collectors
	tierData            // databases and brokers
	tierInternal        // caches and internal APIs
	tierClient          // sites and workers
)

// groupByStage returns some of the namespace's apps in the order in which they start.
func (w workloads) groupByStage(apps []*api.App) (groups [][]*api.App) {
	tiers := w.chooseTiers()
	named := w.findNamedApps()
	byStage := map[int][]*api.App{}

	for _, app := range apps {
		// A client needs all that its server needs, and itself. So its stage is later, unless they name each other.
		needed := []string{app.Meta.Name}
		tier := tierNode

		for i := 0; i < len(needed); i++ {
			tier = max(tier, tiers[needed[i]])

			for _, name := range named[needed[i]] {
				if !slices.Contains(needed, name) {
					needed = append(needed, name)
				}
			}
		}

		stage := tier*len(w.apps) + len(needed) - 1
		byStage[stage] = append(byStage[stage], app)
	}

	for _, stage := range slices.Sorted(maps.Keys(byStage)) {
		groups = append(groups, byStage[stage])
	}

	return groups
}

// chooseTiers returns the tier of each app.
func (w workloads) chooseTiers() map[string]int {
	isRoutedService := map[api.Ref]bool{}

	for _, route := range w.routes {
		for _, ref := range api.ListWokenServices(route) {
			isRoutedService[ref] = true
		}
	}

	hasService := map[string]bool{}
	isRouted := map[string]bool{}

	for _, service := range w.services {
		hasRoute := isRoutedService[api.Services.Ref(service.Meta.Namespace, service.Meta.Name)]

		for _, app := range service.Spec.ListApps() {
			hasService[app] = true
			isRouted[app] = isRouted[app] || hasRoute
		}
	}

	tiers := map[string]int{}

	for _, app := range w.apps {
		name := app.Meta.Name
		isStateful := app.Effective.Stateful != nil

		switch {
		case isRouted[name] && isStateful: // a broker with a web interface, or a site that has a database
			tiers[name] = tierInternal
		case isRouted[name]:
			tiers[name] = tierClient
		case api.Deref(app.Effective.PerNode):
			tiers[name] = tierNode
		case isStateful, hasService[name] && app.Effective.WritesData():
			tiers[name] = tierData
		case hasService[name]:
			tiers[name] = tierInternal
		default:
			tiers[name] = tierClient
		}
	}

	return tiers
}

// findNamedApps returns for each app the apps whose hosts it names.
func (w workloads) findNamedApps() map[string][]string {
	appsOf := map[string][]string{} // by name or address

	for _, app := range w.apps {
		appsOf[app.Meta.Name] = []string{app.Meta.Name}
	}

	for _, service := range w.services {
		appsOf[service.Meta.Name] = service.Spec.ListApps()

		if ip := service.Effective.IP; ip != "" {
			appsOf[ip] = service.Spec.ListApps()
		}
	}

	named := map[string][]string{}

	for _, app := range w.apps {
		for _, host := range listHosts(app.Effective.PodTemplate) {
			// Both db.shop.svc.cluster.local and db-0.db.shop.app.cluster.local have the name before the namespace.
			labels := strings.Split(host, ".")
			if i := slices.Index(labels[1:], app.Meta.Namespace); i >= 0 {
				host = labels[i]
			}

			named[app.Meta.Name] = append(named[app.Meta.Name], appsOf[host]...)
		}
	}

	return named
}

var (
	// hostInText matches the host of a URL, one with a port, and a name of the cluster's DNS. A bare word would not
	// do: a database often has a user with the name of its client.
	hostInText   = regexp.MustCompile(`//(?:[^/@\s]*@)?([a-z0-9.-]+)|([a-z0-9.-]+):\d|([a-z0-9.-]+\.(?:svc|app))\b`)
	hostVariable = regexp.MustCompile(`HOST|ADDR|SERVER`)
)

// listHosts returns the hosts in the commands, variables and inline files of a template.
func listHosts(t api.PodTemplate) (hosts []string) {
	for _, c := range t.All() {
		texts := slices.Concat(c.Command, c.Args)

		for name, value := range c.Env {
			texts = append(texts, value)

			if hostVariable.MatchString(name) {
				hosts = append(hosts, value)
			}
		}

		for _, file := range c.Files {
			texts = append(texts, file.Content)
		}

		for _, match := range hostInText.FindAllStringSubmatch(strings.Join(texts, "\n"), -1) {
			hosts = append(hosts, strings.Join(match[1:], ""))
		}
	}

	return hosts
}
