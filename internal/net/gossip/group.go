package gossip

import (
	"fmt"
	"strconv"
	"strings"
)

// A node group is a set of simulated nodes behind one gossip member. Thousands of simulated
// nodes in one process would overload each other with probes, and they start and stop
// together anyway. The state of the member applies to each of its nodes.

const groupPrefix = "group:"

// MaxGroupNodes limits how many nodes one member may represent.
const MaxGroupNodes = 20_000

// NewGroup returns the name and the metadata of the member that represents n nodes. The
// nodes are called GroupNodeName(name, 1) to GroupNodeName(name, n).
func NewGroup(name string, n int) (member string, meta []byte) {
	return groupPrefix + name, strconv.AppendInt(nil, int64(n), 10)
}

// GroupNodeName returns the name of node i of a group.
func GroupNodeName(name string, i int) string { return fmt.Sprintf("%s-%d", name, i) }

// GroupNodes returns the names of the nodes that m represents. It is empty for ordinary
// members.
func (m Member) GroupNodes() []string {
	name, isGroup := strings.CutPrefix(m.Name, groupPrefix)
	n, err := strconv.Atoi(string(m.Meta))
	if !isGroup || err != nil || n < 0 || n > MaxGroupNodes {
		return nil
	}

	nodes := make([]string, n)
	for i := range nodes {
		nodes[i] = GroupNodeName(name, i+1)
	}

	return nodes
}
