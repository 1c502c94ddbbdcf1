//go:build linux

package reach

import (
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

// keptBytes is enough for two IP headers with options, the ICMP header between them, and two ports.
const keptBytes = 136

func attachFilter(fd int) error {
	program, err := bpf.Assemble(buildFilter())
	if err != nil {
		return err
	}

	var filter []unix.SockFilter
	for _, i := range program {
		filter = append(filter, unix.SockFilter{Code: i.Op, Jt: i.Jt, Jf: i.Jf, K: i.K})
	}

	attached := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}

	return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &attached)
}

// buildFilter returns a program that passes the SYNs that a pod sends, and the SYN-ACKs, resets and ICMP errors that it
// receives. Connections that others open to the pod, such as health checks, wake nobody.
func buildFilter() []bpf.Instruction {
	// Positions in the program.
	const ipv6, transport, icmp4, icmp6, tcp, syn, reset, incoming, keep, drop = 5, 8, 11, 13, 15, 20, 24, 28, 30, 31

	const firstClientPort = 32768 // by default

	var program []bpf.Instruction

	add := func(instructions ...bpf.Instruction) { program = append(program, instructions...) }
	skipTo := func(position int) uint8 { return uint8(position - len(program) - 1) }
	jumpIf := func(value uint32, to int) { add(bpf.JumpIf{Val: value, SkipTrue: skipTo(to)}) }
	branch := func(test bpf.JumpTest, value uint32, then, otherwise int) {
		add(bpf.JumpIf{Cond: test, Val: value, SkipTrue: skipTo(then), SkipFalse: skipTo(otherwise)})
	}

	// Both versions of IP leave the protocol in register A, and the length of their header in X.
	add(bpf.LoadExtension{Num: bpf.ExtProto})
	branch(bpf.JumpEqual, unix.ETH_P_IP, len(program)+1, ipv6)
	add(bpf.LoadAbsolute{Off: 9, Size: 1}, bpf.LoadMemShift{Off: 0})
	add(bpf.Jump{Skip: uint32(skipTo(transport))})

	// ipv6
	branch(bpf.JumpEqual, unix.ETH_P_IPV6, len(program)+1, drop)
	add(bpf.LoadAbsolute{Off: 6, Size: 1}, bpf.LoadConstant{Dst: bpf.RegX, Val: ipv6HeaderBytes})

	// transport
	jumpIf(unix.IPPROTO_TCP, tcp)
	jumpIf(unix.IPPROTO_ICMP, icmp4)
	branch(bpf.JumpEqual, unix.IPPROTO_ICMPV6, icmp6, drop)

	// icmp4 and icmp6
	for _, unreachable := range []uint32{icmp4Unreachable, icmp6Unreachable} {
		add(bpf.LoadIndirect{Off: 0, Size: 1})
		branch(bpf.JumpEqual, unreachable, incoming, drop)
	}

	// tcp
	add(bpf.LoadIndirect{Off: flagsOffset, Size: 1}, bpf.ALUOpConstant{Op: bpf.ALUOpAnd, Val: handshakeFlags})
	jumpIf(flagSYN, syn)
	jumpIf(flagSYN|flagACK, incoming)
	branch(bpf.JumpEqual, flagRST|flagACK, reset, drop)

	// syn
	add(bpf.LoadExtension{Num: bpf.ExtType})
	branch(bpf.JumpEqual, unix.PACKET_OUTGOING, len(program)+1, drop)
	add(bpf.LoadExtension{Num: bpf.ExtMark})
	branch(bpf.JumpEqual, ownMark, drop, keep)

	// reset: one that answers a SYN has the sequence number 0 (RFC 9293, section 3.10.7.1). Some firewalls send
	// another number, so any reset to the port of a client passes, too.
	add(bpf.LoadIndirect{Off: 4, Size: 4})
	jumpIf(0, incoming)
	add(bpf.LoadIndirect{Off: 2, Size: 2})
	branch(bpf.JumpGreaterOrEqual, firstClientPort, incoming, drop)

	// incoming
	add(bpf.LoadExtension{Num: bpf.ExtType})
	branch(bpf.JumpEqual, unix.PACKET_OUTGOING, drop, keep)

	// keep and drop
	add(bpf.RetConstant{Val: keptBytes}, bpf.RetConstant{Val: 0})

	return program
}
