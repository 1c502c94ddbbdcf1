package kubernetes

import (
	"cmp"
	"reflect"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// site collects the rules of all Ingresses for one host.
type site struct {
	host      string
	first     *ingress // the first Ingress with the host; it gives the route its name and namespace
	rules     []rule
	tlsSecret string
	allowHTTP bool
	isClosed  bool // a protection (auth, allow or deny) could be lost, so all clients are refused
}

// rule is a path of an Ingress.
type rule struct {
	api.RoutePath
	ingress *ingress
	// isInexact is set if the rule may match fewer requests here than in the input.
	isInexact bool
}

// convertIngresses adds a route for each host. Hosts with the same rules share one.
func (c *converter) convertIngresses() {
	var sites []*site

	for _, o := range c.list(kindIngress) {
		if parseSwitch(o.annotation(nginxPrefix+"canary").Text(), false) {
			o.leaveOut("left out: for a canary, set services with weights or when in a routing rule")
			continue
		}

		sites = c.addIngress(sites, c.readIngress(o))
	}

	var routes []*api.Route

	for _, s := range sites {
		if len(s.rules) == 0 {
			continue
		}

		spec := c.buildRoute(s)
		namespace := c.mapNamespace(s.first.namespace)

		isSame := func(route *api.Route) bool {
			other := route.Spec
			other.Hosts = spec.Hosts // the hosts may differ

			return route.Meta.Namespace == namespace && reflect.DeepEqual(other, spec)
		}

		i := slices.IndexFunc(routes, isSame)
		if i < 0 {
			route := api.Routes.Make()
			route.Meta.Namespace = namespace
			route.Meta.Name = c.result.ChooseName(api.Routes.Ref(namespace, s.first.name))
			route.Spec = spec
			route.Spec.Hosts = nil

			i = len(routes)
			routes = append(routes, route)
			c.result.Add(s.first.position(), route)
		}

		routes[i].Spec.Hosts = append(routes[i].Spec.Hosts, s.host)
		c.allowHost(s)
	}
}

// allowHost lets the namespace of a route use its host.
func (c *converter) allowHost(s *site) {
	// The default namespace needs no allow.hosts: it may use all hosts that no other namespace has.
	if s.first.namespace == defaultNamespace {
		return
	}

	declared := api.Deref(c.byID[id{kindNamespace, "", s.first.namespace}])

	// The counterpart is the converted object. It is nil if the Namespace is not in the input, or was left out.
	namespace, isDeclared := declared.counterpart.(*api.Namespace)
	if !isDeclared {
		c.result.Report(s.first.position(), "the apply fails until namespace %s may use the host: "+
			"add it to allow.hosts there", s.first.namespace)

		return
	}

	allow := api.Deref(namespace.Spec.Allow)
	allow.Hosts = append(allow.Hosts, s.host)
	namespace.Spec.Allow = &allow
}

// addIngress adds the rules of an Ingress to the sites of its hosts.
func (c *converter) addIngress(sites []*site, in *ingress) []*site {
	spec := require(in.root, "spec")
	fallback := cmp.Or(spec.Get("defaultBackend"), spec.Get("backend"))

	hosts := spec.Get("rules").Items()
	if len(hosts) == 0 {
		// With only a default backend, the loop below runs once, as for a rule without a host.
		hosts = []*node{nil}
	} else if fallback.IsSet() {
		c.result.Report(fallback.Position, "serves only the hosts of this Ingress: add a route for any other host")
	}

	for _, n := range hosts {
		var rules []rule
		for _, item := range n.Get("http", "paths").Items() {
			// Without one of its paths, another rule would serve those requests, so the route then refuses all clients.
			if r := c.convertPath(in, item); r != nil {
				rules = append(rules, *r)
			} else {
				in.close(item,
					"this path is left out, because it or its rewrite is not valid here, or looks like a secret")
			}
		}

		// The default backend becomes a rule for the prefix "/". If the host has such a rule, no request reaches it.
		hasRoot := slices.ContainsFunc(rules, func(r rule) bool { return r.Path == "/" && r.Exact == nil })
		if fallback.IsSet() && !hasRoot {
			rules = append(rules, c.convertBackend(in, fallback, api.RoutePath{Path: "/"}))
		} else if fallback.IsSet() {
			c.skip(fallback)
		}

		if len(rules) == 0 {
			cmp.Or(n, spec).Report("left out: it has no path with a backend; add one")
		}

		host := c.readHost(in, n.Get("host"))

		i := slices.IndexFunc(sites, func(s *site) bool { return s.host == host })
		if i < 0 {
			i = len(sites)
			sites = append(sites, &site{host: host, first: in})
		}

		c.addRules(sites[i], in, rules)
	}

	return sites
}

// readHost returns the host of a rule. A route needs one, so a variable replaces a missing host.
func (c *converter) readHost(in *ingress, host *node) string {
	if strings.HasPrefix(host.Text(), "*") {
		host.Report("matches all names below the domain, not only one label, and needs a DNS challenge " +
			"or tls.secret: check both")
	}

	if host.Text() != "" {
		return host.Text()
	}

	if in.hostVariable == "" {
		in.hostVariable = c.result.Declare(in.position(), importer.Variable{
			Name:        in.name + "_host",
			Description: "Host name for Ingress " + in.name + ", which has none",
		})
	}

	return in.hostVariable
}

func (c *converter) addRules(s *site, in *ingress, rules []rule) {
	// in.close marks only the Ingress. This makes the route of its host refuse all clients.
	s.isClosed = s.isClosed || in.isClosed

	if in.namespace != s.first.namespace {
		in.leaveOut("left out in part: its host belongs to the route in namespace %s; "+
			"set delegate in a rule there, and add a route here", s.first.namespace)
		s.closeFor(in)

		return
	}

	for _, r := range rules {
		if slices.ContainsFunc(s.rules, r.hasSamePath) {
			c.result.Report(in.position(),
				"a path is left out, because an earlier rule for the host has it: remove one")
			s.closeFor(in)
		} else {
			s.rules = append(s.rules, r)
		}
	}

	c.mergeTLS(s, in)
}

// mergeTLS adds the settings of an Ingress that a route has only once for all its rules.
func (c *converter) mergeTLS(s *site, in *ingress) {
	if in.allowHTTP != s.first.allowHTTP {
		c.result.Report(in.position(), "Ingress %s has the same host and another ssl-redirect, so all paths "+
			`redirect to HTTPS: to serve all by HTTP too, set http = "allow"`, s.first.name)
	}

	// Plain HTTP is allowed only if all Ingresses of the host allow it. The first one sets the initial value.
	s.allowHTTP = (s.allowHTTP || s.first == in) && in.allowHTTP

	secret := c.findCertificate(in, s.host)
	s.tlsSecret = cmp.Or(s.tlsSecret, secret)

	if secret != "" && secret != s.tlsSecret {
		c.result.Report(in.position(), "its certificate is left out, because an earlier Ingress has another one "+
			"for the host: check tls.secret")
	}
}

func (r rule) hasSamePath(other rule) bool {
	isSameKind := r.Pattern == other.Pattern && api.Deref(r.Exact) == api.Deref(other.Exact)
	return isSameKind && r.Path == other.Path
}

// closeFor makes the site refuse all clients if the Ingress has a protection. It is called when a rule of that Ingress
// is left out or may not match: another rule could then serve its requests without the protection.
func (s *site) closeFor(in *ingress) {
	if in.isProtected() {
		s.isClosed = true

		in.root.Get("metadata", "name").ReportRisk(importer.RiskSecurity,
			"other rules could serve requests that this Ingress "+
				"protects, so the route refuses all clients: check its rules, then remove deny")
	}
}

// findCertificate returns the secret with the certificate of a host, or "" if the route gets one itself.
func (c *converter) findCertificate(in *ingress, host string) string {
	for _, entry := range in.root.Get("spec", "tls").Items() {
		hosts := entry.Get("hosts").Texts()
		secret := c.byID[id{kindSecret, in.namespace, entry.Get("secretName").Text()}]

		// An entry without hosts applies to all hosts of the Ingress.
		matches := func(pattern string) bool { return api.MatchesHost(pattern, host) }
		if len(hosts) > 0 && !slices.ContainsFunc(hosts, matches) {
			continue
		}

		// The secret must be in the input and have been converted. A certificate from cert-manager (hasIssuer) is not
		// used, because nothing would renew it here.
		if secret != nil && secret.counterpart != nil && !in.hasIssuer {
			return secret.ref.Name
		}
	}

	return ""
}

// convertPath returns nil for a path that cannot be translated.
func (c *converter) convertPath(in *ingress, n *node) *rule {
	text := cmp.Or(n.Get("path").Text(), "/")
	pathType := readChoice(n.Get("pathType"), "Exact", "Prefix", "ImplementationSpecific")

	if !strings.HasPrefix(text, "/") || c.isSecret(text) {
		return nil
	}

	match, isInexact := in.convertMatch(n, text, pathType)

	r := c.convertBackend(in, require(n, "backend"), match)
	r.isInexact = isInexact

	if !isValidRule(r.RoutePath) {
		return nil
	}

	return &r
}

func notFound() *api.RouteResponse { return &api.RouteResponse{Status: new(404)} }

// readBackend returns the name and port of a service, in the current form or in that of v1beta1.
func readBackend(backend *node) (name, port *node) {
	if service := backend.Get("service"); service.IsSet() {
		return require(service, "name"), cmp.Or(service.Get("port", "number"), service.Get("port", "name"))
	}

	return backend.Get("serviceName"), backend.Get("servicePort")
}

// isBackend reports whether an Ingress names a Service.
func (c *converter) isBackend(service *object) bool {
	var isNamedIn func(n *node) bool

	isNamedIn = func(n *node) bool {
		if n.Name == "backend" || n.Name == "defaultBackend" {
			name, _ := readBackend(n)
			return name.Text() == service.name
		}

		return slices.ContainsFunc(n.Children, isNamedIn)
	}

	return slices.ContainsFunc(c.list(kindIngress), func(o *object) bool {
		return o.namespace == service.namespace && isNamedIn(o.root)
	})
}

// convertBackend returns a rule that matches like match, with the settings of its Ingress.
func (c *converter) convertBackend(in *ingress, backend *node, match api.RoutePath) rule {
	r := rule{RoutePath: match, ingress: in}
	r.RouteSettings = api.Clone(in.settings)

	// The settings of the Ingress have replaced the whole rewrite, but only its host is the same for all paths.
	r.Rewrite = omitZero(api.RouteRewrite{
		Host:   api.Deref(r.Rewrite).Host,
		Path:   api.Deref(match.Rewrite).Path,
		Prefix: api.Deref(match.Rewrite).Prefix,
	})

	name, port := readBackend(backend)
	if name.Text() == "" {
		backend.Report("left out, so the rule answers 404: set its service")

		return rule{
			RoutePath: api.RoutePath{Path: r.Path, Exact: r.Exact, Pattern: r.Pattern, Respond: notFound()},
			ingress:   in,
		}
	}

	r.Service = c.findName(kindService, in.namespace, name.Text())

	if service := c.byID[id{kindService, in.namespace, name.Text()}]; service != nil {
		in.checkBackend(service)
	}

	if service := c.findService(in.namespace, name.Text()); service == nil {
		backend.Report("the input has no such service, so the apply fails: " +
			"add it, and set port if it has several")
	} else if service.Spec.IsOutside() {
		backend.Report("a route cannot use a service with resolves_to, so the apply fails: replace service "+
			"with url for %s, and add that host to allow.urls of the namespace", service.Spec.ResolvesTo[0])
	} else if selected, exists := selectPort(service.Spec, port.Text()); exists {
		r.Port = selected
		c.reportRefusedClients(in, name)
	} else {
		backend.Report("the service does not have this port, so the plan may warn: set port of the rule")
	}

	return r
}

func (c *converter) findService(namespace, name string) *api.Service {
	service, _ := api.Deref(c.byID[id{kindService, namespace, name}]).counterpart.(*api.Service)
	return service
}

// selectPort returns the name of a TCP port that is given by name or number. The name is empty if a route would choose
// this port by default.
func selectPort(service api.ServiceSpec, wanted string) (name string, exists bool) {
	usual, _ := api.RouteSettings{}.SelectPort(service) // empty if there is none

	for _, name := range importer.SortedKeys(service.Ports) {
		port := service.Ports[name]

		isWanted := name == importer.ToName(wanted) || strconv.Itoa(port.Port) == wanted

		switch {
		case !isWanted || port.Protocol != "": // TCP ports have no Protocol
		case name == usual:
			return "", true
		default:
			return name, true
		}
	}

	return "", false
}

// reportRefusedClients reports a backend whose NetworkPolicy allows only pods, such as those of an ingress controller.
func (c *converter) reportRefusedClients(in *ingress, service *node) {
	from := api.Deref(c.findApps(c.byID[id{kindService, in.namespace, service.Text()}])[0].app().Access).From

	isClient := func(entry string) bool {
		peer, err := api.ParsePeer(entry, defaultNamespace)
		return err == nil && (peer.Type == api.PeerOutside || peer.Type == api.PeerNetwork)
	}

	// The default, a nil list, allows the clients of routes, and an empty one none.
	if from != nil && !slices.ContainsFunc(from, isClient) {
		service.Report(
			`access.from of the app refuses the clients of the route, so the apply warns: add "@published" to it`,
		)
	}
}
