//go:build linux

package reach

import (
	"encoding/binary"
	"net/netip"

	"golang.org/x/sys/unix"

	"github.com/clusterd/terraform-provider-clusterd/nodeagent/network/nft"
)

// Numbers of IP, ICMP and TCP.
const (
	ipv4HeaderBytes = 20 // without options
	ipv6HeaderBytes = 40
	icmpHeaderBytes = 8
	tcpHeaderBytes  = 20 // without options

	icmp4Unreachable, icmp4ClosedPort, icmp4TooBig = 3, 3, 4 // a type and two of its codes
	icmp6Unreachable, icmp6ClosedPort              = 1, 4

	flagsOffset, windowOffset = 13, 14

	flagSYN, flagRST, flagACK = 0x02, 0x04, 0x10
	handshakeFlags            = flagSYN | flagRST | flagACK
)

// step is what a packet means for a connection that a pod opens.
type step int

const (
	stepAttempt step = iota // a SYN, also a repeated one
	stepAccepted
	stepRefused
	stepUnreachable
	stepDenied
	stepOverLimit
)

// packet is a step of a connection to a destination.
type packet struct {
	step        step
	destination netip.AddrPort
}

// parsePacket decodes a packet that has passed the filter. Anybody may have sent it.
func parsePacket(data []byte) (_ packet, ok bool) {
	ip := parseIP(data)
	if ip.protocol != unix.IPPROTO_TCP {
		return parseICMP(ip)
	}

	if len(ip.payload) < tcpHeaderBytes {
		return packet{}, false
	}

	sender := netip.AddrPortFrom(ip.source, binary.BigEndian.Uint16(ip.payload))

	switch ip.payload[flagsOffset] & handshakeFlags {
	case flagSYN:
		return packet{step: stepAttempt, destination: ip.readDestination()}, true
	case flagSYN | flagACK:
		return packet{step: stepAccepted, destination: sender}, true
	}

	switch nft.ResetReason(binary.BigEndian.Uint16(ip.payload[windowOffset:])) {
	case nft.ResetDenied:
		return packet{step: stepDenied, destination: sender}, true
	case nft.ResetOverLimit:
		return packet{step: stepOverLimit, destination: sender}, true
	}

	return packet{step: stepRefused, destination: sender}, true
}

// parseICMP decodes "destination unreachable", which quotes the start of the packet that has caused it.
func parseICMP(ip ipPacket) (_ packet, ok bool) {
	if len(ip.payload) < icmpHeaderBytes {
		return packet{}, false
	}

	quoted := parseIP(ip.payload[icmpHeaderBytes:])
	if quoted.protocol != unix.IPPROTO_TCP || len(quoted.payload) < 4 {
		return packet{}, false
	}

	code := ip.payload[1]
	isIPv4 := ip.source.Is4()

	switch {
	case isIPv4 && code == icmp4TooBig:
		return packet{}, false
	case isIPv4 && code == icmp4ClosedPort, !isIPv4 && code == icmp6ClosedPort:
		return packet{step: stepRefused, destination: quoted.readDestination()}, true
	}

	return packet{step: stepUnreachable, destination: quoted.readDestination()}, true
}

// ipPacket is the start of a packet of either version of IP.
type ipPacket struct {
	source, destination netip.Addr
	protocol            byte
	payload             []byte
}

// readDestination returns the destination of a TCP packet, whose payload must have the ports.
func (p ipPacket) readDestination() netip.AddrPort {
	return netip.AddrPortFrom(p.destination, binary.BigEndian.Uint16(p.payload[2:]))
}

// parseIP returns the zero packet for data without a whole header, and for all fragments but the first.
func parseIP(data []byte) ipPacket {
	if len(data) >= ipv6HeaderBytes && data[0]>>4 == 6 {
		return ipPacket{
			source:      netip.AddrFrom16([16]byte(data[8:])),
			destination: netip.AddrFrom16([16]byte(data[24:])),
			protocol:    data[6],
			payload:     data[ipv6HeaderBytes:],
		}
	}

	if len(data) < ipv4HeaderBytes || data[0]>>4 != 4 {
		return ipPacket{}
	}

	headerBytes := int(data[0]&0x0f) * 4
	fragmentOffset := binary.BigEndian.Uint16(data[6:]) & 0x1fff

	if len(data) < headerBytes || fragmentOffset != 0 {
		return ipPacket{}
	}

	return ipPacket{
		source:      netip.AddrFrom4([4]byte(data[12:])),
		destination: netip.AddrFrom4([4]byte(data[16:])),
		protocol:    data[9],
		payload:     data[headerBytes:],
	}
}
