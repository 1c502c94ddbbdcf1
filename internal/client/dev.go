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

// DevClusterGone returns the error for a local cluster that does not run. It is final
// (Denied), since a retry cannot help.
func DevClusterGone(name string) error {
	return api.Errorf(api.Denied,
		"the local cluster %[1]q does not run: it was removed or stopped, or was created again with other addresses. "+
			"Start it with: clusterd dev up --name %[1]s; "+
			"then read its current addresses with: eval \"$(clusterd dev env --name %[1]s)\"",
		name)
}

// isUnreachableHere reports whether dialing base failed and no network interface of this
// machine has its subnet. That is the case for a local cluster whose network was removed.
func isUnreachableHere(base string, err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	if !ok || op.Op != "dial" {
		return false
	}

	u, err := url.Parse(base)
	if err != nil {
		return false
	}

	addr, err := netip.ParseAddr(u.Hostname())
	if err != nil {
		return false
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
