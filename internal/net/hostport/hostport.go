// Package hostport completes and resolves the addresses of servers that users write.
package hostport

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"time"
)

// APIPort is the default port of a server's API.
const APIPort = "7443"

// NormalizeServer returns the address of a server as host:port. It may have the prefix https://, and may lack
// the port.
func NormalizeServer(address string) string {
	return WithPort(strings.TrimPrefix(address, "https://"), APIPort)
}

// WithPort returns address as host:port. An address without a port gets this one.
func WithPort(address, port string) string {
	if _, _, err := net.SplitHostPort(address); err == nil {
		return address
	}

	return net.JoinHostPort(strings.Trim(address, "[]"), port)
}

// lookupTimeout leaves time for the second name server of a machine whose first one does not answer.
const lookupTimeout = 7 * time.Second

// Resolve returns ip:port for each IP address of host:port, IPv4 first. A dialer would stop at the
// first one that accepts a connection, although that machine may be unable to serve.
func Resolve(ctx context.Context, address string) ([]string, error) {
	host, port, err := net.SplitHostPort(address)
	if err != nil {
		return nil, err
	}

	if _, err := netip.ParseAddr(host); err == nil {
		return []string{address}, nil
	}

	ctx, cancel := context.WithTimeout(ctx, lookupTimeout)
	defer cancel()

	ips, err := net.DefaultResolver.LookupNetIP(ctx, "ip", host)
	if err != nil {
		return nil, err
	}

	slices.SortStableFunc(ips, func(a, b netip.Addr) int { return a.Unmap().BitLen() - b.Unmap().BitLen() })

	all := make([]string, len(ips))
	for i, ip := range ips {
		all[i] = net.JoinHostPort(ip.Unmap().String(), port)
	}

	return all, nil
}

// ResolveAll is Resolve for several addresses. It returns what it has found, also with an error.
func ResolveAll(ctx context.Context, addresses []string) ([]string, error) {
	var all []string
	var errs []error

	for _, address := range addresses {
		found, err := Resolve(ctx, address)
		all = append(all, found...)
		errs = append(errs, err)
	}

	return all, errors.Join(errs...)
}
