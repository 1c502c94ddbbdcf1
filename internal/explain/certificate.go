package explain

import (
	"cmp"
	"fmt"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// dnsFixes has the way out of each failure of a DNS-01 challenge.
var dnsFixes = map[api.Reason]string{
	api.ReasonNoDNSZone: `Add the domain to acme.dns in clusterd_network, or set tls = { issuer = "cluster" }.`,
	api.ReasonDNSCredentialsInvalid: "Put the credentials into the secret that acme.dns in clusterd_network names. " +
		"The order then starts by itself.",
	api.ReasonDNSLookupFailed: "Check the zone in acme.dns of clusterd_network, and that the servers can reach its " +
		"name servers at TCP port 53. With split DNS, set acme.resolvers.",
	api.ReasonDNSNotDelegated: "The target of the CNAME must be in the zone that acme.dns of clusterd_network sets " +
		"for this host. Change the CNAME, or change that zone.",
	api.ReasonDNSUpdateFailed: "Check the zone in acme.dns of clusterd_network, and that its credentials may change " +
		"TXT records.",
	api.ReasonDNSNotPropagated: "Check that the name servers get the changes of the zone. If they are slow, raise " +
		"propagation_timeout in acme.dns of clusterd_network.",
	api.ReasonDNSRecordUnseen: "Check that the domain is delegated to the name servers of this zone. With split DNS, " +
		"acme.dns of clusterd_network must update the public zone, which the certificate authority sees.",
	api.ReasonHostRevoked: "Remove the host from the route, or add it to allow.hosts of the namespace.",
}

// refusalFixes has the way out for a route whose order is refused or held back.
var refusalFixes = map[api.Reason]string{
	api.ReasonHostPaused: "Remove the host from the route. To keep it, correct its DNS records, and then open the " +
		"link in the authority's answer: the pause does not end by itself.",
	api.ReasonCAAForbids: "Add a CAA record that allows the authority to the domain, or remove the host. " +
		`For Let's Encrypt, that is: 0 issue "letsencrypt.org".`,
	api.ReasonOrderRefused: "If the authority's answer is about a host, remove that host, or set " +
		`tls = { issuer = "cluster" } for an internal one. If it is about the account, check acme in clusterd_network.`,
	api.ReasonCertificatesReserved: "Add the domain to acme.dns in clusterd_network: previews whose only host is " +
		`their name in a wildcard of the template then share one certificate. Or set tls = { issuer = "cluster" }.`,
}

// describeValidity says until when a certificate is valid, or when it expired. layout is that of the time.
func describeValidity(c *api.Certificate, now time.Time, layout string) string {
	if now.Before(c.NotAfter) {
		return "is valid until " + c.NotAfter.UTC().Format(layout)
	}

	return "expired at " + c.NotAfter.UTC().Format(time.RFC3339)
}

// describeServed says what clients get while a route waits for its next certificate.
func describeServed(c *api.Certificate, now time.Time) string {
	if c.Temporary {
		return "the edges serve a temporary certificate, which browsers do not trust"
	}

	validity := describeValidity(c, now, time.RFC3339)
	if len(c.Missing) > 0 {
		return fmt.Sprintf("the edges serve a certificate without %.300s, which %s",
			strings.Join(c.Missing, ", "), validity)
	}

	return "the edges keep the previous certificate, which " + validity
}

// expiryWarning is the time before the end of a certificate that the cluster cannot renew.
const expiryWarning = 14 * day

// addCertificate adds why a route does not have the certificate that it needs, or soon will not. addresses are those to
// which its hosts must resolve.
func (d *diagnosis) addCertificate(r *api.Route, addresses string) {
	now := d.cluster.Now
	issuance := api.Deref(r.Status.Issuance)
	served := r.Status.Certificate

	// The issuance of a route that has changed is outdated, and its apply must not give up because of it.
	if issuance.Reason != "" && api.IsRouteObserved(r) {
		d.addIssuance(r.Status, addresses)
	}

	// The cluster renews all certificates itself that are not from a secret.
	needsRenewal := served != nil && served.Issuer == api.IssuerSecret && served.NotAfter.Sub(now) < expiryWarning
	hasExpired := needsRenewal && !now.Before(served.NotAfter)

	if needsRenewal {
		d.addWarnings(newCause(d.object, api.ReasonCertificateExpiring,
			"its certificate needs renewal: it "+describeValidity(served, now, time.RFC3339),
			"Put a new certificate and its key into the secret that tls.secret names."))
	}

	// An order that has not failed yet is normal, and a passive cluster has one problem for all that it holds back.
	isFirstOrder := issuance.Reason == api.ReasonIssuing && issuance.Failures == 0
	isFailing := issuance.Reason != "" && issuance.Reason != api.ReasonClusterPassive && !isFirstOrder
	p := api.Finding{Reason: api.ReasonCertificateNotIssued, RootCause: issuance.Reason, Message: "gets no certificate"}

	switch {
	case hasExpired || needsRenewal && !isFailing:
		p = api.Finding{Reason: api.ReasonCertificateExpiring}
		p.Message = "has a certificate from a secret that " + describeValidity(served, now, time.DateOnly)
	case !isFailing:
		return
	case served.IsIssued():
		p.Message = "gets no new certificate, and its last one " + describeValidity(served, now, time.DateOnly)
	}

	if hasExpired {
		p.Since = served.NotAfter
	}

	// This comes first, so the route has no other causes yet. One that has changed has none at all.
	p.Detail = issuance.Message
	d.addProblemOf(p, func(api.Finding) bool { return true })
}

// addIssuance adds why a route does not have the certificate that it needs.
func (d *diagnosis) addIssuance(status api.RouteStatus, addresses string) {
	state := api.StateFailing
	fix := ""
	target := addresses + ", or to a load balancer in front of the edge"
	switch status.Issuance.Reason {
	case api.ReasonIssuing, api.ReasonNoEdge: // addEdges has the current state of the edges
		state = api.StateProgressing
	case api.ReasonMissingSecret, api.ReasonCertificateInvalid:
		state = api.StateWaiting
		fix = "Put a valid certificate for all hosts into the key tls.crt of the secret, " +
			"and its private key into tls.key."
	case api.ReasonClusterPassive:
		state = api.StateWaiting
		fix = api.PassiveFix
	case api.ReasonNoACMEAccount:
		state = api.StateWaiting
		fix = `Set acme in clusterd_network, or set tls = { issuer = "cluster" }.`
	case api.ReasonHostUnresolved:
		fix = "Create a DNS record that points to " + target + "."
	case api.ReasonHostElsewhere:
		fix = "Point all A and AAAA records of the host to " + target + "."
	case api.ReasonChallengeRedirected:
		fix = "If a CDN or a load balancer is in front of the edge, let it forward /.well-known/acme-challenge/ and " +
			`accept any certificate of the edge (at Cloudflare: the mode "Full"), or add the domain to acme.dns in ` +
			"clusterd_network. Otherwise point all A and AAAA records of the host to " + addresses + "."
	case api.ReasonHostUnreachable:
		fix = "Open TCP port 80 in the firewall, and check that DNS points to " + target + "."
	case api.ReasonRateLimited:
		fix = "Wait, or bring a certificate with tls.secret."
	case api.ReasonACMEFailed:
		fix = "Check acme in clusterd_network, and that the servers can reach its directory."
	case api.ReasonNoDNSZone, api.ReasonDNSCredentialsInvalid: // the same apply may still provide them
		state = api.StateWaiting
		fix = dnsFixes[status.Issuance.Reason]
	default:
		fix = cmp.Or(dnsFixes[status.Issuance.Reason], refusalFixes[status.Issuance.Reason])
	}

	message := status.Issuance.Message
	if c := status.Certificate; c != nil {
		message = joinSentences(message, human.Capitalize(describeServed(c, d.cluster.Now)))
	}

	cause := newCause(d.object, status.Issuance.Reason, message, "")
	cause.Advice = adviseToRetry(fix, status.Issuance, d.object)
	d.add(state, cause)
}

// adviseToRetry returns a fix with the time of the next order of a certificate, and how to order it now if that may
// help.
func adviseToRetry(fix string, issuance *api.Issuance, route api.Ref) api.Advice {
	if issuance.RetryAt.IsZero() {
		return api.Advice{Fix: fix}
	}

	fix = strings.TrimSpace(fix + " The next attempt is at " + issuance.RetryAt.UTC().Format(time.RFC3339) + ".")
	if r := issuance.Reason; r == api.ReasonRateLimited || r == api.ReasonCertificatesReserved {
		return api.Advice{Fix: fix}
	}

	return advise("%s To try now, run: %s", fix, act("route retry", route))
}
