//go:build linux

package edge

import (
	"cmp"
	"context"
	"fmt"
	"hash/crc32"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/net/egress"
	"github.com/clusterd/terraform-provider-clusterd/nodeagent/edge/internal/upstream"
)

// loopHeader lists the proxies that a request has passed (RFC 8586).
const loopHeader = "Cdn-Loop"

// compileURL makes the server of a rule's url its only backend.
func (r *rule) compileURL(owner *route) {
	target, err := api.ParseTargetURL(r.URL)
	if err != nil { // a later version of the server has accepted the URL
		target = &url.URL{}
	}

	key := backendKey{service: objectName{namespace: owner.namespace}, outside: egress.HostPort(target)}
	if target.Scheme == "https" {
		key.tls = compileTargetTLS(target.Hostname(), cmp.Or(r.Verify, &api.RouteVerify{}), owner.trust)
	}

	r.services = []share{{backend: key, weight: 1}}

	// With a single server, sticky sessions need no cookie.
	r.cookie = ""
	r.outsideHost = target.Host

	// loopID is this rule's entry in loopHeader. All edge nodes compute the same one, because a request may come back
	// through another node.
	r.loopID = fmt.Sprintf("clusterd-%08x", crc32.ChecksumIEEE([]byte(owner.source.Meta.UID+r.key)))
}

// markOutbound detects loops: it refuses a request that the rule has sent outside before, and marks all others.
// checkOutside cannot prevent every loop, because the url may lead to a load balancer in front of the edge, whose
// address does not belong to the cluster.
func (r *rule) markOutbound(header http.Header) *failure {
	if r.URL == "" {
		return nil
	}

	if slices.Contains(splitList(header[loopHeader]), r.loopID) {
		return errLoop
	}

	header.Add(loopHeader, r.loopID)

	return nil
}

// connectOutside gives a new backend its server outside the cluster, in place of pods.
func (p *Proxy) connectOutside(b *backend) {
	dialer := egress.NewDialer(p.checkOutside)
	dialer.Resolver = &net.Resolver{
		PreferGo: true,
		Dial: func(ctx context.Context, network, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, network, p.config.Resolver.String())
		},
	}

	host, port, _ := net.SplitHostPort(b.outside)
	if _, err := netip.ParseAddr(host); err != nil {
		host += "." // no search domain applies
	}

	b.pods.Dial = func(ctx context.Context) (net.Conn, error) {
		return dialer.DialContext(ctx, "tcp", net.JoinHostPort(host, port))
	}
	b.pods.Set([]upstream.Target{{UID: b.outside}})
}

// checkOutside returns an *egress.RefusedError for an address of this machine, of a metadata service or of the
// cluster. The edge is in the network of its node, where no access rule would stop it.
func (t *table) checkOutside(address netip.Addr) error {
	switch {
	case len(t.cluster) == 0:
		return &egress.RefusedError{Message: "the addresses of the cluster are not known yet"}
	case t.externalPool.Contains(address.Unmap()):
		return &egress.RefusedError{Message: address.String() + " is in the cluster's pool of external addresses"}
	}

	return egress.Cluster{Networks: t.cluster}.Check(address)
}
