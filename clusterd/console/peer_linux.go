package console

import (
	"fmt"
	"net/netip"
	"os"
	"strconv"
	"strings"
)

// isForeignUser reports whether another user of this machine has opened the connection from remote to local.
// All users see the arguments of a browser, and so the code in the link.
func isForeignUser(remote, local string) bool {
	uid := findUser(remote, local)
	return uid != "" && uid != "0" && uid != strconv.Itoa(os.Getuid()) && uid != os.Getenv("SUDO_UID")
}

// findUser returns the ID of the user who has opened a connection on this machine, or "" if it is unknown.
func findUser(remote, local string) string {
	from := formatAddress(remote)
	to := formatAddress(local)
	if from == "" || to == "" {
		return ""
	}

	for _, table := range []struct{ path, prefix string }{
		{"/proc/net/tcp", ""},
		{"/proc/net/tcp6", "0000000000000000FFFF0000"}, // a socket for IPv6 can also connect to an IPv4 address
	} {
		b, err := os.ReadFile(table.path)
		if err != nil {
			continue // a kernel without IPv6
		}

		for line := range strings.Lines(string(b)) {
			// sl, local_address, rem_address, st, tx_queue:rx_queue, tr:tm->when, retrnsmt, uid
			if f := strings.Fields(line); len(f) >= 8 && f[1] == table.prefix+from && f[2] == table.prefix+to {
				return f[7]
			}
		}
	}

	return ""
}

// formatAddress returns an IPv4 address and port as /proc/net/tcp has them, or "".
func formatAddress(text string) string {
	address, err := netip.ParseAddrPort(text)
	if err != nil || !address.Addr().Is4() {
		return ""
	}

	a := address.Addr().As4()

	return fmt.Sprintf("%02X%02X%02X%02X:%04X", a[3], a[2], a[1], a[0], address.Port())
}
