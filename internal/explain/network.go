package explain

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

const caWarning = 90 * day // before the CA expires, because each user needs a copy of the next one

func (d *diagnosis) diagnoseNetwork() {
	c := d.cluster

	if len(list(c, api.Routes, "")) > 0 {
		d.addProblemIf(c.readMachines().noEdge, api.ReasonEdgeDown, "has no edge, so no route is served")
	}

	d.addMassFailure()
	d.addPlainText()

	if at := c.CAExpiresAt; !at.IsZero() && at.Sub(c.Now) <= caWarning {
		d.addProblem(newCause(d.object, api.ReasonCertificateExpiring,
			"relies on the cluster's CA, which expires at "+at.UTC().Format(time.RFC3339),
			"Run clusterd keys rotate authorities, and give the new ca.crt to everyone who uses the API."))
	}
}

// addPlainText adds why some nodes still exchange plain text that the default would encrypt.
// The cluster has one such problem, because one closed port makes all other nodes report it.
func (d *diagnosis) addPlainText() {
	outdated := map[string]bool{}
	blocked := map[string]bool{}

	for _, n := range list(d.cluster, api.Nodes, "") {
		for _, other := range n.Status.Network.Unencrypted {
			peer := d.cluster.readNode(other).node

			switch {
			case peer == nil || peer.Status.Health.Gone() || n.Status.Health.Gone():
				// A node that is down cannot answer a handshake, and has its own problem.
			case !peer.Status.Network.EncryptsByDefault:
				outdated[other] = true
			default:
				blocked[min(n.Meta.Name, other)+" with "+max(n.Meta.Name, other)] = true
			}
		}
	}

	var fixes []string
	if len(outdated) > 0 {
		fixes = append(fixes, "upgrade nodeagent on "+human.List(slices.Sorted(maps.Keys(outdated)), maxNamedObjects))
	}

	if len(blocked) > 0 {
		pairs := human.List(slices.Sorted(maps.Keys(blocked)), maxNamedObjects)
		fixes = append(fixes, fmt.Sprintf("WireGuard does not connect %s: open UDP port %d between the nodes, "+
			"and if it is open, read journalctl -u nodeagent there", pairs, api.WireGuardPort))
	}

	if len(fixes) > 0 {
		const trust = ". If you trust the network, set encrypt = false in clusterd_network."
		d.addProblem(newCause(d.object, api.ReasonNotEncrypted, "carries the traffic between some nodes as plain text",
			human.Capitalize(strings.Join(fixes, "; "))+trust))
	}
}

// addMassFailure adds that many nodes have become silent at once. It covers their problems, because it may be the
// server that is cut off.
func (d *diagnosis) addMassFailure() {
	var names []string

	for _, n := range list(d.cluster, api.Nodes, "") {
		if isInMassFailure(n) && d.cluster.readNode(n.Meta.Name).problem.Reason != "" {
			names = append(names, n.Meta.Name)
		}
	}

	if len(names) > 0 {
		d.addProblem(api.Finding{
			Reason:    api.ReasonNodeNotReady,
			RootCause: api.ReasonMassFailure,
			Message:   "does not connect the leading server with " + human.Count(len(names), "node"),
			Detail:    "too many are silent to replace their pods: " + human.List(names, maxNamedObjects),
			Fix:       "Check the connection of the servers, and then the machines. Delete nodes that will not come back.",
		})
	}
}

func isInMassFailure(n *api.Node) bool {
	return n.Status.Health.Reason == api.ReasonMassFailure || n.Status.Health.Reason == api.ReasonMassRecovery
}
