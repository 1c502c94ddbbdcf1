package kubernetes

import (
	"cmp"
	"reflect"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// A site has the rules of all Ingresses for one host. A rule is inexact if it may match fewer requests than its
// original. If the translation could lose a protection (a login, an allow or a deny list), the site is closed: its
// route refuses all clients until the user opens it.

// allClients are the networks of all clients.
var allClients = []string{"0.0.0.0/0", "::/0"}

// buildRoute returns the route of a site, without its host.
func (c *converter) buildRoute(s *site) api.RouteSpec {
	var spec api.RouteSpec

	// One Ingress with a regular expression or a rewrite makes ingress-nginx ignore case in all paths of the host,
	// which matters for every path but "/". A request that a protected rule no longer matches, such as /Admin, could
	// reach an open rule of another Ingress. Rules of the same Ingress have the same protection.
	ignoresCase := slices.ContainsFunc(s.rules, func(r rule) bool { return r.ingress.ignoresCase() })

	for _, r := range s.rules {
		isInexact := r.isInexact || (ignoresCase && r.Path != "/")
		isOfOtherIngress := func(other rule) bool { return other.ingress != r.ingress }

		if isInexact && slices.ContainsFunc(s.rules, isOfOtherIngress) {
			s.closeFor(r.ingress)
		}
	}

	rules := make([]api.RoutePath, len(s.rules))
	for i, r := range s.rules {
		rules[i] = r.RoutePath

		if s.isClosed {
			rules[i].Deny = allClients

			r.ingress.option("denylist-source-range").ReportRisk(importer.RiskSecurity,
				"left out while the route refuses all "+
					"clients: to open the route, set deny to this list instead of removing it")
		}
	}

	spec.Defaults = extractDefaults(rules)
	confirmOpenRules(rules)

	for _, r := range rules {
		addRule(&spec, r)
	}

	if s.allowHTTP {
		spec.HTTP = api.HTTPAllow
	}

	if s.tlsSecret != "" {
		spec.TLS = &api.RouteTLS{Secret: s.tlsSecret}
	} else {
		c.result.Report(s.first.position(), "the route gets its certificate itself, by ACME if the network has an "+
			"account, and redirects HTTP unless http is set: for a certificate of your own, set tls.secret")
	}

	c.reportOpenRules(s)

	return spec
}

// reportOpenRules reports each Ingress of a site whose paths have neither a login nor an allow list.
func (c *converter) reportOpenRules(s *site) {
	for _, r := range s.rules {
		if settings := r.ingress.settings; !s.isClosed && settings.Auth == nil && settings.Allow == nil {
			c.result.Report(r.ingress.position(), "the route serves all clients that reach the nodes: "+
				"if the ingress controller or a firewall kept some out, set allow or auth")
		}
	}
}

// extractDefaults removes the settings that all rules have in common, and returns them. Ports and rewrites of
// paths belong to their rules.
func extractDefaults(rules []api.RoutePath) *api.RouteSettings {
	var defaults api.RouteSettings

	common := reflect.ValueOf(&defaults).Elem()
	for i := range common.NumField() {
		field := func(r *api.RoutePath) reflect.Value { return reflect.ValueOf(&r.RouteSettings).Elem().Field(i) }
		differs := func(r api.RoutePath) bool {
			return !reflect.DeepEqual(field(&r).Interface(), field(&rules[0]).Interface())
		}

		name := common.Type().Field(i).Name
		if name == "Port" || name == "Rewrite" || slices.ContainsFunc(rules, differs) {
			continue
		}

		common.Field(i).Set(field(&rules[0]))

		for j := range rules {
			field(&rules[j]).SetZero()
		}
	}

	return omitZero(defaults)
}

// confirmOpenRules declares that rules lack the protections of other rules, as the API requires. In the input, a
// protection also applies only to the paths of its Ingress.
func confirmOpenRules(rules []api.RoutePath) {
	hasAuth := slices.ContainsFunc(rules, func(r api.RoutePath) bool { return r.Auth != nil })
	hasAllow := slices.ContainsFunc(rules, func(r api.RoutePath) bool { return r.Allow != nil })
	hasDeny := slices.ContainsFunc(rules, func(r api.RoutePath) bool { return r.Deny != nil })

	for i, r := range rules {
		if hasAuth && r.Auth == nil {
			rules[i].Auth = &api.RouteAuth{None: new(true)}
		}

		if hasAllow && r.Allow == nil {
			rules[i].Allow = allClients
		}

		if hasDeny && r.Deny == nil {
			rules[i].Deny = []string{}
		}
	}
}

// addRule adds a rule in its shortest form: as the service of the route, with its path as the key, or with a name.
func addRule(spec *api.RouteSpec, r api.RoutePath) {
	_, isTaken := spec.Paths[r.Path]

	switch key := r.Path; {
	case r.Service != "" && reflect.DeepEqual(r, api.RoutePath{Path: "/", Service: r.Service}):
		spec.Service = r.Service
	case r.Pattern != "" || isTaken:
		importer.Put(&spec.Paths, chooseKey(spec.Paths, cmp.Or(r.Service, "rule")), r)
	default:
		r.Path = ""
		importer.Put(&spec.Paths, key, r)
	}
}

// isValidRule reports whether the API accepts a rule.
func isValidRule(r api.RoutePath) bool {
	sample := api.RouteSpec{Hosts: []string{"example.com"}, Service: "sample"}
	addRule(&sample, r)

	return sample.Validate() == nil
}

var (
	plainPath = regexp.MustCompile(`^[\w/.~-]*$`)
	// strippedPrefix matches the usual way to remove a prefix, together with the target /$2.
	strippedPrefix = regexp.MustCompile(`^(/[\w/.~-]*)\(/\|\$\)\(\.\*\)$`)
)

// convertMatch returns a rule with the path or pattern of a path of an Ingress, and with its rewrite.
func (in *ingress) convertMatch(n *node, text, pathType string) (match api.RoutePath, isInexact bool) {
	hasRewrite := in.rewriteTarget != "" && in.rewriteTarget != text
	stripped := strippedPrefix.FindStringSubmatch(text)
	isInexact = in.ignoresCase()

	switch {
	case stripped != nil && in.rewriteTarget == "/$2":
		match.Path = stripped[1]
		match.Rewrite = &api.RouteRewrite{Prefix: "/"}
	case pathType == "Exact":
		match.Path = text
		match.Exact = new(true)
	// Where ingress-nginx ignores case, it also reads the path as a regular expression.
	case in.ignoresCase() && !plainPath.MatchString(text):
		match.Pattern = "^" + text

		n.Get("path").Report("is a pattern, which longer prefixes win over, and in which case matters: " +
			"check the order of the rules")
	case pathType == "Prefix" || text == "/":
		match.Path = cmp.Or(strings.TrimRight(text, "/"), "/")
	default:
		match.Path = cmp.Or(strings.TrimRight(strings.TrimSuffix(text, "/*"), "/"), "/")
		isInexact = true

		n.Get("path").Report("is a prefix of whole segments, so /api does not match /api-docs: " +
			"set pattern if it must")
	}

	if hasRewrite && match.Rewrite == nil {
		match.Rewrite = &api.RouteRewrite{Path: in.rewriteTarget}
	}

	// The path "/" matches the same requests under each of these readings.
	return match, isInexact && text != "/"
}
