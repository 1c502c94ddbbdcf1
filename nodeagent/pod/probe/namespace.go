package probe

import (
	"net/netip"
	"os"
)

// ListListenersAt returns the addresses of the TCP listeners in the network namespace at a path. A namespace that is
// gone has none.
func ListListenersAt(path string) (addresses []netip.AddrPort) {
	namespace, err := os.Open(path)
	if err != nil {
		return nil
	}
	defer namespace.Close()

	sockets, _ := querySockets(int(namespace.Fd()), stateListen) // callers can do without them
	for _, l := range toListeners(sockets) {
		addresses = append(addresses, l.AddrPort)
	}

	return addresses
}
