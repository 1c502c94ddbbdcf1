package routewait

import (
	"cmp"
	"context"
	"crypto/sha256"
	"crypto/tls"
	"encoding/hex"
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
func probeRoute(ctx context.Context, c *client.Client, explanation api.Explanation) string {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()

	route, err := client.Of(c, api.Routes).Get(ctx, explanation.Object.Namespace, explanation.Object.Name)
	if err != nil {
		return fmt.Sprintf("DNS for the hosts was not checked: %s.", err)
	}

	if route.Effective.DelegatedBy != "" {
		return "" // the hosts belong to another route
	}

	port := "443"
	if route.Status.Certificate == nil {
		port = "80"
	}

	errs := make([]error, len(route.Spec.Hosts))
	var wg sync.WaitGroup
	for i, host := range route.Spec.Hosts {
		if shouldResolve(host) {
			wg.Go(func() { errs[i] = probeHost(ctx, host, port, route.Status.Certificate) })
		}
	}

	wg.Wait()

	if err := cmp.Or(errs...); err != nil {
		return fmt.Sprintf("From this machine, %s. Check the DNS record and the firewall. The cluster %s.",
			err, explanation.Summary)
	}

	return ""
}

// shouldResolve reports whether a host needs a DNS record: it is neither a wildcard nor in a reserved domain.
func shouldResolve(host string) bool {
	isReserved := slices.ContainsFunc(reservedDomains, func(domain string) bool {
		return strings.HasSuffix("."+host, domain)
	})

	return !isReserved && !strings.HasPrefix(host, "*")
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

	if fingerprint, err := readFingerprint(ctx, conn, host); err != nil || fingerprint != want.Fingerprint {
		return fmt.Errorf("%s, where a server without the route's certificate answers", resolves)
	}

	return nil
}

// readFingerprint returns the SHA-256 of the certificate that a server presents for a host. It does not
// verify the certificate, because the caller compares it with the route's.
func readFingerprint(ctx context.Context, conn net.Conn, host string) (string, error) {
	secure := tls.Client(conn, &tls.Config{ServerName: host, InsecureSkipVerify: true})
	if err := secure.HandshakeContext(ctx); err != nil {
		return "", err
	}

	sum := sha256.Sum256(secure.ConnectionState().PeerCertificates[0].Raw)

	return hex.EncodeToString(sum[:]), nil
}
