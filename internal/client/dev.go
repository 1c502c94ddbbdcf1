package client

import (
	"errors"
	"net"
	"net/netip"
	"net/url"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// EnvDevCluster is the environment variable with the name of the local cluster that
// CLUSTERD_ADDR belongs to. `clusterd dev env` sets it.
const EnvDevCluster = "CLUSTERD_DEV"

// devConnectTimeout limits a connection attempt to a local cluster. After the cluster is
// removed, packets to its addresses leave by the default route and get no answer.
const devConnectTimeout = time.Second

// DevClusterGone returns the error for a local cluster that does not run at the URL base. It is final
// (Denied), since a retry cannot help.
func DevClusterGone(name, base string) error {
	up := "clusterd dev up"
	if parseHostAddr(base).IsLoopback() { // only a simulated cluster listens on loopback
		up += " --simulated"
	}

	err := api.Errorf(api.Denied,
		"the local cluster %[1]q does not run: it was removed or stopped, or was created again with other addresses. "+
			"Start it with: %[2]s --name %[1]s; "+
			"then read its current addresses with: eval \"$(clusterd dev env --name %[1]s)\"",
		name, up)
	err.Unreached = true

	return err
}

// parseHostAddr returns the IP address in a URL, or the zero value.
func parseHostAddr(base string) netip.Addr {
	u, err := url.Parse(base)
	if err != nil {
		return netip.Addr{}
	}

	addr, _ := netip.ParseAddr(u.Hostname())

	return addr
}

// isDevClusterGone reports whether dialing base failed and cannot succeed later. A simulated cluster gets another
// port at each start. The subnet of any other local cluster is on a network interface until it is removed.
func isDevClusterGone(base string, err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	if !ok || op.Op != "dial" {
		return false
	}

	addr := parseHostAddr(base)
	if !addr.IsValid() {
		return false
	}

	if addr.IsLoopback() {
		// A closed port on loopback refuses at once. A timeout only shows that the server or the machine is busy.
		return !op.Timeout()
	}

	networks, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}

	for _, a := range networks {
		if n, ok := a.(*net.IPNet); ok && n.Contains(addr.AsSlice()) {
			return false
		}
	}

	return true
}
