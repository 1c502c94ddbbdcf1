//go:build linux

package hostfirewall

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"github.com/google/nftables/userdata"
	"github.com/google/nftables/xt"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// Docker sets the policy of the chain FORWARD to DROP if it turns on forwarding, so the order at boot would decide
// whether pods work. The node appends rules that accept the packets of pods. All other rules come first.
//
// The rules only compare addresses: iptables refuses a whole chain that has an expression which it does not know.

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

		own := slices.DeleteFunc(rules, func(r *nftables.Rule) bool { return !isOwnRule(r) })
		if len(own) > 0 || chains.hasDocker(chain.Table) {
			d.hasDocker[chain.Table.Family] = true
		}

		if d.hasDocker[chain.Table.Family] {
			changes.compare(own, newAcceptRules(chain, networks))
		}
	}

	return changes, nil
}

// compare adds the changes that lead from have to want, which has the rules by their comment.
func (c *ruleChanges) compare(have []*nftables.Rule, want map[string]*nftables.Rule) {
	missing := maps.Clone(want)
	for _, rule := range have {
		comment := readComment(rule)
		if missing[comment] == nil {
			c.remove = append(c.remove, rule)
		}

		delete(missing, comment)
	}

	for _, comment := range slices.Sorted(maps.Keys(missing)) {
		c.add = append(c.add, missing[comment])
	}
}

// newAcceptRules returns the rules for the networks of a chain's family, by their comment.
func newAcceptRules(chain *nftables.Chain, networks []netip.Prefix) map[string]*nftables.Rule {
	accept := []expr.Any{&expr.Counter{}, &expr.Verdict{Kind: expr.VerdictAccept}}
	rules := map[string]*nftables.Rule{}

	for _, network := range networks {
		family := familyOf(network)
		if family.Table != chain.Table.Family {
			continue
		}

		for direction, address := range map[string]nft.Field{"from": family.Source, "to": family.Destination} {
			comment := fmt.Sprintf("%s%s pods %s", commentPrefix, direction, network)
			rules[comment] = &nftables.Rule{
				Table:    chain.Table,
				Chain:    chain,
				Exprs:    slices.Concat(address.In(network), accept),
				UserData: userdata.AppendString(nil, userdata.TypeComment, comment),
			}
		}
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
