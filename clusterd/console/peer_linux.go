package console

import (
	"net"
	"net/netip"
	"os"
	"strconv"

	"github.com/prometheus/procfs"
)

// isForeignUser reports whether another user of this machine has opened the connection from remote to local. The
// console's link has a login code, which all users can read in the command line of the browser. Root, the user who ran
// sudo and an unknown user do not count as foreign.
func isForeignUser(remote, local string) bool {
	uid := findUser(remote, local)
	return uid != "" && uid != "0" && uid != strconv.Itoa(os.Getuid()) && uid != os.Getenv("SUDO_UID")
}

// findUser returns the ID of the user who has opened a connection on this machine, or "" if it is unknown.
func findUser(remote, local string) string {
	from, err := netip.ParseAddrPort(remote)
	if err != nil {
		return ""
	}

	to, err := netip.ParseAddrPort(local)
	if err != nil {
		return ""
	}

	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return ""
	}

	// A socket for IPv6 can also connect to an IPv4 address.
	//nolint:staticcheck // netlink is faster with many sockets, but this runs once for each login
	for _, readSockets := range []func() (procfs.NetTCP, error){proc.NetTCP, proc.NetTCP6} {
		sockets, err := readSockets()
		if err != nil {
			continue // a kernel without IPv6
		}

		for _, socket := range sockets {
			if isAddress(from, socket.LocalAddr, socket.LocalPort) && isAddress(to, socket.RemAddr, socket.RemPort) {
				return strconv.FormatUint(socket.UID, 10)
			}
		}
	}

	return ""
}

// isAddress reports whether ip and port are the address. An IPv4 address equals its mapping to IPv6.
func isAddress(address netip.AddrPort, ip net.IP, port uint64) bool {
	return port == uint64(address.Port()) && ip.Equal(address.Addr().AsSlice())
}
