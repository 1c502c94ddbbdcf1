package upgrade

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// state is what an upgrade is planned from.
type state struct {
	Version string   // to install
	Skip    []string // names of nodes to leave out
	Servers []*api.Server
	Nodes   []*api.Node
	// Maintenance has the status of each machine that has answered, by a key such as node/w1.
	Maintenance map[string]api.MaintenanceStatus
}

// stage is the position of a machine in an upgrade. Earlier stages go first.
type stage int

const (
	stageUnfinished stage = iota // an earlier upgrade may have stopped here, and must not break a second machine
	stageFollower
	stageLeader // last of the servers, so that the leadership moves only once
	stageNode
)

// step is the upgrade of one machine.
type step struct {
	machine machine
	from    string // version
	stage   stage
	note    string
}

// plan has the steps of an upgrade in their order.
type plan struct {
	version  string
	steps    []step
	current  int      // number of machines that have the version
	skipped  []string // nodes that keep another version, each with the reason
	warnings []string
	// lastNode is the name of the node that an earlier run has upgraded last, or "". That run may have stopped
	// because the version broke it.
	lastNode string
}

// computePlan returns the steps that take all machines to a version. Machines that have it are left out, so the
// plan after an interruption is the rest of the previous one.
func computePlan(s state) plan {
	p := plan{version: s.Version}

	for _, server := range s.Servers {
		next := step{machine: serverNamed(server.Meta.Name), from: server.Status.Version, stage: stageFollower}
		if server.Status.Role == api.ServerLeader {
			next.stage = stageLeader
			next.note = "leader"
		}

		p.addStep(s, next)
	}

	if len(p.steps) > 0 {
		p.warnings = listServerWarnings(s)
	}

	for _, node := range s.Nodes {
		name := node.Meta.Name

		switch why := explainSkip(node, s.Skip); {
		case why == "":
			p.addStep(s, step{machine: nodeNamed(name), from: node.Status.Version, stage: stageNode})
		case node.Status.Version == s.Version:
			p.current++
		default:
			p.skipped = append(p.skipped, fmt.Sprintf("%s (%s)", nodeNamed(name), why))
		}
	}

	slices.Sort(p.skipped)
	slices.SortFunc(p.steps, func(a, b step) int {
		return cmp.Or(cmp.Compare(a.stage, b.stage), cmp.Compare(a.machine.String(), b.machine.String()))
	})

	// If the plan begins with a regular node, an earlier run may have stopped between two nodes. In any other plan,
	// that run has not got past the servers, or the first step is the machine at which it stopped.
	if len(p.steps) > 0 && p.steps[0].stage == stageNode {
		p.lastNode = findLastUpgraded(s, p.steps[0].machine.name)
	}

	return p
}

// findLastUpgraded returns the name of the node that was upgraded right before the node next. It returns "" if there
// is none, or if it is skipped. Nodes are upgraded in the order of their names.
func findLastUpgraded(s state, next string) (last string) {
	for _, node := range s.Nodes {
		if node.Status.Version == s.Version && node.Meta.Name < next {
			last = max(last, node.Meta.Name)
		}
	}

	// A node without a request for the version may have had it from the start, so it does not count as upgraded.
	if s.Maintenance[nodeNamed(last).String()].Request.Version != s.Version {
		return ""
	}

	return last
}

// addStep adds the step of a machine, unless it is certain that the machine runs the version.
func (p *plan) addStep(s state, next step) {
	status, hasAnswered := s.Maintenance[next.machine.String()]
	next.from = cmp.Or(status.Version, next.from, "unknown")

	switch {
	case hasVersion(status, s.Version):
		p.current++
		return
	case status.IsBusy():
		next.stage = stageUnfinished
		next.note = "busy: " + status.Request.String()
	case status.Phase == api.MaintenanceFailed:
		next.stage = stageUnfinished
		next.note = "failed: " + status.Request.String()
	case !hasAnswered:
		next.note = "does not answer"

		// It has reported the new version and is silent now, so that version may have broken it.
		if next.from == s.Version {
			next.stage = stageUnfinished
		}
	}

	p.steps = append(p.steps, next)
}

// hasVersion reports whether a machine runs a version, and will not go back from it.
func hasVersion(status api.MaintenanceStatus, version string) bool {
	return status.Version == version && !status.IsBusy() && status.Phase != api.MaintenanceFailed
}

// explainSkip returns why a node is left out, or "".
func explainSkip(node *api.Node, skip []string) string {
	switch verdict := node.Status.Health.Verdict; {
	case slices.Contains(skip, node.Meta.Name):
		return "--skip"
	case verdict == api.VerdictDead || verdict == api.VerdictLeft:
		return string(verdict)
	}

	return ""
}

// listServerWarnings returns what to know before a server restarts.
func listServerWarnings(s state) (warnings []string) {
	for _, server := range s.Servers {
		m := serverNamed(server.Meta.Name)
		if _, hasAnswered := s.Maintenance[m.String()]; !hasAnswered {
			warnings = append(warnings, fmt.Sprintf("%s does not answer. No other server restarts until it does: "+
				"start it, or delete it if it does not return.", m))
		}
	}

	if !canLoseServer(s.Servers) {
		warnings = append(warnings, "The cluster has no spare server, so the API is down while one restarts. "+
			"Stateful pods may stop if that takes longer than their run lease.")
	}

	return warnings
}

// canLoseServer reports whether the cluster works while one of its servers is down, if all others are healthy.
func canLoseServer(servers []*api.Server) bool {
	members := 0
	needed := 3 // for a majority without one

	for _, server := range servers {
		if server.Status.Role != api.ServerLearner && server.Status.Role != api.ServerJoining {
			members++
		}

		if server.Spec.Peer == "" {
			needed = 2 // an external etcd has its own majority
		}
	}

	return members >= needed
}

// String returns the plan like a Terraform plan.
func (p plan) String() string {
	var b strings.Builder

	width := 0
	for _, s := range p.steps {
		width = max(width, len(s.machine.String()))
	}

	for _, s := range p.steps {
		fmt.Fprintf(&b, "~ %-*s  %s -> %s", width, s.machine, s.from, p.version)

		if s.note != "" {
			fmt.Fprintf(&b, "  (%s)", s.note)
		}

		b.WriteString("\n")
	}

	for _, node := range p.skipped {
		fmt.Fprintf(&b, "! %s is skipped\n", node)
	}

	for _, warning := range p.warnings {
		fmt.Fprintf(&b, "Warning: %s\n", warning)
	}

	fmt.Fprintf(&b, "Plan: %d to upgrade, %d at %s, %d skipped.\n", len(p.steps), p.current, p.version, len(p.skipped))

	return b.String()
}
