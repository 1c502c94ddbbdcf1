//go:build linux

package reach

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"syscall"

	"github.com/vishvananda/netns"
	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/internal/linux/thread"
)

const (
	// bufferBytes holds about 250 packets, because the kernel doubles it and charges 1 KiB for each.
	bufferBytes = 128 << 10
	// maxDrained ends a read while a flood keeps refilling the buffer.
	maxDrained = 512
	// keptBytes is enough for two IP headers with options, the ICMP header between them, and two ports.
	keptBytes = 136
	// ownMark is the packet mark of the connections that the node itself opens inside a pod.
	ownMark = 0x636c7573
)

// MarkAsOwn is a net.Dialer's Control for connections that the node opens in the network namespace of a pod. Their
// failures do not count as the pod's.
func MarkAsOwn(_, _ string, c syscall.RawConn) error {
	return c.Control(func(fd uintptr) {
		_ = unix.SetsockoptInt(int(fd), unix.SOL_SOCKET, unix.SO_MARK, ownMark) // the connection works without it
	})
}

// socket receives the handshakes on all links of one network namespace.
type socket struct {
	file *os.File
	raw  syscall.RawConn
}

// openSocket opens a socket in the network namespace at a path.
func openSocket(path string) (*socket, error) {
	ns, err := netns.GetFromPath(path)
	if err != nil {
		return nil, fmt.Errorf("open the network namespace: %w", err)
	}
	defer ns.Close()

	var fd int

	err = thread.Run(func() (err error) {
		if err := netns.Set(ns); err != nil {
			return err
		}

		// Without a protocol, the socket receives nothing until it has its filter and is bound.
		fd, err = unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)

		return err
	})
	if err != nil {
		return nil, fmt.Errorf("open a packet socket: %w", err)
	}

	if err := configureSocket(fd); err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("configure a packet socket: %w", err)
	}

	file := os.NewFile(uintptr(fd), "handshakes")
	raw, _ := file.SyscallConn() // it fails only for a nil file

	return &socket{file: file, raw: raw}, nil
}

func configureSocket(fd int) error {
	program, err := bpf.Assemble(buildFilter())
	if err != nil {
		return err
	}

	var filter []unix.SockFilter
	for _, i := range program {
		filter = append(filter, unix.SockFilter{Code: i.Op, Jt: i.Jt, Jf: i.Jf, K: i.K})
	}

	attached := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	if err := unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, &attached); err != nil {
		return err
	}

	if err := unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_RCVBUF, bufferBytes); err != nil {
		return err
	}

	allProtocols := binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, unix.ETH_P_ALL))

	return unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: allProtocols})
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

// wait returns when a packet is waiting, or with an error when the socket is closed.
func (s *socket) wait() error {
	return s.raw.Read(func(fd uintptr) bool {
		_, _, err := unix.Recvfrom(int(fd), nil, unix.MSG_PEEK)
		return !errors.Is(err, unix.EAGAIN)
	})
}

// drain passes the waiting packets to use, which must not keep them. isComplete is false if packets were lost since the
// last call, or are still waiting.
func (s *socket) drain(use func(packet []byte)) (isComplete bool) {
	_ = s.raw.Control(func(fd uintptr) { // it fails only after close
		buffer := make([]byte, keptBytes)

		for range maxDrained {
			n, err := unix.Read(int(fd), buffer)
			if err != nil {
				stats, err := unix.GetsockoptTpacketStats(int(fd), unix.SOL_PACKET, unix.PACKET_STATISTICS)
				isComplete = err == nil && stats.Drops == 0

				return
			}

			use(buffer[:n])
		}
	})

	return isComplete
}

func (s *socket) close() { s.file.Close() }
