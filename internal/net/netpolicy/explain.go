package netpolicy

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/cloudmetadata"
)

// A connection must pass two lists: access.to of the client, and access.from of the server. The subject is the party
// whose list is checked. allow.access of its namespace is an upper bound, which must permit the connection, too. A
// preview is a namespace that inherits these settings from another one, its template.

// Party is an endpoint with its rules. Only pods have rules.
type Party struct {
	Endpoint
	Own, Defaults *api.Access // of its workload and of its namespace
	Allow         api.Allow   // of its namespace
	Template      string      // of its namespace, if that is a preview
	IsHidden      bool        // the user may not read them

	OpenPorts []api.PeerPort // see ListOpenPorts
}

func (e Endpoint) String() string {
	switch {
	case e.IsPod():
		return e.Workload.String()
	case e.IsNode:
		return "a node"
	case e.Address.IsValid():
		return e.Address.String()
	}

	return cmp.Or(e.Host, "outside")
}

// verdict is the result of a check. The highest of both lists counts.
type verdict int

const (
	allowed verdict = iota
	dependsOnPort
	unknown
	refused
)

var verdicts = map[verdict]struct{ name, text string }{
	allowed:       {"allowed", "are allowed"},
	dependsOnPort: {"depends_on_port", "depend on the port"},
	unknown:       {"unknown", "depend on rules that you may not read"},
	refused:       {"refused", "are refused"},
}

// Explanation is the answer to whether a client may connect to a server.
type Explanation struct {
	Verdict string `json:"verdict"` // allowed, depends_on_port, unknown or refused
	Message string `json:"message"` // for people
}

// Explain returns whether a client may connect to a server, why, and the HCL that
// would allow it. A zero port asks about all ports.
func Explain(client, server Party, port api.PeerPort) Explanation {
	toVerdict, toText := explainDirection(To, client, server.Endpoint, port)
	fromVerdict, fromText := explainDirection(From, server, client.Endpoint, port)

	// Metadata services are blocked regardless of the lists. Allow is empty for a hidden client, which proves nothing.
	if client.IsPod() && !client.IsHidden && !api.Deref(client.Allow.Metadata) && isMetadata(server.Endpoint) {
		toVerdict = refused
		toText += fmt.Sprintf("%s is an address of metadata services, which namespace %s does not allow.\n"+
			"Fix: set allow = { metadata = true } on the namespace. It applies to new pods.\n",
			server, client.Workload.Namespace)
	}

	target := server.String()
	if port.Number != 0 {
		target = fmt.Sprintf("port %s of %s", port, server)
	}

	result := verdicts[max(toVerdict, fromVerdict)]

	return Explanation{
		Verdict: result.name,
		Message: fmt.Sprintf("Connections from %s to %s %s.\n\n%s%s", client, target, result.text, toText, fromText),
	}
}

// AssumeOutside returns the explanation for a user who cannot know whether an address is outside the cluster.
func (x Explanation) AssumeOutside(a netip.Addr) Explanation {
	return Explanation{
		Verdict: verdicts[unknown].name,
		Message: fmt.Sprintf("The answer depends on what has the address %s. "+
			"It is no pod or service that you may read.\n\n"+
			"If it belongs to another team, access.from of the server and access.to of the client must allow the "+
			"connection. For the rules to add, name that team's app instead of the address: app/NAMESPACE/NAME.\n\n"+
			"Only if it is outside the cluster: %s", a, x.Message),
	}
}

// Gateway is the gateway and resolver of pods. It is link-local, but no metadata service.
var Gateway = netip.AddrFrom4([4]byte{169, 254, 1, 1})

func isMetadata(e Endpoint) bool {
	return e.Host == "metadata.google.internal" || (cloudmetadata.Contains(e.Address) && e.Address != Gateway)
}

// explainDirection explains the list of a subject, and its upper bound.
func explainDirection(d Direction, subject Party, peer Endpoint, port api.PeerPort) (verdict, string) {
	listVerdict, text := explainList(d, subject, peer, port)

	bound := Parse(subject.Workload, d.Entries(subject.Allow.Access))
	if !subject.IsPod() || bound.Allows(subject.Workload, peer, port) {
		if peer.Host != "" && slices.Contains(d.Entries(subject.Allow.Access), api.Internet) {
			text += fmt.Sprintf("%q leaves out private networks. Ask about the address of the name to check that.\n",
				api.Internet)
		}

		return listVerdict, text
	}

	namespace := subject.Workload.Namespace
	name := fmt.Sprintf("allow.access.%s of namespace %s", d, namespace)

	// The question is about all ports, and the bound names the peer only with specific ones.
	if port.Number == 0 && slices.ContainsFunc(bound.Peers, peer.Matches) {
		return max(listVerdict, dependsOnPort), text + name + " allows only some ports.\n"
	}

	entry := formatEntry(peer, namespace, port)

	fix := fmt.Sprintf("add %q to that list", entry)
	if subject.Template != "" {
		fix = d.DescribeTemplateFix(subject.Template, namespace, subject.Allow.Access, entry)
	}

	return refused, text + fmt.Sprintf("%s is an upper bound, and has no entry for it.\nFix: %s.\n", name, fix)
}

// DescribeTemplateFix returns for people how to add an entry to the upper bound of a preview. It has the whole list,
// because a list in the template replaces the default one.
func (d Direction) DescribeTemplateFix(template, preview string, bound *api.Access, entry string) string {
	// A preview replaces the template's name in the list by its own, so no entry can name a peer in the template. For
	// the same reason, the loop below changes the preview's name back.
	if strings.HasPrefix(entry, template+"/") {
		return fmt.Sprintf("move the peer out of namespace %s, whose name stands for each of its previews", template)
	}

	entries := append(slices.Clone(d.Entries(bound)), entry)
	for i := range entries {
		if rest, ok := strings.CutPrefix(entries[i], preview+"/"); ok {
			entries[i] = template + "/" + rest
		}
	}

	return fmt.Sprintf("ask an administrator to set allow.access.%s = [%s] in namespace %s, for all its previews",
		d, quote(entries), template)
}

func explainList(d Direction, subject Party, peer Endpoint, port api.PeerPort) (verdict, string) {
	entries := d.Entries(subject.Own)
	name := fmt.Sprintf("access.%s of %s", d, subject)
	if entries == nil && d.Entries(subject.Defaults) != nil {
		entries = d.Entries(subject.Defaults)
		name += " is the default of its namespace. It"
	}

	list := Parse(subject.Workload, entries)
	switch {
	case !subject.IsPod():
		return allowed, ""
	case subject.IsHidden && entries == nil: // with its own list, hidden defaults do not matter
		return unknown, fmt.Sprintf("%s is unknown: ask the team of namespace %s to allow %q in it.\n",
			name, subject.Workload.Namespace, formatEntry(peer, subject.Workload.Namespace, port))
	case list == nil && d.Entries(subject.Allow.Access) != nil:
		return allowed, name + " is not set, so allow.access of its namespace applies.\n"
	case list == nil:
		return allowed, name + " is not set, which allows every peer.\n"
	case subject.Workload == peer.Workload:
		return allowed, name + " does not apply to its own pods.\n"
	}

	matching := slices.DeleteFunc(slices.Clone(entries), func(entry string) bool {
		p, err := api.ParsePeer(entry, subject.Workload.Namespace)
		return err != nil || !peer.Matches(p)
	})
	switch {
	case list.Allows(subject.Workload, peer, port):
		return allowed, fmt.Sprintf("%s has %s.\n", name, quote(matching))
	case HasPublished(entries) && peer.IsNode:
		return allowed, fmt.Sprintf("%s has %q, which includes the direct connections of nodes.\n", name, api.Published)
	case HasPublished(entries) && slices.Contains(subject.OpenPorts, port):
		return allowed, fmt.Sprintf("%s has %q, which includes port %s.\n", name, api.Published, port)
	case len(matching) > 0 && port.Number == 0:
		return dependsOnPort, fmt.Sprintf("%s has only %s.\n", name, quote(matching))
	}

	text := fmt.Sprintf("%s has no entry for %s.\n", name, peer)
	if len(matching) > 0 {
		text = fmt.Sprintf("%s has only %s.\n", name, quote(matching))
	}

	if HasPublished(entries) && len(subject.OpenPorts) > 0 {
		text += fmt.Sprintf("%q opens only the ports %v to all pods.\n", api.Published, subject.OpenPorts)
	}

	if peer.Host != "" && list.has(port, func(p api.Peer) bool { return p.Type == api.PeerNetwork }) {
		text += "One of its networks may still have the address of the name. Ask about the address to check that.\n"
	}

	entries = append(slices.Clone(entries), formatEntry(peer, subject.Workload.Namespace, port))

	return refused, text + fmt.Sprintf("Fix: set this in %s:\n\n%s\n", subject, FormatAccess(subject.Own, d, entries))
}

// formatEntry returns the entry that names a peer in a list of the given namespace.
func formatEntry(peer Endpoint, namespace string, port api.PeerPort) string {
	entry := peer.String()
	switch {
	case peer.IsPod():
		entry = peer.Workload.Name

		// A name that is a keyword, such as "nodes", needs its namespace even in its own.
		if p, _ := api.ParsePeer(entry, namespace); p.Namespace != peer.Workload.Namespace {
			entry = peer.Workload.Namespace + "/" + entry
		}
	case peer.IsNode:
		entry = "nodes"
	case peer.Address.Is6() && port.Number != 0:
		entry = "[" + entry + "]"
	}

	if port.Number != 0 {
		entry += ":" + port.String()
	}

	return entry
}

// FormatAccess returns the HCL of own with other entries in one list.
func FormatAccess(own *api.Access, changed Direction, entries []string) string {
	lists := map[Direction][]string{From: From.Entries(own), To: To.Entries(own)}
	lists[changed] = entries
	if lists[From] == nil || lists[To] == nil {
		return fmt.Sprintf("  access = { %s = [%s] }\n", changed, quote(entries))
	}

	return fmt.Sprintf("  access = {\n    from = [%s]\n    to   = [%s]\n  }\n", quote(lists[From]), quote(lists[To]))
}

func quote(entries []string) string {
	quoted := make([]string, len(entries))
	for i, entry := range entries {
		quoted[i] = strconv.Quote(entry)
	}

	return strings.Join(quoted, ", ")
}
