package explain

import (
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// FindDomainProblem returns why a domain of a route gets no certificate, or nil. Customers control the DNS of their
// hosts, so this is no problem of the route or of the cluster, and only describe shows it.
func FindDomainProblem(d *api.Domain, route *api.Route) *api.Finding {
	reason := d.Status.Reason()
	if reason == "" || reason == api.ReasonIssuing {
		return nil
	}

	if reason == api.ReasonUnclaimed {
		return new(newCause(d.Ref(), reason,
			"the app has answered that the host is not its own, so the certificate is not renewed",
			"If that is wrong, check the answer of "+route.Spec.OnDemand+". To stop serving it now, run: "+
				inNamespace("clusterd delete domain "+d.Spec.Host, d.Meta.Namespace)))
	}

	ref := api.Routes.Ref(d.Meta.Namespace, d.Spec.Route)
	problem := newCause(d.Ref(), reason, d.Status.Issuance.Message, "")
	problem.Advice = adviseToRetry(findDomainFix(reason, route), d.Status.Issuance, ref)

	return &problem
}

// findDomainFix returns the way out of a failed order, or "". Unlike for a route, it is mostly up to the customer.
func findDomainFix(reason api.Reason, route *api.Route) string {
	// A wildcard cannot be the target of a CNAME.
	record := "A and AAAA records with the addresses of the edges"
	if host := strings.TrimPrefix(route.Spec.URL(), "https://"); !strings.Contains(host, "*") {
		record = "a CNAME to " + host + ", or the same A and AAAA records"
	}

	switch reason {
	case api.ReasonHostUnresolved:
		return "The customer must create " + record + "."
	case api.ReasonHostElsewhere, api.ReasonHostUnreachable:
		return "The customer must replace all records of the host with " + record + ". Port 80 must be open."
	case api.ReasonChallengeRedirected:
		return "If the customer has a CDN, it must forward /.well-known/acme-challenge/, and accept any certificate " +
			"of the edge. Otherwise the customer must replace all records of the host with " + record + "."
	case api.ReasonCAAForbids:
		return "The customer must add a CAA record that allows the authority. For Let's Encrypt, that is: " +
			`0 issue "letsencrypt.org".`
	case api.ReasonHostPaused:
		return "The customer must create " + record + ". Then open the link in the authority's answer."
	case api.ReasonRateLimited:
		return "Wait."
	case api.ReasonCertificatesReserved:
		return "Wait. For subdomains of your own domain, add a wildcard to hosts of the route instead."
	case api.ReasonClusterPassive:
		return api.PassiveFix
	case api.ReasonNoACMEAccount:
		return `Set acme in clusterd_network, or set tls = { issuer = "cluster" }.`
	}

	return dnsFixes[reason]
}
