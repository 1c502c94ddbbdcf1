//go:build linux

package hostfirewall

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// If Docker finds IP forwarding off, it turns it on and sets the policy of the chain FORWARD to DROP. That would cut
// off pods whenever Docker starts before the agent. So the node appends rules that accept the packets of pods, after
// all other rules. Packets from pods to Docker's bridges are still dropped, because Docker relies on the policy to
// protect the unpublished ports of its containers.
//
// The rules only compare addresses and links: iptables refuses a whole chain with an expression that it does not know.

// Names that iptables and Docker use.
const (
	filterTable  = "filter"
	forwardChain = "FORWARD"
	dockerChain  = "DOCKER" // also the prefix of its other chains
	userChain    = "DOCKER-USER"
)

// commentPrefix marks the node's rules. The rest of a comment identifies the rule.
const commentPrefix = "clusterd: "

// maxCheckPause limits the time for which pods are cut off after a flush.
const maxCheckPause = 5 * time.Second

// dockerRules maintains the node's rules in the chains FORWARD.
type dockerRules struct {
	conn *nftables.Conn
	// hasDocker has the families in which Docker was seen. iptables -X deletes its chains, but keeps its policy.
	hasDocker map[nftables.TableFamily]bool
}

func newDockerRules(conn *nftables.Conn) dockerRules {
	return dockerRules{conn: conn, hasDocker: map[nftables.TableFamily]bool{}}
}

type ruleChanges struct{ remove, add []*nftables.Rule }

func (c ruleChanges) isEmpty() bool { return len(c.remove)+len(c.add) == 0 }

// assert leaves exactly the rules for the networks, and returns what it has changed.
func (d dockerRules) assert(networks []netip.Prefix) (ruleChanges, error) {
	changes, err := d.plan(networks)
	if err != nil || changes.isEmpty() {
		return changes, err
	}

	for _, rule := range changes.remove {
		_ = d.conn.DelRule(rule) // it only fails for a rule that is not from the kernel
	}

	for _, rule := range changes.add {
		d.conn.AddRule(rule)
	}

	if err := d.conn.Flush(); err != nil {
		return changes, fmt.Errorf("change the chain %s: %w", forwardChain, err)
	}

	return changes, nil
}

func (d dockerRules) plan(networks []netip.Prefix) (changes ruleChanges, err error) {
	chains, err := listForeignChains(d.conn)
	if err != nil {
		return changes, err
	}

	for _, chain := range chains {
		if !isOfIptables(chain) || chain.Table.Name != filterTable || chain.Name != forwardChain {
			continue
		}

		rules, err := d.conn.GetRules(chain.Table, chain)
		if err != nil {
			return changes, fmt.Errorf("read the chain %s: %w", forwardChain, err)
		}

		bridges := listBridges(rules)

		own := slices.DeleteFunc(rules, func(r *nftables.Rule) bool { return !isOwnRule(r) })

		// Rules of a previous agent show that it has seen Docker.
		if len(own) > 0 || chains.hasDocker(chain.Table) {
			d.hasDocker[chain.Table.Family] = true
		}

		// Without Docker, a policy of DROP is an operator's decision, which the node must not bypass.
		if d.hasDocker[chain.Table.Family] {
			changes.replace(own, newRules(chain, networks, bridges))
		}
	}

	return changes, nil
}

// replace adds the changes that lead from have to want. It replaces all rules or none, because their order matters.
func (c *ruleChanges) replace(have, want []*nftables.Rule) {
	isSame := func(a, b *nftables.Rule) bool { return readComment(a) == readComment(b) }
	if slices.EqualFunc(have, want, isSame) {
		return
	}

	c.remove = append(c.remove, have...)
	c.add = append(c.add, want...)
}

// listBridges returns the bridges for which Docker has rules in a chain FORWARD. Since version 28 it has none there,
// and drops packets to unpublished ports itself.
func listBridges(rules []*nftables.Rule) (bridges []string) {
	for _, rule := range rules {
		if len(rule.Exprs) < 3 {
			continue
		}

		// The rule is: -o BRIDGE -j DOCKER
		link, _ := rule.Exprs[0].(*expr.Meta)
		name, _ := rule.Exprs[1].(*expr.Cmp)
		verdict, _ := rule.Exprs[len(rule.Exprs)-1].(*expr.Verdict)

		isForLink := link != nil && link.Key == expr.MetaKeyOIFNAME && name != nil && name.Op == expr.CmpOpEq
		if isForLink && verdict != nil && verdict.Chain == dockerChain {
			bridges = append(bridges, unix.ByteSliceToString(name.Data))
		}
	}

	slices.Sort(bridges)

	return slices.Compact(bridges)
}

// newRules returns the rules for the networks of a chain's family.
func newRules(chain *nftables.Chain, networks []netip.Prefix, bridges []string) (rules []*nftables.Rule) {
	add := func(comment string, match []expr.Any, verdict expr.VerdictKind) {
		rules = append(rules, &nftables.Rule{
			Table:    chain.Table,
			Chain:    chain,
			Exprs:    slices.Concat(match, []expr.Any{&expr.Counter{}}, nft.Verdict(verdict)),
			UserData: userdata.AppendString(nil, userdata.TypeComment, commentPrefix+comment),
		})
	}

	for _, pods := range networks {
		family := familyOf(pods)
		if family.Table != chain.Table.Family {
			continue
		}

		from := "from pods " + pods.String()

		// These drops come first. The next rule would otherwise let pods reach unpublished ports of Docker's
		// containers.
		for _, bridge := range bridges {
			// Without the NUL byte, the rule would match every link whose name starts with that of the bridge.
			toBridge := nft.MetaIs(expr.MetaKeyOIFNAME, []byte(bridge+"\x00")...)
			add(from+" to "+bridge, slices.Concat(toBridge, family.Source.In(pods)), expr.VerdictDrop)
		}

		add(from, family.Source.In(pods), expr.VerdictAccept)
		add("to pods "+pods.String(), family.Destination.In(pods), expr.VerdictAccept)
	}

	return rules
}

func familyOf(network netip.Prefix) nft.Family {
	if network.Addr().Is6() {
		return nft.IPv6
	}

	return nft.IPv4
}

func isOwnRule(rule *nftables.Rule) bool { return strings.HasPrefix(readComment(rule), commentPrefix) }

// readComment returns the comment of a rule, or "". iptables-restore turns it into a match.
func readComment(rule *nftables.Rule) string {
	for _, e := range rule.Exprs {
		if match, ok := e.(*expr.Match); ok {
			if comment, ok := match.Info.(*xt.Comment); ok {
				return string(*comment)
			}
		}
	}

	comment, _ := userdata.GetString(rule.UserData, userdata.TypeComment)

	return comment
}
