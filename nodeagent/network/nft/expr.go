//go:build linux

package nft

import (
	"math"
	"net"
	"net/netip"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// Reg returns the nth 32-bit register, from 0 to 15. A concatenated key uses consecutive
// registers. Functions that match packets overwrite the first four.
func Reg(n int) uint32 {
	if n%4 == 0 { // addressed by the 128-bit register that starts there
		return unix.NFT_REG_1 + uint32(n/4)
	}

	return unix.NFT_REG32_00 + uint32(n)
}

// Field is an address in the IP header.
type Field struct{ offset, size uint32 }

// Family describes a version of IP.
type Family struct {
	Table       nftables.TableFamily
	Address     nftables.SetDatatype
	Words       int // registers that an address needs
	Source      Field
	Destination Field
}

// The versions of IP.
var (
	IPv4 = Family{
		Table:       nftables.TableFamilyIPv4,
		Address:     nftables.TypeIPAddr,
		Words:       1,
		Source:      Field{offset: 12, size: 4},
		Destination: Field{offset: 16, size: 4},
	}
	IPv6 = Family{
		Table:       nftables.TableFamilyIPv6,
		Address:     nftables.TypeIP6Addr,
		Words:       4,
		Source:      Field{offset: 8, size: 16},
		Destination: Field{offset: 24, size: 16},
	}
)

// Load loads the address into the registers from reg on.
func (f Field) Load(reg uint32) []expr.Any {
	return []expr.Any{
		&expr.Payload{DestRegister: reg, Base: expr.PayloadBaseNetworkHeader, Offset: f.offset, Len: f.size},
	}
}

// In matches if the address is inside a network.
func (f Field) In(p netip.Prefix) []expr.Any { return f.compare(expr.CmpOpEq, p) }

// NotIn matches if the address is outside of a network.
func (f Field) NotIn(p netip.Prefix) []expr.Any { return f.compare(expr.CmpOpNeq, p) }

// Between matches if the address is from first to last.
func (f Field) Between(first, last netip.Addr) []expr.Any {
	if first == last { // nft cannot load a range of one address
		return f.In(netip.PrefixFrom(first, first.BitLen()))
	}

	return append(f.Load(Reg(0)), &expr.Range{
		Op:       expr.CmpOpEq,
		Register: Reg(0),
		FromData: first.AsSlice(),
		ToData:   last.AsSlice(),
	})
}

func (f Field) compare(op expr.CmpOp, p netip.Prefix) []expr.Any {
	return append(f.Load(Reg(0)),
		Mask(Reg(0), net.CIDRMask(p.Bits(), p.Addr().BitLen())),
		&expr.Cmp{Op: op, Register: Reg(0), Data: p.Masked().Addr().AsSlice()})
}

// Mask clears the bits of the registers from reg on that are not set in mask.
func Mask(reg uint32, mask []byte) expr.Any {
	return &expr.Bitwise{
		SourceRegister: reg,
		DestRegister:   reg,
		Len:            uint32(len(mask)),
		Mask:           mask,
		Xor:            make([]byte, len(mask)),
	}
}

// LoadPort loads the protocol into Reg(n), and the destination port into Reg(n+1).
// Both TCP and UDP have that port at offset 2 of their header.
func LoadPort(n int) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: expr.MetaKeyL4PROTO, Register: Reg(n)},
		&expr.Payload{DestRegister: Reg(n + 1), Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
	}
}

// MetaIs matches if a property of the packet starts with the given bytes.
func MetaIs(key expr.MetaKey, value ...byte) []expr.Any {
	return []expr.Any{
		&expr.Meta{Key: key, Register: Reg(0)},
		&expr.Cmp{Op: expr.CmpOpEq, Register: Reg(0), Data: value},
	}
}

// IsPodLink matches if the input or output link is that of a pod. The bridges of Podman have the same prefix.
func IsPodLink(key expr.MetaKey) []expr.Any {
	return append(MetaIs(key, []byte("pod")...),
		&expr.Meta{Key: key, Register: Reg(0)},
		&expr.Cmp{Op: expr.CmpOpNeq, Register: Reg(0), Data: []byte("podman")})
}

// EncodePort returns the part of a key that LoadPort loads. Each value is padded to four bytes.
func EncodePort(protocol byte, port uint16) []byte {
	return []byte{protocol, 0, 0, 0, byte(port >> 8), byte(port), 0, 0}
}

// PortIs matches a protocol and a destination port.
func PortIs(protocol byte, port uint16) []expr.Any {
	return append(MetaIs(expr.MetaKeyL4PROTO, protocol),
		&expr.Payload{DestRegister: Reg(0), Base: expr.PayloadBaseTransportHeader, Offset: 2, Len: 2},
		&expr.Cmp{Register: Reg(0), Data: binaryutil.BigEndian.PutUint16(port)})
}

// MasqueradeUDP matches UDP, and masquerades it with a source port from firstPort to 65535. A flow keeps its port if
// that is free and in the range, because the library cannot combine a range with fully-random.
func MasqueradeUDP(firstPort uint16) []expr.Any {
	return append(MetaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_UDP),
		&expr.Immediate{Register: Reg(0), Data: binaryutil.BigEndian.PutUint16(firstPort)},
		&expr.Immediate{Register: Reg(4), Data: binaryutil.BigEndian.PutUint16(math.MaxUint16)},
		&expr.Masq{ToPorts: true, RegProtoMin: Reg(0), RegProtoMax: Reg(4)})
}

// FibIs matches if a lookup in the routing table has the given result.
func FibIs(lookup expr.Fib, result uint32) []expr.Any {
	lookup.Register = Reg(0)
	return []expr.Any{&lookup, &expr.Cmp{Register: Reg(0), Data: binaryutil.NativeEndian.PutUint32(result)}}
}

// IPS_CONFIRMED and IPS_DST_NAT of linux/netfilter/nf_conntrack_common.h.
const (
	StatusConfirmed = 1 << 3
	StatusDNAT      = 1 << 5
)

// CtHas matches connections that have one of the bits set.
func CtHas(key expr.CtKey, bits uint32) []expr.Any { return compareCt(key, bits, expr.CmpOpNeq) }

// CtLacks matches connections that have none of the bits set.
func CtLacks(key expr.CtKey, bits uint32) []expr.Any { return compareCt(key, bits, expr.CmpOpEq) }

func compareCt(key expr.CtKey, bits uint32, withZero expr.CmpOp) []expr.Any {
	return []expr.Any{
		&expr.Ct{Key: key, Register: Reg(0)},
		Mask(Reg(0), binaryutil.NativeEndian.PutUint32(bits)),
		&expr.Cmp{Op: withZero, Register: Reg(0), Data: make([]byte, 4)},
	}
}

// Verdict ends a rule with accept, drop or return.
func Verdict(kind expr.VerdictKind) []expr.Any { return []expr.Any{&expr.Verdict{Kind: kind}} }

// Jump continues in a chain, and returns afterwards.
func Jump(to *nftables.Chain) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictJump, Chain: to.Name}}
}

// Goto continues in a chain.
func Goto(to *nftables.Chain) []expr.Any {
	return []expr.Any{&expr.Verdict{Kind: expr.VerdictGoto, Chain: to.Name}}
}

// portUnreachable has the ICMP errors that programs report as "connection refused".
var portUnreachable = map[nftables.TableFamily]*expr.Reject{
	nftables.TableFamilyIPv4: {Type: unix.NFT_REJECT_ICMP_UNREACH, Code: 3},
	nftables.TableFamilyIPv6: {Type: unix.NFT_REJECT_ICMP_UNREACH, Code: 4},
	nftables.TableFamilyINet: {Type: unix.NFT_REJECT_ICMPX_UNREACH, Code: unix.NFT_REJECT_ICMPX_PORT_UNREACH},
}

// AddRefuseChain adds a chain that refuses connections. TCP connections are reset, because
// the kernel sends only a few ICMP errors per second to each client.
func (l *Layout) AddRefuseChain() *nftables.Chain {
	chain := l.AddChain("refuse")
	reset := []expr.Any{&expr.Reject{Type: unix.NFT_REJECT_TCP_RST}}
	l.AddRule(chain, MetaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP), reset)
	l.AddRule(chain, []expr.Any{portUnreachable[l.table.Family]})

	return chain
}
