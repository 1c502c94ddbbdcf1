package kubernetes

import (
	"cmp"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The members of a StatefulSet are NAME-ORDINAL, and resolve below each service of their app, as in Kubernetes.
// This file handles what differs.

var (
	// ownDomain matches commands that print the full name of a pod, or its domain.
	ownDomain = regexp.MustCompile(`hostname +(-[fd]|--fqdn|--long|--domain)\b`)
	// srvLookup matches settings of programs that look up SRV records.
	srvLookup = regexp.MustCompile(`(?i)\._(tcp|udp)\.|[-_+]srv|dnssrv`)
)

// hasSetting reports whether a setting of a workload matches a pattern.
func (w *workload) hasSetting(pattern *regexp.Regexp) bool {
	return slices.ContainsFunc(w.texts, pattern.MatchString)
}

// findGoverningService returns the Service in serviceName of a StatefulSet, or nil.
func (c *converter) findGoverningService(w *workload) *object {
	if w.kind != kindStatefulSet {
		return nil
	}

	return c.byID[id{kindService, w.namespace, w.root.Get("spec", "serviceName").Text()}]
}

// checkMemberNames reports the names of a StatefulSet's members that differ from those in Kubernetes.
func (c *converter) checkMemberNames(w *workload, spec *node) {
	if start := spec.Get("ordinals", "start"); start.Int() != 0 {
		start.Report(
			"left out: ordinals start at 0; change settings that name members, and copy their data accordingly",
		)
	}

	service := spec.Get("serviceName")
	namespace := cmp.Or(w.ref.Namespace, "NAMESPACE")

	switch {
	case service.Text() == "":
	// A single member has no peers that would look up its name.
	case c.findGoverningService(w) == nil && w.app().MostReplicas() > 1:
		service.Report("the input does not have this Service, so names like %s.%s do not resolve: add it",
			api.OrdinalName(w.ref.Name, 0), service.Text())
	case w.hasSetting(ownDomain):
		service.Report("hostname -f prints %s, which peers can resolve: if the program compares it with "+
			"the names in its settings, use $(hostname).%s.%s.svc.%s instead",
			api.OrdinalDNSName(namespace, w.ref.Name, api.OrdinalName(w.ref.Name, 0)),
			service.Text(), namespace, api.ClusterDomain)
	}
}

// checkHeadlessPorts reports the named ports of a headless Service whose SRV records the members of a StatefulSet
// may miss. Clients can connect to any port.
func checkHeadlessPorts(w *workload, ports *node) {
	// Use marks the key as handled, so that the import does not report it as left out.
	ports.Use()

	if w.kind != kindStatefulSet {
		return
	}

	for _, n := range ports.Items() {
		name := n.Get("name").Text()
		number := w.findPort(findTarget(n))
		declared := w.template.AllPorts()
		protocol := strings.ToLower(cmp.Or(n.Get("protocol").Text(), "TCP"))

		// A port without a name has no SRV record, and number is 0 if the pods lack the target port. If the app
		// declares the port under the same name, the record stays the same.
		if name == "" || number == 0 || declared[name].Number() == number || !w.hasSetting(srvLookup) {
			continue
		}

		n.Report("SRV records have the names of the app's ports: if members look this one up, "+
			`declare %s = "%d/%s" in ports of app %s`, name, number, protocol, w.ref.Name)
	}
}

// checkUnreadyAddresses reports publishNotReadyAddresses, unless only the names of members need it. Those always
// resolve before a pod is ready.
func checkUnreadyAddresses(o *object, w *workload) {
	key := o.root.Get("spec", "publishNotReadyAddresses")
	if !key.Bool() {
		return
	}

	// ownName finds the name of the Service itself in a setting, but not as part of a member's name, such as db-0.db.
	ownName := regexp.MustCompile(`(^|[^a-z0-9.-])` + regexp.QuoteMeta(o.name) + `($|[^a-z0-9-])`)
	isHeadless := o.root.Get("spec", "clusterIP").Text() == "None"

	if w.kind != kindStatefulSet || !isHeadless || w.hasSetting(ownName) {
		key.Report("the name of the service leads only to ready pods: if they need each other to become ready, " +
			"make the app stateful, and list its members as NAME-0.SERVICE; for other clients, set all_ports = true")
	}
}
