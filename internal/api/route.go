package api

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"strings"
	"time"
)

// Routes make services reachable by HTTPS.
var Routes = &Kind[*Route]{
	Name: "Route", Plural: "routes", Aliases: []string{"route"}, Scope: Namespaced,
	Doc: "Sends HTTPS requests for host names to services, with an automatic certificate.",
	Columns: []Column[*Route]{
		{Name: "HOSTS", Of: func(r *Route) string { return strings.Join(r.Spec.Hosts, ",") }},
		{Name: "SERVICES", Of: func(r *Route) string { return dash(strings.Join(r.Effective.ServiceNames(), ",")) }},
		{Name: "AGE", Of: func(r *Route) string { return Age(r.Meta.CreatedAt) }},
		{Name: "MESSAGE", Wide: true, Of: func(r *Route) string { return r.Status.Message }},
	},
}

// Route sends HTTPS requests for host names to services.
type Route = Declared[RouteSpec, RouteStatus]

// RouteSpec declares a route.
type RouteSpec struct {
	Hosts   []string             `json:"hosts" doc:"Host names, such as shop.example.com. *.example.com matches all names below example.com. A host belongs to one route, and the namespace must allow it."`
	Service string               `json:"service,omitempty" doc:"Service in the same namespace that gets all requests that match none of the paths."`
	Paths   map[string]RoutePath `json:"paths,omitempty" doc:"Rules by path prefix. /api matches /api and /api/cart, but not /apis. An exact path wins, then the longest prefix, then the rule with the most conditions. For several rules with one path, use names as keys and set path."`
	TLS     *RouteTLS            `json:"tls,omitempty" doc:"Source of the certificate."`
	HTTP    string               `json:"http,omitempty" doc:"What happens to requests without TLS. redirect: they are redirected to HTTPS. allow: they are served, too. only: the route has no HTTPS and no certificate." enum:"redirect,allow,only" default:"redirect"`
}

// Values of RouteSpec.HTTP.
const (
	HTTPRedirect = "redirect"
	HTTPAllow    = "allow"
	HTTPOnly     = "only"
)

// RouteTLS selects the certificate of a route.
type RouteTLS struct {
	Issuer string `json:"issuer,omitempty" doc:"Issuer of the certificate. acme: the ACME account of the cluster's network. cluster: the cluster's own certificate authority. Defaults to acme if the network has an account, and to cluster otherwise." enum:"acme,cluster"`
	Secret string `json:"secret,omitempty" doc:"Secret in the same namespace with your own certificate as PEM, in the keys tls.crt and tls.key. Replaces issuer."`
}

// Sources of certificates.
const (
	IssuerACME    = "acme"
	IssuerCluster = "cluster"
	IssuerSecret  = "secret"
)

// Validate returns all violations.
func (s RouteSpec) Validate() error {
	var errs Errors
	if len(s.Hosts) == 0 {
		errs.Addf("hosts", "must have at least one host name, such as shop.example.com")
	}
	for i, host := range s.Hosts {
		errs.Add(index("hosts", i), checkHostPattern(host))
	}
	errs.Add("paths", s.validatePaths())
	errs.Add("http", checkOneOf(s.HTTP, HTTPRedirect, HTTPAllow, HTTPOnly))
	return errs.Err()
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
	}
	return sortedKeys(all)
}

// RouteStatus is written by the route controller.
type RouteStatus struct {
	Reason      Reason            `json:"reason,omitempty" doc:"Why the route does not answer."`
	Message     string            `json:"message,omitempty" doc:"The reason for people."`
	Certificate *Certificate      `json:"certificate,omitempty" doc:"Certificate that the edges serve."`
	Challenges  map[string]string `json:"challenges,omitempty" doc:"Responses to the HTTP-01 challenges of the current ACME order, by token."`
}

// Certificate describes the certificate of a route.
type Certificate struct {
	Issuer      string    `json:"issuer" doc:"Source of the certificate." enum:"acme,cluster,secret"`
	Fingerprint string    `json:"fingerprint" doc:"SHA-256 of the certificate in hexadecimal. Edges fetch the certificate when it changes."`
	NotAfter    time.Time `json:"not_after,omitzero" doc:"When the certificate expires."`
}

// KeyPair is the response to GET …/routes/{name}/certificate, which only edges may request.
type KeyPair struct {
	Chain string `json:"chain" doc:"Certificate and intermediate certificates as PEM."`
	Key   string `json:"key" doc:"Private key as PEM."`
}

var hostPatternRE = regexp.MustCompile(`^(\*\.)?([a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?\.)*[a-z]([a-z0-9-]{0,61}[a-z0-9])?$`)

// checkHostPattern accepts a DNS name in lower case, whose first label may be *.
func checkHostPattern(host string) error {
	if len(host) > 253 || !hostPatternRE.MatchString(host) {
		return fmt.Errorf("%q is not a host name: use lower-case letters, digits, dashes and dots, such as shop.example.com or *.example.com", host)
	}
	return nil
}

// MatchesHost reports whether a host name is the pattern itself, or is below the domain of a
// pattern such as *.example.com.
func MatchesHost(pattern, host string) bool {
	suffix, isWildcard := strings.CutPrefix(pattern, "*")
	return pattern == host || isWildcard && strings.HasSuffix(host, suffix)
}
