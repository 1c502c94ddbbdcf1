package api

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/human"
)

// Domains are the hosts that apps have claimed for their routes (decision 133).
var Domains = &Kind[*Domain]{
	Name:    "Domain",
	Plural:  "domains",
	Aliases: []string{"domain"},
	Scope:   Namespaced,
	Derived: true,
	Doc:     "A host that the app of a route with on_demand has claimed, such as the domain of a customer, with its certificate.",
	Indexes: map[string]func(*Domain) string{"route": func(d *Domain) string { return d.Spec.Route }},
	Columns: []Column[*Domain]{
		{Name: "HOST", Of: func(d *Domain) string { return d.Spec.Host }},
		{Name: "ROUTE", Of: func(d *Domain) string { return d.Spec.Route }},
		{Name: "ISSUER", Of: func(d *Domain) string { return d.Status.Certificate.formatIssuer() }},
		{Name: "EXPIRES", Wide: true, Of: func(d *Domain) string { return d.Status.Certificate.formatExpiry() }},
		{Name: "REASON", Of: func(d *Domain) string { return dash(string(d.Status.Reason())) }},
		{Name: "AGE", Of: func(d *Domain) string { return Age(d.Meta.CreatedAt) }},
		{Name: "MESSAGE", Wide: true, Of: func(d *Domain) string { return Deref(d.Status.Issuance).Message }},
	},
}

// Domain is a host that the app of a route has claimed.
type Domain Derived[DomainSpec, DomainStatus]

// RouteRef returns the reference of the domain's route.
func (o *Domain) RouteRef() Ref { return Routes.Ref(o.Meta.Namespace, o.Spec.Route) }

// DomainSpec is written by the API server when an edge reports a claim. Its host is immutable.
type DomainSpec struct {
	Host  string `json:"host" doc:"Host name, such as shop.customer.com."`
	Route string `json:"route" doc:"Route in the same namespace whose rules serve the host."`
}

// Validate returns all violations.
func (s DomainSpec) Validate() error {
	var errs Errors
	errs.Add("host", CheckDomainHost(s.Host))
	errs.Add("route", CheckName(s.Route))

	return errs.Err()
}

// WithDefaults returns s, which has no defaults.
func (s DomainSpec) WithDefaults() DomainSpec { return s }

// DomainStatus is written by the route controller.
type DomainStatus struct {
	Certificate *Certificate      `json:"certificate,omitempty" doc:"Certificate that the edges serve."`
	Issuance    *Issuance         `json:"issuance,omitempty" doc:"Progress of the next certificate, while the domain needs one."`
	Challenges  map[string]string `json:"challenges,omitempty" doc:"Responses to the HTTP-01 challenges of the current ACME order, by token."`
	Unclaimed   bool              `json:"unclaimed,omitempty" doc:"The app's last answer was that the host is not its own. The certificate is not renewed."`
}

// ReasonUnclaimed is the reason of a domain whose app no longer claims the host. Domains can also have the reasons of
// a route's certificate.
const ReasonUnclaimed Reason = "unclaimed"

// Reason returns why a domain has no current certificate or gets no further one, or "".
func (s DomainStatus) Reason() Reason {
	if s.Unclaimed {
		return ReasonUnclaimed
	}

	return Deref(s.Issuance).Reason
}

// MaxDomainsWithoutQuota is how many domains a namespace without a quota can have. An app that claims every host would
// otherwise let strangers fill the store.
const MaxDomainsWithoutQuota = 10_000

// CheckDomainHost accepts the host of a domain: a DNS name in lower case with at least two labels.
func CheckDomainHost(host string) error {
	if !isHostName(host) || !strings.Contains(host, ".") {
		return fmt.Errorf("%.253q is not a domain: use a host name in lower case, such as shop.example.com", host)
	}

	return nil
}

// NewDomainName returns the name of the Domain for a host. The hash tells a.b-c.com from a-b.c.com, and is long enough
// that nobody can find a host with the name of another.
func NewDomainName(host string) string {
	const hashBytes = 10

	sum := sha256.Sum256([]byte(host))
	suffix := "-" + hex.EncodeToString(sum[:hashBytes])
	readable := strings.ReplaceAll(host, ".", "-")

	// Unlike a host, a name must start with a letter.
	if readable < "a" {
		readable = "d" + readable
	}

	return strings.TrimRight(readable[:min(len(readable), 63-len(suffix))], "-") + suffix
}

// DescribeLostDomains returns the summary of a plan's warning about n domains.
func DescribeLostDomains(n int) string {
	return human.Count(n, "domain") + " of customers would no longer be served"
}

// DomainsPart is the part of a route's status with RouteDomains.
const DomainsPart = "domains"

// RouteDomains tells the edges for which hosts they ask the app of a route. It has nothing about single domains,
// because each change of a route goes to all nodes.
type RouteDomains struct {
	Allowed []string `json:"allowed,omitempty" doc:"Hosts that the app can claim, from allow.hosts of the namespace."`
}

// RankDomain returns 0 if the app of the route cannot claim a host. Of several routes, the one with the higher rank has
// the better right to it.
func (o *Route) RankDomain(host string) int {
	if o.Spec.OnDemand == "" {
		return 0
	}

	return rankGrant(o.Status.Domains.Allowed, host)
}

// ValidateOnDemand returns the violations of a route with on_demand.
func (s RouteSpec) ValidateOnDemand() error {
	if s.OnDemand == "" {
		return nil
	}

	var errs Errors
	errs.Add("on_demand", checkURLPath(s.OnDemand))

	switch {
	case s.Service == "":
		errs.Addf("on_demand", "needs service, which answers the question for each host: set it")
	case s.HTTP == HTTPOnly:
		errs.Addf("on_demand", `cannot be combined with http = "only": use http = "allow"`)
	case Deref(s.TLS).Secret != "":
		errs.Addf("on_demand", "cannot be combined with tls.secret, because each domain needs its own certificate: "+
			"move on_demand to a second route with another host")
	case s.DelegatedBy != "":
		errs.Addf("on_demand", "cannot be set on a route that serves paths of a route in namespace %s: "+
			"move on_demand to a route with a host of its own", s.DelegatedBy)
	}

	return errs.Err()
}

// DomainClaim is the body of POST …/routes/{name}/domains, with which an edge reports that the app has claimed a host.
type DomainClaim struct {
	Host string `json:"host" doc:"Host name that the app has claimed."`
}

// DomainAnswer is the response to GET …/routes/{name}/ask. If the answer is unknown, that request fails.
type DomainAnswer struct {
	Claimed bool `json:"claimed" doc:"Whether the app says that the host is its own."`
}

// DomainKeysPath is the path of the API that takes a DomainKeysRequest, and returns DomainKeys.
const DomainKeysPath = "/v1/domain-keys"

// MaxDomainKeys is the number of domains in one DomainKeysRequest.
const MaxDomainKeys = 200

// DomainKeysRequest asks for the key pairs of domains. Only edges may send it.
type DomainKeysRequest struct {
	Domains []Ref `json:"domains" doc:"Domains whose key pairs the edge needs, at most 200."`
}

// DomainKeys is the response to a DomainKeysRequest.
type DomainKeys struct {
	Pairs []DomainKeyPair `json:"pairs,omitempty" doc:"Key pairs of the domains that exist and have a certificate."`
}

// DomainKeyPair is the certificate of a domain with its private key.
type DomainKeyPair struct {
	KeyPair

	Domain      Ref    `json:"domain" doc:"Domain of the certificate."`
	Fingerprint string `json:"fingerprint" doc:"Fingerprint of the certificate, as in the status of the domain."`
}
