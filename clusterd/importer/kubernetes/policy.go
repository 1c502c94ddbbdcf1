package kubernetes

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// direction is one of the two lists of a NetworkPolicy.
type direction struct {
	policyType string
	rules      string // key in the spec
	peers      string // key in a rule, and name of the list in access
}

var (
	incoming = direction{"Ingress", "ingress", "from"}
	outgoing = direction{"Egress", "egress", "to"}
)

// everyPeer are the entries of access that together allow all connections.
var everyPeer = []string{"*/*", "nodes", "outside"}

// convertNetworkPolicies sets the access of the workloads. As in Kubernetes, the policies of a pod add up. A peer or
// port that cannot be translated is reported and left out, so its connections are refused.
func (c *converter) convertNetworkPolicies() {
	for _, o := range c.list(kindNetworkPolicy) {
		c.convertNetworkPolicy(o)
	}

	for _, w := range c.workloads {
		access := api.Deref(*w.access)
		if access.From == nil {
			access.From = c.listCallers(w)
		}

		// Without a list to, all connections are allowed. Without from, only those of the namespace are.
		if allowsEveryPeer(access.To) {
			access.To = nil
		}

		access.From = sortPeers(access.From)
		access.To = sortPeers(access.To)
		*w.access = omitZero(access)
	}

	c.reportClosedNamespaces()
}

// listCallers returns access.from for a workload without a policy, or nil if the default of its namespace is enough.
// That default refuses the workloads of other namespaces whose settings name one of its services.
func (c *converter) listCallers(server *workload) (entries []string) {
	isOfServer := func(u use) bool { return u.server == server }

	for _, w := range c.workloads {
		if w.namespace != server.namespace && slices.ContainsFunc(c.findUses(w), isOfServer) {
			entries = append(entries, cmp.Or(w.ref.Namespace, defaultNamespace)+"/"+w.ref.Name)
		}
	}

	if entries == nil || server.template.HostNetwork != nil {
		return nil
	}

	if server.namespace != defaultNamespace {
		return append(entries, api.DefaultSources(server.ref.Namespace)...)
	}

	// The name of the provider's namespace is not known here, as in convertPeer.
	for _, w := range c.workloads {
		if w.namespace == server.namespace && w != server {
			entries = append(entries, w.ref.Name)
		}
	}

	return append(entries, api.Published)
}

// reportClosedNamespaces reports, once, that workloads of several namespaces do not reach each other as in Kubernetes.
func (c *converter) reportClosedNamespaces() {
	other := slices.IndexFunc(c.workloads, func(w *workload) bool { return w.namespace != c.workloads[0].namespace })
	if other < 0 {
		return
	}

	c.result.Report(c.workloads[other].position(), "a namespace refuses the pods of other namespaces: "+
		"access.from has the clients whose settings name the service; add the others to that list of the app they call")
}

func (c *converter) convertNetworkPolicy(o *object) {
	spec := require(o.root, "spec")

	selected := c.selectPods(o.namespace, spec.Get("podSelector"))
	if len(selected) == 0 {
		o.leaveOutRisk(importer.RiskSecurity,
			"the NetworkPolicy is left out, because it selects no pods of the input: "+
				"set access of their apps, or of the namespace")

		return
	}

	types := spec.Get("policyTypes").Items()
	hasType := func(d direction) bool {
		// The default of Kubernetes: always Ingress, and Egress only with rules for it.
		if len(types) == 0 {
			return d == incoming || len(spec.Get(d.rules).Items()) > 0
		}

		return slices.ContainsFunc(
			types,
			func(n *node) bool { return readChoice(n, "Ingress", "Egress") == d.policyType },
		)
	}

	for _, w := range selected {
		if w.template.HostNetwork != nil { // the importer stores false as nil
			spec.ReportRisk(importer.RiskSecurity,
				"does not apply to %s, which has host_network: use the firewall of the nodes", w.ref)
			continue
		}

		access := api.Deref(*w.access)
		if hasType(incoming) {
			access.From = c.appendRules(access.From, w, spec, incoming)
		}

		if hasType(outgoing) {
			access.To = c.appendRules(access.To, w, spec, outgoing)
		}

		*w.access = &access
	}

	o.root.Peek("metadata").Get("name").ReportRisk(importer.RiskSecurity,
		"the NetworkPolicy becomes access of the apps and jobs "+
			"of the input, by name: give those that you add later their own, or set access of the namespace")
}

// selectPods is like selectWorkloads, but a missing selector matches all pods.
func (c *converter) selectPods(namespace string, selector *node) []*workload {
	if selector.IsSet() {
		return c.selectWorkloads(namespace, selector)
	}

	return slices.DeleteFunc(slices.Clone(c.workloads), func(w *workload) bool { return w.namespace != namespace })
}

// appendRules appends the entries for the rules of one direction. It never returns nil, because a nil list means the
// default, and an empty one allows no connection.
func (c *converter) appendRules(entries []string, w *workload, spec *node, d direction) []string {
	entries = append([]string{}, entries...)

	for _, rule := range spec.Get(d.rules).Items() {
		var peers []string
		if len(rule.Get(d.peers).Items()) == 0 {
			peers = everyPeer
		}

		for _, peer := range rule.Get(d.peers).Items() {
			peers = slices.Concat(peers, c.convertPeer(w, peer))
		}

		for _, port := range listPolicyPorts(w, rule.Get("ports"), d) {
			for _, peer := range peers {
				if port != "" && strings.Contains(peer, ":") { // an IPv6 network
					peer = "[" + peer + "]"
				}

				entries = append(entries, peer+port)
			}
		}
	}

	return entries
}

// listPolicyPorts returns the suffixes of entries, such as :80. The empty one allows all ports.
func listPolicyPorts(w *workload, ports *node, d direction) (suffixes []string) {
	if len(ports.Items()) == 0 {
		return []string{""}
	}

	for _, item := range ports.Items() {
		port := item.Get("port")
		protocol := readChoice(item.Get("protocol"), "TCP", "UDP", "SCTP")

		// A named port of an egress rule belongs to the destination's pods, so w cannot resolve it.
		isOfPeer := d == outgoing && strings.Trim(port.Text(), "0123456789") != ""

		switch {
		case !port.IsSet() || isOfPeer || item.Get("endPort").IsSet() || protocol == "SCTP":
			item.Report("left out, so these connections are refused: list each port by number in access.%s", d.peers)
		case w.findPort(port) == 0: // as in Kubernetes, a name that the pods do not have allows nothing
		case protocol == "UDP":
			suffixes = append(suffixes, fmt.Sprintf(":%d/udp", w.findPort(port)))
		default:
			suffixes = append(suffixes, fmt.Sprintf(":%d", w.findPort(port)))
		}
	}

	return suffixes
}

func (c *converter) convertPeer(w *workload, peer *node) (entries []string) {
	if block := peer.Get("ipBlock"); block.IsSet() {
		return convertBlock(block)
	}

	pods := peer.Get("podSelector")
	namespaces := []string{w.namespace}
	isAllPods := readSelector(pods).isEmpty()
	selector := peer.Get("namespaceSelector")
	isAllNamespaces := readSelector(selector).isEmpty()

	switch {
	case !selector.IsSet() && !pods.IsSet():
		peer.Fail("must have podSelector, namespaceSelector or ipBlock")
	case !selector.IsSet():
	case isAllNamespaces && isAllPods:
		return []string{"*/*"}
	default:
		namespaces = c.selectNamespaces(selector)
	}

	for _, namespace := range namespaces {
		// The default namespace becomes the provider's namespace, whose name is not known here. So it cannot be written
		// as NAMESPACE/*, and its workloads are listed one by one.
		if isAllPods && namespace != defaultNamespace {
			entries = append(entries, c.mapNamespace(namespace)+"/*")
			continue
		}

		for _, other := range c.selectPods(namespace, pods) {
			if namespace == w.namespace {
				entries = append(entries, other.ref.Name)
			} else {
				entries = append(entries, cmp.Or(other.ref.Namespace, defaultNamespace)+"/"+other.ref.Name)
			}
		}
	}

	if len(entries) == 0 {
		peer.Report("selects no pods of the input, so these connections are refused: name their apps in access. " +
			"DNS needs no entry, and clients of routes are outside")
	}

	return entries
}

// selectNamespaces returns the namespaces that the input has or that the selector names, if they match it.
func (c *converter) selectNamespaces(selector *node) (selected []string) {
	const nameLabel = "kubernetes.io/metadata.name"

	names := map[string]bool{selector.Get("matchLabels", nameLabel).Text(): true}
	for _, o := range c.objects {
		names[cmp.Or(o.namespace, o.name)] = true // a Namespace object has only a name
	}

	delete(names, "")

	required := readSelector(selector)
	for _, name := range importer.SortedKeys(names) {
		labels := readLabels(api.Deref(c.byID[id{kindNamespace, "", name}]).root.Get("metadata", "labels"))
		labels[nameLabel] = name

		if required.matches(labels) {
			selected = append(selected, name)
		}
	}

	return selected
}

func convertBlock(block *node) []string {
	network, err := netip.ParsePrefix(require(block, "cidr").Text())

	switch {
	case err != nil:
		block.Fail("must have a cidr such as 10.0.0.0/8")
	case len(block.Get("except").Items()) > 0:
		block.Report("left out, so these connections are refused: access has no exceptions; " +
			"list the networks or DNS names that are allowed")
	case network.Bits() == 0:
		return []string{"outside"}
	default:
		return []string{network.Masked().String()}
	}

	return nil
}

func allowsEveryPeer(entries []string) bool {
	isMissing := func(peer string) bool { return !slices.Contains(entries, peer) }
	return !slices.ContainsFunc(everyPeer, isMissing)
}

// sortPeers sorts entries and removes duplicates.
func sortPeers(entries []string) []string {
	if allowsEveryPeer(entries) {
		return slices.Clone(everyPeer)
	}

	slices.Sort(entries)

	return slices.Compact(entries)
}
