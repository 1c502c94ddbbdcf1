package explain

import (
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// addRuledOut tells the reader of a failing program what the nodes have ruled out. That would distract from anything
// that was found: a fact, a log line, or advice that follows from the cause.
func (d *diagnosis) addRuledOut(x *api.Explanation) {
	hasEvidence := func(f api.Finding) bool { return len(f.Log) > 0 || len(DescribeFacts(f.Facts)) > 0 }
	if len(x.Causes) == 0 || x.LoggedError != nil || slices.ContainsFunc(x.Causes, hasEvidence) {
		return
	}

	worst := &x.Causes[0]
	s := d.newSubject(*worst)

	pods := d.pods
	if worst.Pod != "" {
		pods = slices.DeleteFunc(slices.Clone(pods), func(p *api.Pod) bool { return p != s.pod })
	}

	if isOfProgram(worst.Cause) && !IsObservation(worst.Reason) && adviseOn(worst.Cause, s).Fix == "" {
		worst.Fix = joinLines(worst.Fix, d.cluster.describeChecked(pods))
	}
}

// describeChecked returns what nodes have looked for in pods and have not found, as a sentence, or "".
func (c *Cluster) describeChecked(pods []*api.Pod) string {
	// A kind of fact is ruled out only if it is measured for each pod, and none has it.
	var mayHavePorts, mayHaveLimits, mayHaveConnections bool

	for _, p := range pods {
		node := api.Deref(c.readNode(p.Spec.Node).node).Status

		// An agent of another version may measure nothing, so its silence proves nothing.
		if c.inquiry.Version == "" || node.Version != c.inquiry.Version {
			return ""
		}

		// A CRI runtime may not tell the cgroup of a container, and manages its root file system by itself.
		mayHaveLimits = mayHaveLimits || node.Runtime.Kind() != "builtin"

		f := p.Status.Facts
		mayHavePorts = mayHavePorts || len(f.ClosedPorts) > 0 || !p.Status.Ready || p.Spec.UsesHostNetwork()
		mayHaveLimits = mayHaveLimits || len(f.Limits) > 0 || len(listOOMKilled(p)) > 0
		mayHaveConnections = mayHaveConnections || len(f.Connections) > 0 || p.Spec.UsesHostNetwork()
	}

	var absent []string
	if !mayHavePorts {
		absent = append(absent, "a closed port of a service")
	}

	if !mayHaveLimits {
		absent = append(absent, "the pod's own limits (CPU, memory, processes, disk)")
	}

	if !mayHaveConnections {
		absent = append(absent, "a failed DNS lookup or TCP connection")
	}

	if len(pods) == 0 || len(absent) == 0 {
		return ""
	}

	text := "Already ruled out: " + strings.Join(absent, ", ") + "."
	if !mayHaveLimits { // a busy node starves a pod that is far below its limits
		text += " The node itself may still be overloaded: clusterd top nodes"
	}

	return text
}
