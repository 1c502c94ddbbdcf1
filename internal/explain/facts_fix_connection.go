package explain

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/agext/levenshtein"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/cloudmetadata"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/netpolicy"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/shortname"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// fixOfConnection says what is behind a destination, as far as the reader may know, and what would make it reachable.
// The advice has a condition, because the program may work without that destination.
func fixOfConnection(c api.FailedConnection, s subject) string {
	service := s.findService(c)
	ifNeeded := "If the program needs " + formatDestination(c) + ", "
	address, _ := netip.ParseAddr(c.Address) // invalid for an unknown name

	switch {
	case c.Failure == api.ConnectionDenied && cloudmetadata.Contains(address):
		return "That is an address of cloud metadata services. " + ifNeeded +
			"set allow = { metadata = true } on the namespace, and allow the address in access.to if that is set."
	case c.Failure == api.ConnectionDenied:
		return ifNeeded + s.fixOfDenial(c, service)
	case address.IsLoopback() || c.Name == "localhost":
		return "In a pod, localhost is the pod itself. " + ifNeeded + "use the name of a service instead, " +
			"or run that server as a sidecar."
	case service != nil:
		return s.fixOfService(c, service, ifNeeded)
	case c.Failure == api.ConnectionUnknown:
		return s.fixOfUnknownName(c.Name, ifNeeded)
	case c.Address == "":
		// A misspelt name of a service is also passed on to the DNS servers outside the cluster.
		return s.fixOfUnknownName(c.Name, ifNeeded) + " If the name is right, check the DNS servers of the node."
	case s.cluster == nil: // a client does not know whether the address is that of a service
		return ifNeeded + "check the address and the port. This shows what is behind them:\n  " + whyCommand(s.owner)
	}

	for _, p := range list(s.cluster, api.Pods, s.owner.Namespace) {
		if p.Status.IP == c.Address && isLive(p) && !p.Spec.UsesHostNetwork() {
			return fmt.Sprintf("%s is pod %s of %s (%s). %scheck the port, and see:\n  %s",
				address, p.Meta.Name, api.WorkloadOf(p), PodMessage(p), ifNeeded, whyCommand(p.Ref()))
		}
	}

	if c.Failure == api.ConnectionRefused {
		return ifNeeded + "check the address and the port, and that the server there is running."
	}

	return ifNeeded + "check the address and the port, that the host is up, and the firewalls on the way."
}

// fixOfService is fixOfConnection for a destination that is a service.
func (s subject) fixOfService(c api.FailedConnection, service *api.Service, ifNeeded string) string {
	name := "Service " + s.formatServiceName(service)
	details := ifNeeded + "see:\n  " + whyCommand(service.Ref())
	ports := listTCPPorts(service)
	leadsTo := name + " leads to " + service.Spec.DescribeTarget()
	isToService := c.Address == service.Effective.IP // and not to a pod, which has its own ports

	has := human.Plural(max(len(service.Spec.Apps), 1), "has", "have") // a service with app has no apps

	switch {
	case service.Spec.IsOutside():
		return fmt.Sprintf("%s stands for %s. %scheck resolves_to of the service, the port, that the host is up, "+
			"and the firewalls on the way.", name, service.Spec.DescribeTarget(), ifNeeded)
	case c.Port != 0 && isToService && len(ports) > 0 && !slices.Contains(ports, c.Port):
		return fmt.Sprintf("%s has no port %d, only %s. %scorrect the port in the program or in the service.",
			name, c.Port, formatPorts(ports), ifNeeded)
	case service.Status.Reason == api.ReasonNoReplicas:
		return leadsTo + ", which has replicas = 0. " + details
	case service.Status.Endpoints == 0:
		return leadsTo + ", which " + has + " no ready pod. " + details
	}

	state := leadsTo + ", which " + has + " ready pods"

	switch closed := s.findClosedPorts(service); {
	case closed != "":
		return state + ". However, " + closed + ". " + details
	case s.mayBeOver(c, service):
		return state + " now, so this may be over. If the program does not connect again by itself, restart it."
	case c.Failure == api.ConnectionUnanswered:
		return state + ". " + ifNeeded + "check whether they are overloaded, and the network between the nodes: " +
			"clusterd status"
	}

	return state + ". " + ifNeeded + "check that they listen on that port."
}

// findClosedPorts describes a pod that does not listen where a service sends, or returns "".
func (s subject) findClosedPorts(service *api.Service) string {
	if service.Effective.IsHeadless() {
		return ""
	}

	for _, p := range s.listPods(service.Meta.Namespace, service.Spec.App) {
		if isLive(p) && closesPortOf(service, p) {
			return DescribeClosedPorts(p.Status.Facts)
		}
	}

	return ""
}

// mayBeOver reports whether a connection has failed as it does without ready pods, although its service has some now.
// A node keeps such a fact for minutes, unless the pod connects again. service may be nil.
func (s subject) mayBeOver(c api.FailedConnection, service *api.Service) bool {
	if service == nil || service.Status.Endpoints == 0 || s.findClosedPorts(service) != "" {
		return false
	}

	isToItsPort := c.Address == service.Effective.IP && slices.Contains(listTCPPorts(service), c.Port)

	return c.Failure == api.ConnectionUnknown || c.Failure == api.ConnectionRefused && isToItsPort
}

func hasAllPorts(s *api.Service) bool {
	return s.Effective.IsHeadless() || api.Deref(s.Effective.AllPorts)
}

// listTCPPorts returns the TCP ports of a service, sorted, or nil if it accepts all ports.
func listTCPPorts(s *api.Service) (ports []int) {
	for _, p := range s.Effective.Ports {
		if p.Protocol != "udp" && !hasAllPorts(s) {
			ports = append(ports, p.Port)
		}
	}

	slices.Sort(ports)

	return ports
}

// fixOfUnknownName is fixOfConnection for a name that no service has.
func (s subject) fixOfUnknownName(name, ifNeeded string) string {
	if strings.HasSuffix(name, ".app."+api.ClusterDomain) {
		return ifNeeded + "check the name, and that this app has a ready pod."
	}

	label, _, _ := strings.Cut(name, ".")
	isInternal := label == name || trimServiceDomain(name) != name

	var closest *api.Service

	least := min(len(label), max(2, len(label)/3)+1) // edits; "db" is not a misspelling of "mq"

	for _, service := range s.listServices() {
		isOwn := service.Meta.Namespace == s.owner.Namespace
		isSame := label == service.Meta.Name

		// Other namespaces and outside domains have many names, of which one is easily similar by chance.
		isCandidate := isOwn && isInternal || isSame && (isOwn || isInternal)
		if !isCandidate {
			continue
		}

		if distance := levenshtein.Distance(label, service.Meta.Name, nil); distance < least {
			closest = service
			least = distance
		}
	}

	switch {
	case label == name && label != "" && closest == nil && len(s.listPods(s.owner.Namespace, label)) > 0:
		return "App " + label + " exists, but has no service of that name. " + ifNeeded + "create that service."
	case closest != nil:
		return ifNeeded + "correct the name. There is a service " + s.formatServiceName(closest) + "." +
			suggestFullName(name)
	case isInternal:
		return ifNeeded + "correct the name, or create a service with it. " +
			"A service of another namespace is named SERVICE.NAMESPACE.svc."
	}

	return ifNeeded + "correct the name, or create its DNS record." + suggestFullName(name)
}

// suggestFullName returns a sentence for a name that may be meant as SERVICE.NAMESPACE, but is looked up outside the
// cluster, or "". It rests on the name alone, so it does not tell whether that service exists.
func suggestFullName(name string) string {
	service, namespace, _ := strings.Cut(name, ".")

	isLikelyDomain := slices.Contains([]string{"com", "net", "org"}, namespace)
	if api.CheckName(service) != nil || api.CheckName(namespace) != nil || isLikelyDomain ||
		strings.Contains(namespace, ".") || !shortname.IsForeign(namespace, "") {
		return ""
	}

	return fmt.Sprintf(" If you mean a service of namespace %s, its name is %s.svc.", namespace, name)
}

// findService returns the service behind a destination, or nil if there is none that the reader may read.
func (s subject) findService(c api.FailedConnection) (byName *api.Service) {
	name, isOfPods := strings.CutPrefix(trimServiceDomain(c.Name), "tasks.")
	label, namespace, _ := strings.Cut(name, ".")
	namespace = cmp.Or(namespace, s.owner.Namespace)

	for _, service := range s.listServices() {
		if c.Address != "" && c.Address == service.Effective.IP {
			return service
		}

		// A name that stands for the pods of a service resolves to their addresses, or to none.
		isNamed := label == service.Meta.Name || slices.Contains(service.Spec.Aliases, label)
		if isNamed && service.Meta.Namespace == namespace && (isOfPods || service.Effective.IsHeadless()) {
			byName = service
		}
	}

	return byName
}

// trimServiceDomain turns a full name of a service into one such as "db.shop".
func trimServiceDomain(name string) string {
	return strings.TrimSuffix(strings.TrimSuffix(name, ".svc."+api.ClusterDomain), ".svc")
}

// formatServiceName returns the name by which the pods of the subject reach a service.
func (s subject) formatServiceName(service *api.Service) string {
	if service.Meta.Namespace == s.owner.Namespace {
		return service.Meta.Name
	}

	return service.Meta.Name + "." + service.Meta.Namespace + ".svc"
}

// hostRE matches the names and addresses that are safe to paste into a shell. A workload chooses them.
var hostRE = regexp.MustCompile(`^[A-Za-z0-9_:][A-Za-z0-9_.:-]*$`)

// fixOfDenial returns the end of a sentence that says how to allow a denied connection. service may be nil.
func (s subject) fixOfDenial(c api.FailedConnection, service *api.Service) string {
	client := s.owner
	if s.pod != nil {
		client = api.WorkloadOf(s.pod)
	}

	// The command below could not resolve a name in a namespace that the reader may not read.
	if other := findNamespace(c.Name, client.Namespace); service == nil && other != client.Namespace && other != "" {
		return fmt.Sprintf(`ask the team of namespace %s to add "%s/%s" to access.from of their app. `+
			`If your app or namespace has access.to, add their app to it, as in "%[1]s/APP".`,
			other, client.Namespace, client.Name)
	}

	to := cmp.Or(c.Name, c.Address)
	if !hostRE.MatchString(to) {
		to = "ADDRESS"
	}

	port := c.Port

	// Access rules name what is behind a service: an outside host, or the app and the port of its pods.
	switch {
	case service == nil:
	case service.Spec.App != "":
		to = "app/" + service.Meta.Namespace + "/" + service.Spec.App
		port = s.findTargetPort(service, c.Port)
	case service.Spec.OutsideHost() != "":
		to = service.Spec.OutsideHost()
	case hostRE.MatchString(c.Address): // it tells which of several apps or addresses was meant
		to = c.Address
	}

	command := whyCommand(client) + " --to " + to
	if port != 0 {
		command += fmt.Sprintf(" --port %d", port)
	}

	// The command cannot tell the address of another team from one outside the cluster.
	if address, _ := netip.ParseAddr(to); netpolicy.IsPrivate(address) {
		return fmt.Sprintf(`allow the connection. If the address belongs to another team, ask them to add "%s/%s" to `+
			"access.from of their app, and add their app to your access.to if that is set. "+
			"Otherwise this prints the rule to add:\n  %s", client.Namespace, client.Name, command)
	}

	return "allow the connection. This prints the rule to add, and where:\n  " + command
}

// findNamespace returns the namespace in a name such as db.shop or db-0.db.shop.svc, as the pods of the namespace own
// resolve it. It returns "" for a name without one, and for a name outside the cluster.
func findNamespace(name, own string) string {
	short := strings.TrimSuffix(trimServiceDomain(name), ".app."+api.ClusterDomain)
	namespace := short[strings.LastIndex(short, ".")+1:]

	if namespace == short || api.CheckName(namespace) != nil || short == name && shortname.IsForeign(namespace, own) {
		return ""
	}

	return namespace
}

// findTargetPort returns the port of the pods to which a service forwards a port, or that port if it is not known.
func (s subject) findTargetPort(service *api.Service, port int) int {
	for _, pod := range s.listPods(service.Meta.Namespace, service.Spec.App) {
		for name, p := range service.Effective.Ports {
			if target, err := service.Effective.TargetPort(name, pod.Spec.AllPorts()); err == nil && p.Port == port {
				return target
			}
		}
	}

	return port
}
