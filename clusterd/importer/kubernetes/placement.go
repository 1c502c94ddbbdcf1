package kubernetes

import (
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The type node is a value in the YAML input, and not a machine. It remembers whether the conversion has used it. Use
// marks a value that needs no counterpart, and Report tells the user what differs. A domain is clusterd's name for a
// topologyKey.

const (
	requiredRules  = "requiredDuringSchedulingIgnoredDuringExecution"
	preferredRules = "preferredDuringSchedulingIgnoredDuringExecution"
	hostnameLabel  = "kubernetes.io/hostname"
)

func (c *converter) convertPlacement(w *workload, spec *node) *api.Placement {
	var placement api.Placement

	for _, label := range spec.Get("nodeSelector").Entries() {
		addNodeLabel(&placement.Require, label, label.Name, label.Text())
	}

	// placement.spread holds one label and the first wins, so spread constraints come before preferred anti-affinity.
	convertNodeAffinity(spec.Get("affinity", "nodeAffinity"), &placement)
	convertSpread(w, spec.Get("topologySpreadConstraints"), &placement)
	c.convertPodAffinity(w, spec.Get("affinity", "podAffinity"), &placement)
	c.convertAntiAffinity(w, spec.Get("affinity", "podAntiAffinity"), &placement)

	for _, toleration := range spec.Get("tolerations").Items() {
		switch key := toleration.Get("key").Text(); {
		// Kubernetes sets these taints itself, such as not-ready. No node has them here.
		case strings.HasPrefix(key, "node.kubernetes.io/"):
			c.skip(toleration)
		case key == "":
			toleration.Report("left out: list each taint in placement.tolerate")
		default:
			// placement.tolerate has no effects, and a key without a value does what the operator Exists does.
			toleration.Get("operator").Use()
			toleration.Get("effect").Use()

			taint := strings.TrimSuffix(key+"="+toleration.Get("value").Text(), "=")
			placement.Tolerate = append(placement.Tolerate, taint)
		}
	}

	return omitZero(placement)
}

// mapNodeLabel returns clusterd's name for a node label. As a domain, the host name is the node itself.
func mapNodeLabel(key string) string {
	switch key {
	case hostnameLabel:
		return api.DomainNode
	case "kubernetes.io/arch", "beta.kubernetes.io/arch":
		return api.ArchLabel
	}

	return strings.TrimPrefix(key, "topology.kubernetes.io/")
}

func addNodeLabel(labels *map[string]string, at *node, key, value string) {
	isLinux := strings.HasSuffix(key, "kubernetes.io/os") && value == "linux"
	key = mapNodeLabel(key)

	switch other, exists := (*labels)[key]; {
	// All nodes run Linux.
	case isLinux:
		at.Use()
	case exists && other != value:
		at.Report("left out: placement has one condition for label %s; combine them", key)
	// Each node has this label.
	case key == api.ArchLabel:
		importer.Put(labels, key, value)
		at.Use()
	default:
		importer.Put(labels, key, value)
		at.Report("nodes have only the labels that you give them, and the plan warns if no node fits: "+
			"set the label %s, or remove it from placement", key)
	}
}

func convertNodeAffinity(affinity *node, placement *api.Placement) {
	terms := affinity.Get(requiredRules, "nodeSelectorTerms")
	if alternatives := terms.Items(); len(alternatives) == 1 {
		convertNodeTerm(alternatives[0], &placement.Require)
	} else if len(alternatives) > 1 {
		terms.Report("left out: placement.require has no alternatives; give the nodes a common label, and require it")
	}

	for _, preference := range affinity.Get(preferredRules).Items() {
		preference.Get("weight").Use()
		convertNodeTerm(preference.Get("preference"), &placement.Prefer)
	}
}

func convertNodeTerm(term *node, labels *map[string]string) {
	for _, expression := range term.Get("matchExpressions").Items() {
		key := expression.Get("key").Text()
		values := strings.Join(expression.Get("values").Texts(), "|")

		switch expression.Get("operator").Text() {
		case "In":
			addNodeLabel(labels, expression, key, values)
		case "NotIn":
			addNodeLabel(labels, expression, key, "!"+values)
		default:
			expression.Report("left out: list the values of the label in placement, as a|b")
		}
	}
}

func convertSpread(w *workload, constraints *node, placement *api.Placement) {
	for _, constraint := range constraints.Items() {
		domain := mapNodeLabel(require(constraint, "topologyKey").Text())
		isStrict := constraint.Get("whenUnsatisfiable").Text() != "ScheduleAnyway"
		skew := readCount(constraint.Get("maxSkew"), 1)
		counted := readSelector(constraint.Get("labelSelector"))

		switch {
		case !counted.matches(w.labels):
			constraint.Report("left out: it counts other pods; set placement.spread or anti_affinity")
		case domain == api.DomainNode && isStrict:
			constraint.Report("pods are spread over nodes where they fit: to enforce it, set placement.one_per")
		case domain == api.DomainNode: // pods are always spread over nodes
		case placement.Spread != "":
			constraint.Report("left out: placement.spread has one label; choose it")
		default:
			placement.Spread = domain

			if isStrict {
				placement.MaxSkew = &skew
			}
		}
	}
}

// readTerm returns the domain of a term of pod affinity, and the workloads that it selects.
func (c *converter) readTerm(w *workload, term *node) (domain string, selected []*workload) {
	domain = mapNodeLabel(require(term, "topologyKey").Text())
	return domain, c.selectWorkloads(w.namespace, term.Get("labelSelector"))
}

func (c *converter) convertPodAffinity(w *workload, affinity *node, placement *api.Placement) {
	for _, term := range affinity.Get(requiredRules).Items() {
		domain, selected := c.readTerm(w, term)

		if len(selected) != 1 || selected[0] == w || selected[0].ref.Kind != api.Apps.Name {
			term.Report("left out: it does not select one other app; name that in placement.affinity. " +
				"Pods that share a volume run on its node without it")

			continue
		}

		importer.Put(&placement.Affinity, selected[0].ref.Name, domain)
		term.Get("topologyKey").Report("the plan warns that no pod fits until app %s runs: nothing to do",
			selected[0].ref.Name)
	}
}

func (c *converter) convertAntiAffinity(w *workload, affinity *node, placement *api.Placement) {
	for _, term := range affinity.Get(requiredRules).Items() {
		domain, selected := c.readTerm(w, term)
		if len(selected) == 0 {
			term.Report("left out: it selects no pods of the input; name their app in placement.anti_affinity")
		}

		for _, other := range selected {
			switch {
			case other == w && placement.OnePer == "":
				placement.OnePer = domain

				term.Get("topologyKey").Report("each pod needs a %s of its own, and the plan warns if there are "+
					"too few: add nodes, or remove placement.one_per", domain)
			case other != w && other.ref.Kind == api.Apps.Name:
				importer.Put(&placement.AntiAffinity, other.ref.Name, domain)
			default:
				term.Report("left out in part: placement has one one_per, and anti_affinity names only apps; check it")
			}
		}
	}

	for _, preference := range affinity.Get(preferredRules).Items() {
		preference.Get("weight").Use()

		switch domain, selected := c.readTerm(w, preference.Get("podAffinityTerm")); {
		case !slices.Contains(selected, w):
			preference.Report("left out: to keep apps apart, set placement.anti_affinity, which is a requirement")
		case domain == api.DomainNode || domain == placement.Spread: // pods are always spread over nodes
		case placement.Spread == "":
			placement.Spread = domain
		default:
			preference.Report("left out: placement.spread has one label; choose it")
		}
	}
}
