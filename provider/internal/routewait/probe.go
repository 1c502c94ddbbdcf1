package routewait

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/client"
)

const probeTimeout = 3 * time.Second

// reservedDomains are for examples and tests (RFC 2606). Nobody expects DNS records for them.
var reservedDomains = []string{
	".example", ".example.com", ".example.net", ".example.org", ".invalid", ".localhost", ".test",
}

// probeRoute connects to the hosts of a healthy route like a client, and returns what is wrong, or "".
// That is only a warning, because Terraform may run in another network than the clients.
func probeRoute(ctx context.Context, c *client.Client, x api.Explanation) string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	route, err := client.Of(c, api.Routes).Get(ctx, x.Ref.Namespace, x.Ref.Name)
	if err != nil {
		return fmt.Sprintf("DNS for the hosts was not checked: %s.", err)
	}

	port := "443"
	if route.Status.Certificate == nil {
		port = "80"
	}

	errs := make([]error, len(route.Spec.Hosts))
	var wg sync.WaitGroup
	for i, host := range route.Spec.Hosts {
		if host[0] != '*' &&
			!slices.ContainsFunc(reservedDomains, func(d string) bool { return strings.HasSuffix("."+host, d) }) {
			wg.Go(func() { errs[i] = probeHost(ctx, host, port, route.Status.Certificate) })
		}
	}

	wg.Wait()

	if err := cmp.Or(errs...); err != nil {
		return fmt.Sprintf("From this machine, %s. Check the DNS record and the firewall. The cluster %s.",
			err, x.Summary)
	}

	return ""
}

// probeHost checks that a host accepts connections, and that it presents want, unless that is nil.
func probeHost(ctx context.Context, host, port string, want *api.Certificate) error {
	addresses, err := net.DefaultResolver.LookupHost(ctx, host)
	if err != nil {
		return fmt.Errorf("%s does not resolve", host)
	}

	resolves := host + " resolves to " + strings.Join(addresses, ", ")

	conn, err := new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort(host, port))
	if err != nil {
		return fmt.Errorf("%s, where port %s is closed", resolves, port)
	}
	defer conn.Close()

	if want == nil {
		return nil
	}

	// the fingerprint is compared instead
	secure := tls.Client(conn, &tls.Config{ServerName: host, InsecureSkipVerify: true})
	if secure.HandshakeContext(ctx) != nil ||
		fmt.Sprintf("%x", sha256.Sum256(secure.ConnectionState().PeerCertificates[0].Raw)) != want.Fingerprint {
		return fmt.Errorf("%s, where a server without the route's certificate answers", resolves)
	}

	return nil
}
