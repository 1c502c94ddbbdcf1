//go:build linux

package conntable

import (
	"encoding/binary"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// sampleSize is how many entries are read to find out who uses the table. The kernel lists them in the order of
// a hash, so the first ones are a random sample, with an error of about 1 %.
const sampleSize = 4096

// Connection is an entry of the table.
type Connection struct {
	Client, Server netip.Addr     // see ToIPv4. The server of a connection to a service is the pod behind it
	Destination    netip.AddrPort // that the client has asked for
	Protocol       uint8
}

// ExplainFull returns a message for people: which pod fills the table, and the way out. pods has the names of the
// node's pods by their IPv4 addresses.
func ExplainFull(pods map[netip.Addr]string) string {
	size := ReadSize()
	message := fmt.Sprintf("the connection table is full with %d connections, so new ones are dropped. ", size)

	if sample, err := ReadSample(); err == nil { // the fix does not depend on the pod
		message += describeLargestOwner(sample, pods)
	}

	return message + fmt.Sprintf("To enlarge the table, run as root on the node, and save the setting in "+
		"/etc/sysctl.d: sysctl -w net.netfilter.nf_conntrack_max=%d", 2*size)
}

// describeLargestOwner returns a sentence about the pod with the most connections. A connection belongs to its client,
// and to its server if the client is no pod of the node.
func describeLargestOwner(sample []Connection, pods map[netip.Addr]string) string {
	const leastPercent = 5 // a smaller part does not fill the table, and naming its pod would mislead

	counts := map[string]int{}

	for _, c := range sample {
		if name, ok := pods[c.Client]; ok {
			counts["come from pod "+name]++
		} else if name, ok := pods[c.Server]; ok {
			counts["go to pod "+name]++
		}
	}

	largest := ""
	for _, owner := range slices.Sorted(maps.Keys(counts)) {
		if counts[owner] > counts[largest] {
			largest = owner
		}
	}

	percent := 100 * counts[largest] / max(1, len(sample))
	if percent < leastPercent {
		return "No pod with an address of its own has many of them. "
	}

	return fmt.Sprintf("About %d%% of them %s. ", percent, largest)
}

// ReadSample returns some entries of the table. The libraries for conntrack would hold all of them in memory, which is
// more than 100 MB for a full table of the usual size.
func ReadSample() (sample []Connection, err error) {
	request := nl.NewNetlinkRequest(netlink.ConntrackTable<<8|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_UNSPEC, Version: nl.NFNETLINK_V0})

	err = request.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(message []byte) bool {
		sample = append(sample, parseConnection(message[nl.SizeofNfgenmsg:]))
		return len(sample) < sampleSize
	})

	return sample, err
}

func parseConnection(entry []byte) (c Connection) {
	request := findAttribute(entry, nl.CTA_TUPLE_ORIG)
	reply := findAttribute(entry, nl.CTA_TUPLE_REPLY)

	c.Client = ToIPv4(parseAddress(request, nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC))
	c.Server = ToIPv4(parseAddress(reply, nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC))

	transport := findAttribute(request, nl.CTA_TUPLE_PROTO)
	if number := findAttribute(transport, nl.CTA_PROTO_NUM); len(number) == 1 {
		c.Protocol = number[0]
	}

	var port uint16 // ICMP has none
	if value := findAttribute(transport, nl.CTA_PROTO_DST_PORT); len(value) == 2 {
		port = binary.BigEndian.Uint16(value)
	}

	c.Destination = netip.AddrPortFrom(parseAddress(request, nl.CTA_IP_V4_DST, nl.CTA_IP_V6_DST), port)

	return c
}

// parseAddress returns the address of one direction of an entry that has one of the types.
func parseAddress(tuple []byte, types ...uint16) netip.Addr {
	address, _ := netip.AddrFromSlice(findAttribute(findAttribute(tuple, nl.CTA_TUPLE_IP), types...))
	return address
}

// ToIPv4 returns the last four bytes of an IPv6 address, where that of a pod has the pod's IPv4 address.
func ToIPv4(address netip.Addr) netip.Addr {
	bytes := address.As16()
	return netip.AddrFrom4([4]byte(bytes[12:]))
}

// findAttribute returns the value of the first netlink attribute that has one of the types, or nil.
func findAttribute(data []byte, types ...uint16) []byte {
	attributes, _ := nl.ParseRouteAttr(data)
	for _, a := range attributes {
		if slices.Contains(types, a.Attr.Type&nl.NLA_TYPE_MASK) {
			return a.Value
		}
	}

	return nil
}
