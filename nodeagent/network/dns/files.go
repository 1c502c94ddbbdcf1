//go:build linux

package dns

import (
	"fmt"
	"net/netip"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// ResolvConf returns /etc/resolv.conf for the pods of a namespace. Its search list allows
// short names of services: those of the namespace, and then those of others (see expandShort).
func ResolvConf(namespace string, server netip.Addr) string {
	return fmt.Sprintf("search %[1]s.svc.%[2]s %[1]s.search.%[2]s\nnameserver %[3]s\noptions ndots:5\n",
		namespace, api.ClusterDomain, server)
}

// Hosts returns /etc/hosts for a pod. As in Docker, a name with dots also resolves by its first label.
func Hosts(hostname string, ip netip.Addr) string {
	if short, _, hasDomain := strings.Cut(hostname, "."); hasDomain {
		hostname += " " + short
	}

	var out strings.Builder
	out.WriteString("127.0.0.1\tlocalhost\n::1\tlocalhost ip6-localhost ip6-loopback\n")
	fmt.Fprintf(&out, "%s\t%s\n", ip, hostname)

	return out.String()
}
