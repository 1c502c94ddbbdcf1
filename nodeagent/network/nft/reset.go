//go:build linux

package nft

import (
	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
	"github.com/google/nftables/expr"
	"golang.org/x/sys/unix"
)

// ResetReason says why a firewall of the cluster has refused a TCP connection. It travels in the window field of the
// reset, which is otherwise 0 and which TCP ignores, so the client's node learns it even from another node.
type ResetReason uint16

// The values are arbitrary, but nodes of different versions must agree on them.
const (
	ResetDenied    ResetReason = 0x1d00 // the pod may not connect there
	ResetOverLimit ResetReason = 0x1e00 // the pod has too many connections
)

// Note stores the reason in the mark of a connection that is about to be refused. The reset belongs to the same
// connection, so the chain of AddResetReasons finds it there.
func (r ResetReason) Note() []expr.Any {
	return []expr.Any{
		&expr.Immediate{Register: Reg(0), Data: binaryutil.NativeEndian.PutUint32(uint32(r))},
		&expr.Ct{Key: expr.CtKeyMARK, Register: Reg(0), SourceRegister: true},
	}
}

// AddResetReasons adds a chain that writes the noted reasons into resets. One such chain serves all tables.
func (l *Layout) AddResetReasons() {
	const (
		flagsOffset, windowOffset, checksumOffset = 13, 14, 16 // in the TCP header
		resetAndACK                               = 0x14
	)

	chain := l.AddFilterChain("reset_reasons", nftables.ChainHookOutput, nftables.ChainPriorityMangle)
	for _, reason := range []ResetReason{ResetDenied, ResetOverLimit} {
		l.AddRule(chain, MetaIs(expr.MetaKeyL4PROTO, unix.IPPROTO_TCP), []expr.Any{
			&expr.Payload{DestRegister: Reg(0), Base: expr.PayloadBaseTransportHeader, Offset: flagsOffset, Len: 1},
			&expr.Cmp{Register: Reg(0), Data: []byte{resetAndACK}},
			&expr.Ct{Key: expr.CtKeyMARK, Register: Reg(0)},
			&expr.Cmp{Register: Reg(0), Data: binaryutil.NativeEndian.PutUint32(uint32(reason))},
			&expr.Immediate{Register: Reg(0), Data: binaryutil.BigEndian.PutUint16(uint16(reason))},
			&expr.Payload{
				OperationType:  expr.PayloadWrite,
				SourceRegister: Reg(0),
				Base:           expr.PayloadBaseTransportHeader,
				Offset:         windowOffset,
				Len:            2,
				CsumType:       expr.CsumTypeInet,
				CsumOffset:     checksumOffset,
			},
		})
	}
}
