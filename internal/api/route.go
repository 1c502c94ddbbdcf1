package api

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/clusterd/terraform-provider-clusterd/internal/text/lazyregexp"
)

// Routes make services reachable by HTTPS.
var Routes = &Kind[*Route]{
	Name:    "Route",
	Plural:  "routes",
	Aliases: []string{"route"},
	Scope:   Namespaced,
	Parts:   []string{"intent", TrustPart, FailurePart, DomainsPart},
	Doc:     "Sends HTTPS requests for host names to services, with an automatic certificate.",
	Columns: []Column[*Route]{
		{Name: "HOSTS", Of: func(r *Route) string { return strings.Join(r.Spec.Hosts, ",") }},
		{Name: "SERVICES", Of: func(r *Route) string { return dash(strings.Join(r.Effective.ServiceNames(), ",")) }},
		{Name: "ISSUER", Of: func(r *Route) string { return r.Status.Certificate.formatIssuer() }},
		{Name: "EXPIRES", Wide: true, Of: func(r *Route) string { return r.Status.Certificate.formatExpiry() }},
		{Name: "REASON", Of: routeReasonColumn},
		{Name: "AGE", Of: func(r *Route) string { return Age(r.Meta.CreatedAt) }},
		{
			Name: "MESSAGE",
			Wide: true,
			Of:   func(r *Route) string { return cmp.Or(r.Status.Message, r.Status.Failure.Message) },
		},
	},
}

// Route sends HTTPS requests for host names to services.
type Route Declared[RouteSpec, RouteStatus]

// RouteSpec declares a route.
type RouteSpec struct {
	Hosts   []string             `json:"hosts" doc:"Host names that the route serves, such as shop.example.com. The namespace must allow them in allow.hosts. Each host can belong to only one route. A wildcard such as *.example.com matches names at any depth, but its certificate covers only one level: a.example.com, and not a.b.example.com."`
	Service string               `json:"service,omitempty" doc:"Service in the same namespace that gets all requests that match none of the paths."`
	Paths   map[string]RoutePath `json:"paths,omitempty" doc:"Routing rules by path prefix. /api matches /api and /api/cart, but not /apis. One rule applies to each request: an exact path wins, then the longest prefix, then a pattern, then the rule with the most conditions. If you need several rules for one path, use any names as keys, and set path in each rule."`
	TLS     *RouteTLS            `json:"tls,omitempty" doc:"Source of the certificate, and requirements for the connections of clients."`
	HTTP    string               `json:"http,omitempty" doc:"What happens to requests without TLS. redirect: they are redirected to HTTPS. allow: they are served, too. only: the route has no HTTPS and no certificate." enum:"redirect,allow,only" default:"redirect"`

	Defaults *RouteSettings `json:"defaults,omitempty" doc:"Settings for all requests of the route, whether they match a rule or go to service. A rule overrides a setting by setting the same attribute. There are two exceptions: a rule's changes of headers are added to the defaults, and its body is merged with the default body."`

	OnDemand string `json:"on_demand,omitempty" doc:"Path at which your app approves further hosts, such as /domains/check. Use it for the domains of your customers. When a request for an unknown host arrives, the edge proxy sends GET /domains/check?domain=HOST to service. If your app answers with 2xx, the route serves the host and gets a certificate for it. The namespace must allow the host, which counts towards quota.hosts."`

	DelegatedBy string `json:"delegated_by,omitempty" doc:"Namespace that owns the hosts, if a route there delegates some paths to your namespace. Your route then serves only these paths. It reserves no host, and needs no certificate. By default, the namespace is detected from the delegating route."`
}

// Values of RouteSpec.HTTP.
const (
	HTTPRedirect = "redirect"
	HTTPAllow    = "allow"
	HTTPOnly     = "only"
)

// RouteTLS selects the certificate of a route, and which TLS connections it accepts.
type RouteTLS struct {
	Issuer string `json:"issuer,omitempty" doc:"Issuer of the certificate. acme: the ACME account of the cluster's network. cluster: the cluster's own certificate authority. Defaults to acme if the network has an account, and to cluster otherwise." enum:"acme,cluster"`
	Secret string `json:"secret,omitempty" doc:"Secret with your own certificate, in the same namespace. It has the keys tls.crt and tls.key in PEM format. Set it instead of issuer."`

	MinVersion string        `json:"min_version,omitempty" doc:"Lowest version of TLS that clients may use. Defaults to 1.2." enum:"1.2,1.3"`
	HSTS       Duration      `json:"hsts,omitempty" doc:"Tells browsers to use only HTTPS for the hosts for this long, such as 365d (Strict-Transport-Security). With 0s, browsers forget an earlier setting. By default, the header is not sent."`
	Clients    *RouteClients `json:"clients,omitempty" doc:"Requires client certificates (mutual TLS). The pods get the client's certificate in the header Client-Cert (RFC 9440)."`
}

// Sources of certificates.
const (
	IssuerACME    = "acme"
	IssuerCluster = "cluster"
	IssuerSecret  = "secret"
)

// maxRouteHosts is the number of names that Let's Encrypt puts into one certificate.
const maxRouteHosts = 100

// Validate returns all violations.
func (s RouteSpec) Validate() error {
	var errs Errors

	// Each rule gets a copy of the defaults, so their size is checked first.
	if err := s.checkInherited(); err != nil { // the other checks would make these copies
		errs.Add("defaults", err)
		return errs
	}

	if n := len(s.Hosts); n == 0 || n > maxRouteHosts {
		errs.Addf("hosts", "must have between 1 and %d host names, such as shop.example.com, got %d", maxRouteHosts, n)
	}

	// The search for duplicates takes quadratic time, so it skips the hosts beyond the limit.
	for i, host := range s.Hosts[:min(len(s.Hosts), maxRouteHosts)] {
		errs.Add(index("hosts", i), checkHostPattern(host))

		if slices.Contains(s.Hosts[:i], host) {
			errs.Addf(index("hosts", i), "%s is listed twice: remove one", host)
		}
	}

	if s.Service != "" {
		errs.Add("service", checkServiceName(s.Service))
	} else if len(s.Paths) == 0 {
		errs.Addf("service", "must name the service that gets the requests, unless paths has rules")
	}

	errs.Add("tls", s.validateTLS())
	errs.Add("defaults", Deref(s.Defaults).validate())

	// The defaults have no path pattern (false), and so no groups (0) to which a rewrite could refer.
	errs.Add("defaults.rewrite", Deref(Deref(s.Defaults).Rewrite).validateGroups(false, 0))
	errs.Add("", s.ValidateDelegated())
	errs.Add("", s.ValidateOnDemand())
	errs.Add("paths", s.validatePaths())
	errs.Add("http", checkOneOf(s.HTTP, HTTPRedirect, HTTPAllow, HTTPOnly))

	return errs.Err()
}

func (s RouteSpec) validateTLS() error {
	tls := Deref(s.TLS)
	switch {
	case tls != RouteTLS{} && s.HTTP == HTTPOnly:
		return errors.New(`cannot be combined with http = "only": remove one of them`)
	case tls.Issuer != "" && tls.Secret != "":
		return errors.New("set only one of issuer and secret")
	}

	var errs Errors
	errs.Add("issuer", checkOneOf(tls.Issuer, IssuerACME, IssuerCluster))
	errs.Add("", tls.validateConnections())

	errs.Add("secret", checkSecretName(tls.Secret))

	return errs.Err()
}

// HasCertificate reports whether an effective spec needs a certificate of its own.
func (s RouteSpec) HasCertificate() bool { return s.HTTP != HTTPOnly && s.DelegatedBy == "" }

// IsWildcard reports whether a host of a route or a namespace is a pattern, such as *.example.com.
func IsWildcard(host string) bool { return strings.HasPrefix(host, "*") }

// URL returns the address of the first host that is not a wildcard, or else of the first one. It
// is empty while that host is not known.
func (s RouteSpec) URL() string {
	i := max(0, slices.IndexFunc(s.Hosts, func(host string) bool { return !IsWildcard(host) }))
	switch {
	case len(s.Hosts) == 0 || s.Hosts[i] == "":
		return ""
	case s.HTTP == HTTPOnly:
		return "http://" + s.Hosts[i]
	}

	return "https://" + s.Hosts[i]
}

// WithDefaults returns the spec with its defaults.
func (s RouteSpec) WithDefaults() RouteSpec {
	s.HTTP = cmp.Or(s.HTTP, HTTPRedirect)

	for key, p := range s.Paths {
		s.Paths[key] = p.withDefaults(key)
	}

	return s
}

// ServiceNames returns the sorted names of the services that answer requests of the route.
func (s RouteSpec) ServiceNames() []string {
	all := map[string]int{}
	for _, p := range s.Rules() {
		maps.Copy(all, p.Weights())

		if name := Deref(p.Errors).Service; name != "" {
			all[name] = 1 // only the keys are used
		}
	}

	return sortedKeys(all)
}

// MirrorNames returns the sorted names of the services that get copies of requests.
func (s RouteSpec) MirrorNames() []string {
	all := map[string]int{}
	for _, p := range s.Rules() {
		maps.Copy(all, p.Mirror)
	}

	return sortedKeys(all)
}

// RouteStatus is written by the route controller, except for Intent.
type RouteStatus struct {
	ObservedGeneration int64             `json:"observed_generation,omitempty" doc:"Generation of the spec that this status describes."`
	ObservedRetry      time.Time         `json:"observed_retry,omitzero" doc:"Value of intent.retry that this status describes."`
	ObservedReissue    time.Time         `json:"observed_reissue,omitzero" doc:"Value of intent.reissue when the certificate was issued."`
	Reason             Reason            `json:"reason,omitempty" doc:"Problem of the certificate or of a service, or sleeping or paused, which are none. Problems of edges are in the route's explanation."`
	Message            string            `json:"message,omitempty" doc:"The reason for people."`
	Certificate        *Certificate      `json:"certificate,omitempty" doc:"Certificate that the edges serve."`
	Issuance           *Issuance         `json:"issuance,omitempty" doc:"Progress of the next certificate, while the route needs one."`
	Challenges         map[string]string `json:"challenges,omitempty" doc:"Responses to the HTTP-01 challenges of the current ACME order, by token."`
	Trust              TrustStatus       `json:"trust,omitzero" doc:"State of the secrets and configs with users and certificate authorities."`
	Failure            RouteFailures     `json:"failure,omitzero" doc:"Set while more than 5% of the requests to an app of the route keep failing."`
	Domains            RouteDomains      `json:"domains,omitzero" doc:"Only with on_demand: for which hosts the edges ask the app."`
	Intent             RouteIntent       `json:"intent,omitzero" doc:"Requests of users."`
}

func routeReasonColumn(r *Route) string {
	if r.Status.Reason == "" && !r.Status.Failure.Since.IsZero() {
		return string(ReasonRequestsFailed)
	}

	return dash(string(r.Status.Reason))
}

// RouteIntent has the requests of users for a route.
type RouteIntent struct {
	Retry   time.Time `json:"retry,omitzero" doc:"When a user last asked to contact the ACME authority without waiting for the backoff."`
	Reissue time.Time `json:"reissue,omitzero" doc:"When a user last asked for a certificate with a new private key."`
}

// IsRouteObserved reports whether the status of a route describes its current spec and intent. Intent.Reissue is not
// compared: the command that sets it also sets Retry, and ObservedReissue follows only with the new certificate.
func IsRouteObserved(r *Route) bool {
	return r.Status.ObservedGeneration == r.Meta.Generation && r.Status.ObservedRetry.Equal(r.Status.Intent.Retry)
}

// Reasons of routes. A route can also have ReasonMissingSecret, ReasonPortMissing and the reasons of
// its services.
const (
	ReasonServiceMissing     Reason = "service_missing"     // a service of the route does not exist
	ReasonNoEdge             Reason = "no_edge"             // no node serves routes
	ReasonHostRevoked        Reason = "host_revoked"        // the namespace may no longer use a host
	ReasonAccessDenied       Reason = "access_denied"       // access.from or auth_for of a service refuses a client
	ReasonRedirectLoop       Reason = "redirect_loop"       // a rule matches the target of its own redirect
	ReasonIssuing            Reason = "issuing"             // an ACME order is in progress
	ReasonCertificateInvalid Reason = "certificate_invalid" // the certificate in the secret cannot be used
	ReasonNoACMEAccount      Reason = "no_acme_account"     // the network has no ACME account
	ReasonHostUnresolved     Reason = "host_unresolved"     // the ACME authority finds no address for a host
	ReasonHostUnreachable    Reason = "host_unreachable"    // it cannot connect to port 80 of the address
	ReasonHostElsewhere      Reason = "host_elsewhere"      // another server answers at the address
	ReasonRateLimited        Reason = "rate_limited"        // a rate limit of the authority is exceeded
	ReasonACMEFailed         Reason = "acme_failed"         // the authority is unavailable, or its answer is unusable
)

var hostPatternRE = lazyregexp.New(
	`^(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`,
)

// checkHostPattern accepts a DNS name in lower case, whose first label may be *.
func checkHostPattern(host string) error {
	if len(host) > 253 || !hostPatternRE.MatchString(host) {
		return fmt.Errorf(
			"%q is not a host name: use lower-case letters, digits, dashes and dots, "+
				"such as shop.example.com or *.example.com",
			host,
		)
	}

	return nil
}

// MatchesHost reports whether a host name is the pattern itself, or is below the domain of a
// pattern such as *.example.com.
func MatchesHost(pattern, host string) bool {
	if IsWildcard(pattern) {
		return strings.HasSuffix(host, pattern[1:])
	}

	return host == pattern
}

// isHostName reports whether s is a DNS name in lower case, and not a wildcard.
func isHostName(s string) bool { return checkHostPattern(s) == nil && !IsWildcard(s) }
