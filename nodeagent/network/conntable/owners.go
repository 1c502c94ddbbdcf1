//go:build linux

package conntable

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// sampleSize is how many entries are read to find the pod that fills the table. The kernel lists them in the order of
// a hash, so the first ones are a random sample, with an error of about 1 %.
const sampleSize = 4096

// connection is an entry of the table. The server of a connection to a service is the pod behind it.
type connection struct{ client, server netip.Addr }

// ExplainFull returns a message for people: which pod fills the table, and the way out. pods has the names of the
// node's pods by their IPv4 addresses.
func ExplainFull(pods map[netip.Addr]string) string {
	size := ReadSize()
	message := fmt.Sprintf("the connection table is full with %d connections, so new ones are dropped. ", size)

	if sample, err := readSample(); err == nil { // the fix does not depend on the pod
		message += describeLargestOwner(sample, pods)
	}

	return message + fmt.Sprintf("To enlarge the table, run as root on the node, and save the setting in "+
		"/etc/sysctl.d: sysctl -w net.netfilter.nf_conntrack_max=%d", 2*size)
}

// describeLargestOwner returns a sentence about the pod with the most connections. A connection belongs to its client,
// and to its server if the client is no pod of the node.
func describeLargestOwner(sample []connection, pods map[netip.Addr]string) string {
	const leastPercent = 5 // a smaller part does not fill the table, and naming its pod would mislead

	counts := map[string]int{}

	for _, c := range sample {
		if name, ok := pods[c.client]; ok {
			counts["come from pod "+name]++
		} else if name, ok := pods[c.server]; ok {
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

// readSample returns some entries of the table. The libraries for conntrack would hold all of them in memory, which is
// more than 100 MB for a full table of the usual size.
func readSample() (sample []connection, err error) {
	request := nl.NewNetlinkRequest(netlink.ConntrackTable<<8|nl.IPCTNL_MSG_CT_GET, unix.NLM_F_DUMP)
	request.AddData(&nl.Nfgenmsg{NfgenFamily: unix.AF_UNSPEC, Version: nl.NFNETLINK_V0})

	err = request.ExecuteIter(unix.NETLINK_NETFILTER, 0, func(message []byte) bool {
		entry := message[nl.SizeofNfgenmsg:]
		sample = append(sample, connection{
			client: parseSource(entry, nl.CTA_TUPLE_ORIG),
			server: parseSource(entry, nl.CTA_TUPLE_REPLY),
		})

		return len(sample) < sampleSize
	})

	return sample, err
}

// parseSource returns the source address of one direction of an entry. Of an IPv6 address it returns the last four
// bytes, where that of a pod has the pod's IPv4 address.
func parseSource(entry []byte, direction uint16) netip.Addr {
	addresses := findAttribute(findAttribute(entry, direction), nl.CTA_TUPLE_IP)
	source := findAttribute(addresses, nl.CTA_IP_V4_SRC, nl.CTA_IP_V6_SRC)
	ipv4, _ := netip.AddrFromSlice(source[max(0, len(source)-4):])

	return ipv4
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
