//go:build linux

package nft

import (
	"errors"
	"fmt"
	"slices"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Layout declares the sets, chains and rules of a table.
type Layout struct {
	conn  *nftables.Conn
	table *nftables.Table
	sets  map[string]*nftables.Set
	rules map[string]int // number of rules by chain, to detect changes by other programs
	err   error
}

// AddSet adds a set or map.
func (l *Layout) AddSet(s nftables.Set) {
	s.Table = l.table
	s.ID = uint32(len(l.sets) + 1) // the library would use a global counter of the process
	s.Concatenation = len(nftables.ConcatSetTypeElements(s.KeyType)) > 1

	if err := l.conn.AddSet(&s, nil); err != nil {
		l.err = errors.Join(l.err, fmt.Errorf("set %s: %w", s.Name, err))
	}

	l.sets[s.Name] = &s
}

// AddChain adds a chain that rules jump to.
func (l *Layout) AddChain(name string) *nftables.Chain {
	return l.conn.AddChain(&nftables.Chain{Table: l.table, Name: name})
}

// AddFilterChain adds a chain that filters the packets of a hook.
func (l *Layout) AddFilterChain(
	name string, hook *nftables.ChainHook, priority *nftables.ChainPriority,
) *nftables.Chain {
	return l.addBaseChain(nftables.Chain{Name: name, Type: nftables.ChainTypeFilter, Hooknum: hook, Priority: priority})
}

// AddNATChain adds a chain that translates the connections of a hook.
func (l *Layout) AddNATChain(name string, hook *nftables.ChainHook, priority *nftables.ChainPriority) *nftables.Chain {
	return l.addBaseChain(nftables.Chain{Name: name, Type: nftables.ChainTypeNAT, Hooknum: hook, Priority: priority})
}

// AddRouteChain adds a chain for the machine's own packets. The kernel routes them again if it changes their mark.
func (l *Layout) AddRouteChain(name string, priority *nftables.ChainPriority) *nftables.Chain {
	hook := nftables.ChainHookOutput
	return l.addBaseChain(nftables.Chain{Name: name, Type: nftables.ChainTypeRoute, Hooknum: hook, Priority: priority})
}

func (l *Layout) addBaseChain(chain nftables.Chain) *nftables.Chain {
	chain.Table = l.table
	return l.conn.AddChain(&chain)
}

// AddRule appends a rule to a chain.
func (l *Layout) AddRule(chain *nftables.Chain, parts ...[]expr.Any) {
	l.conn.AddRule(&nftables.Rule{Table: l.table, Chain: chain, Exprs: slices.Concat(parts...)})
	l.rules[chain.Name]++
}

// AddRuleTwice appends a rule with a lookup in a set that changes. Before Linux 6.17, a lookup
// may find neither the old nor the new element of a key while a transaction replaces it. The
// second rule only runs if the first has found nothing.
func (l *Layout) AddRuleTwice(chain *nftables.Chain, parts ...[]expr.Any) {
	l.AddRule(chain, parts...)
	l.AddRule(chain, parts...)
}

// InSet matches if a set has the key that starts at Reg(0).
func (l *Layout) InSet(name string) []expr.Any {
	return []expr.Any{&expr.Lookup{SourceRegister: Reg(0), SetName: name, SetID: l.sets[name].ID}}
}

// HasMoreConnections counts a connection for the key that starts at Reg(0) in a dynamic set. It matches if
// the key has more open connections than limit.
func (l *Layout) HasMoreConnections(name string, limit uint32) []expr.Any {
	return l.changeSet(name, unix.NFT_DYNSET_OP_ADD, &expr.Connlimit{Count: limit, Flags: expr.NFT_CONNLIMIT_F_INV})
}

// IsFasterThan takes a token from the bucket of the key that starts at Reg(0) in a dynamic set. It matches if the bucket
// is empty. The bucket holds burst tokens, and gets perSecond new ones.
func (l *Layout) IsFasterThan(name string, perSecond, burst uint32) []expr.Any {
	return l.changeSet(name, unix.NFT_DYNSET_OP_UPDATE, &expr.Limit{
		Type:  expr.LimitTypePkts,
		Rate:  uint64(perSecond),
		Unit:  expr.LimitTimeSecond,
		Burst: burst,
		Over:  true,
	})
}

// Remember adds the key that starts at Reg(0) to a dynamic set, or restarts its timeout.
func (l *Layout) Remember(name string) []expr.Any {
	return l.changeSet(name, unix.NFT_DYNSET_OP_UPDATE)
}

// Forget removes the key that starts at Reg(0) from a dynamic set.
func (l *Layout) Forget(name string) []expr.Any {
	const opDelete = 2 // NFT_DYNSET_OP_DELETE of linux/netfilter/nf_tables.h

	return l.changeSet(name, opDelete)
}

func (l *Layout) changeSet(name string, operation uint32, state ...expr.Any) []expr.Any {
	return []expr.Any{
		&expr.Dynset{SrcRegKey: Reg(0), SetName: name, SetID: l.sets[name].ID, Operation: operation, Exprs: state},
	}
}

// Find loads the value of the key that starts at Reg(0) from a map into a register.
func (l *Layout) Find(name string, to uint32) []expr.Any {
	return []expr.Any{
		&expr.Lookup{
			SourceRegister: Reg(0),
			DestRegister:   to,
			IsDestRegSet:   true,
			SetName:        name,
			SetID:          l.sets[name].ID,
		},
	}
}

// perMessage is the maximum number of elements in one netlink attribute. Its length has
// 16 bits. Beyond 64 KiB it overflows, and the kernel returns ENOENT.
const perMessage = 400

// queue adds a change of elements to the next transaction.
func (l *Layout) queue(change func(*nftables.Set, []nftables.SetElement) error, all Elements) error {
	for name, elements := range all {
		for part := range slices.Chunk(elements, perMessage) {
			if err := change(l.sets[name], part); err != nil {
				return fmt.Errorf("set %s: %w", name, err)
			}
		}
	}

	return nil
}
