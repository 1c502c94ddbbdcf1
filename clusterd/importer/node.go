package importer

import (
	"cmp"
	"strconv"
	"strings"
)

// Kind is the type of a Node.
type Kind int

// Types of nodes.
const (
	Null Kind = iota
	Scalar
	Mapping
	List
)

// Node is a value of a YAML document. It remembers whether an importer has used it, so that ReportUnused can list what
// was left out. Anchors and merge keys are resolved: each alias is a copy, with the line of the original.
//
// A node adds findings and failures to the Result of the import. A finding tells the user what differs from the input.
// A failure means that the input is invalid, such as a value of the wrong type.
//
// All methods accept nil, which is a missing key, and then return zero values.
type Node struct {
	Position
	Kind     Kind
	Name     string  // key in the parent, if that is a mapping
	Tag      string  // such as !!str, !!int or !reset
	Value    string  // of a scalar. Reading it here does not count as a use
	Children []*Node // in the order of the input

	HasAnchor bool // aliases can refer to it

	result   *Result
	isUsed   bool // with all below it
	isOpened bool // its children are used or reported one by one
}

// IsSet reports whether the key exists and is not null.
func (n *Node) IsSet() bool { return n != nil && n.Kind != Null }

// Peek returns the value of a key in a mapping, or nil. Unlike Get, it has no effect on findings and failures.
func (n *Node) Peek(key string) *Node {
	if n == nil || n.Kind != Mapping {
		return nil
	}

	for _, child := range n.Children {
		if child.Name == key {
			return child
		}
	}

	return nil
}

// Get returns the value at a path of keys in mappings, or nil. That does not use the value, unless it is null.
func (n *Node) Get(keys ...string) *Node {
	for _, key := range keys {
		if !n.open(Mapping, "a mapping") {
			return nil
		}

		n = n.Peek(key)
	}

	if n != nil && n.Kind == Null {
		n.isUsed = true
	}

	return n
}

// Entries returns the values of a mapping, which have their keys in Name. That does not use them.
func (n *Node) Entries() []*Node {
	if !n.open(Mapping, "a mapping") {
		return nil
	}

	return n.Children
}

// Items returns the items of a list. That does not use them.
func (n *Node) Items() []*Node {
	if !n.open(List, "a list") {
		return nil
	}

	return n.Children
}

// open reports whether the node is set and of a kind. Another kind is a failure. It also makes ReportUnused report the
// node's children instead of the node itself.
func (n *Node) open(kind Kind, description string) bool {
	if n == nil {
		return false
	}

	n.isOpened = true

	if n.Kind != kind && n.Kind != Null {
		n.Fail("must be %s", description)
	}

	return n.Kind == kind
}

// Text uses a scalar of any type, and returns it as it is written.
func (n *Node) Text() string {
	if !n.open(Scalar, "a text or number") {
		return ""
	}

	n.isUsed = true

	return n.Value
}

// Texts uses a list of scalars, and returns them.
func (n *Node) Texts() (texts []string) {
	for _, item := range n.Items() {
		texts = append(texts, item.Text())
	}

	return texts
}

// Int uses a whole number, and returns it. As in YAML 1.1, a leading 0 means octal.
func (n *Node) Int() int {
	text := n.Text()
	if !n.IsSet() || n.Kind != Scalar {
		return 0
	}

	number, err := strconv.ParseInt(text, 0, 64)
	if err != nil {
		n.Fail("must be a whole number")
		return 0
	}

	return int(number)
}

// Bool uses a boolean, and returns it.
func (n *Node) Bool() bool {
	switch strings.ToLower(n.Text()) {
	case "true", "yes", "y", "on":
		return true
	case "false", "no", "n", "off", "":
	default:
		n.Fail("must be true or false")
	}

	return false
}

// Use marks the node and all below it as used: for what needs no counterpart.
func (n *Node) Use() {
	if n != nil {
		n.isUsed = true
	}
}

// Report adds a finding at the node, which covers all below it.
func (n *Node) Report(format string, args ...any) { n.ReportRisk(RiskBehavior, format, args...) }

// ReportRisk is Report for a finding that must be read before the others.
func (n *Node) ReportRisk(risk Risk, format string, args ...any) {
	if n != nil {
		n.isUsed = true
		n.result.ReportRisk(risk, n.Position, format, args...)
	}
}

// Fail records that the node is invalid.
func (n *Node) Fail(format string, args ...any) {
	if n != nil {
		n.isUsed = true
		n.result.Fail(n.Position, format, args...)
	}
}

// NewChild returns a node with the position of n, for importers that expand a short syntax. The caller
// adds it to the Children of a node.
func (n *Node) NewChild(kind Kind, name, value string) *Node {
	return &Node{Position: n.Position, Kind: kind, Name: name, Value: value, result: n.result}
}

// NewScalar returns a node for a value of a file that is not YAML.
func (r *Result) NewScalar(at Position, name, value string) *Node {
	return &Node{Position: at, Kind: Scalar, Name: name, Value: value, result: r}
}

// Clone returns a deep copy that is not used yet. If the input expands to too many nodes, that is a failure,
// and the copy is incomplete.
func (n *Node) Clone() *Node {
	clone := n.NewChild(n.Kind, n.Name, n.Value)
	clone.Tag = n.Tag

	if n.result.countNode(clone) {
		for _, child := range n.Children {
			clone.Children = append(clone.Children, child.Clone())
		}
	}

	return clone
}

// ReportUnused adds a finding for each key below root that was neither used nor reported. advise returns
// what to do about a key, or "" if it has no advice.
func (r *Result) ReportUnused(root *Node, advise func(*Node) string) {
	switch {
	case root == nil || root.isUsed:
	case root.isOpened:
		for _, child := range root.Children {
			r.ReportUnused(child, advise)
		}
	default:
		advice := cmp.Or(advise(root), "it has no counterpart; check whether the application needs it")

		root.Report("left out: %s", advice)
	}
}
