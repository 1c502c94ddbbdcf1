package kubernetes

import (
	"cmp"
	"net/url"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

const nginxPrefix = "nginx.ingress.kubernetes.io/"

// ingress is an Ingress with its annotations, which become settings of routes. The import fails closed: if an
// annotation may restrict access and cannot be translated, the routes refuse all clients.
//
// A node is a YAML value. Its Report adds a note for the user, and Use marks it as needing none.
type ingress struct {
	*object
	settings      api.RouteSettings // for all its rules
	rewriteTarget string
	usesRegex     bool
	allowHTTP     bool
	hasIssuer     bool   // cert-manager writes its certificate
	isClosed      bool   // it has a protection that is not translated
	hostVariable  string // placeholder for the rules without a host
}

func (in *ingress) isProtected() bool {
	return in.settings.Auth != nil || in.settings.Allow != nil || in.settings.Deny != nil
}

// ignoresCase reports whether the Ingress makes ingress-nginx match all paths of its hosts as regular expressions
// that ignore case, including the paths of other Ingresses.
func (in *ingress) ignoresCase() bool { return in.usesRegex || in.rewriteTarget != "" }

// close makes the routes of the Ingress refuse all clients, because the value at may keep some clients out.
func (in *ingress) close(at *node, reason string) {
	in.isClosed = true

	at.ReportRisk(importer.RiskSecurity,
		"%s, so the route refuses all clients: set allow or auth as needed, then remove deny", reason)
}

// option returns an annotation of ingress-nginx, or nil. Charts often repeat it with the earlier prefix, and an equal
// copy needs no note. The earlier prefix is never translated: alone or with another value, it counts as unknown.
func (in *ingress) option(name string) *node {
	current := in.annotation(nginxPrefix + name)
	earlier := in.annotation("ingress.kubernetes.io/" + name)

	if current != nil && earlier != nil && current.Value == earlier.Value {
		earlier.Use()
	}

	return current
}

// protectiveAnnotation matches the annotations of any ingress controller that can refuse clients.
var protectiveAnnotation = regexp.MustCompile(`(?i)auth|allow-?list|white-?list|(deny|block|black)-?list|source|` +
	`snippet|middleware|plugin|polic(y|ies)|modsecurity|owasp|waf|protect|jwt|oidc|login|cidr|security-group|` +
	`internal|private|entrypoints|client-c|mtls|verify-client|tls\.options|access|acl|restrict|actions\.|` +
	`conditions\.|(permanent|temporal|request)-redirect$|redirect-to$|backend-config$|skipper-|` +
	`konghq\.com/(methods|headers)`)

// backendAnnotation matches the annotations that ingress controllers read from a Service.
var backendAnnotation = regexp.MustCompile(
	`ingress\.kubernetes\.io/|^(konghq\.com|haproxy\.(org|com))/|backend-config$`,
)

// checkBackend closes an Ingress whose controller may take a protection from a Service.
func (in *ingress) checkBackend(service *object) {
	for _, annotation := range service.root.Get("metadata", "annotations").Entries() {
		if backendAnnotation.MatchString(annotation.Name) && protectiveAnnotation.MatchString(annotation.Name) {
			in.close(annotation, "this annotation is left out, and may protect Ingress "+in.name)
		}
	}
}

// parseSwitch parses a boolean as ingress-nginx does, which also accepts values such as True and 0.
func parseSwitch(text string, fallback bool) bool {
	value, err := strconv.ParseBool(text)
	if err != nil {
		return fallback
	}

	return value
}

// readIngress translates the annotations that stand alone, in the order of their names, and then those for auth and
// CORS. Any remaining annotation that may restrict access closes the Ingress.
func (c *converter) readIngress(o *object) *ingress {
	in := &ingress{object: o}
	in.checkClass()

	translated := map[*node]bool{}
	for _, name := range importer.SortedKeys(translations) {
		if option := in.option(name); option != nil {
			translated[option] = c.translateOption(in, name, option)
		}
	}

	for _, option := range slices.Concat(c.convertAuth(in), c.convertCORS(in)) {
		option.Use()
		translated[option] = true
	}

	for _, annotation := range o.root.Get("metadata", "annotations").Entries() {
		_, name, _ := strings.Cut(annotation.Name, "/")

		// An access-log annotation only configures logging, although protectiveAnnotation matches its word "access".
		isHarmless := translated[annotation] || bookkeepingAnnotation.MatchString(annotation.Name) ||
			strings.HasSuffix(name, "access-log") || annotation.Kind == importer.Null

		switch {
		case strings.HasPrefix(annotation.Name, "cert-manager.io/") || annotation.Name == "kubernetes.io/tls-acme":
			in.hasIssuer = true

			annotation.Use()
		case !isHarmless && protectiveAnnotation.MatchString(annotation.Name):
			in.close(annotation, "this annotation is left out, and may protect the Ingress")
		}
	}

	return in
}

// publicClass matches the ingress classes that serve all clients as their controllers are usually installed.
var publicClass = regexp.MustCompile(`^((ingress-)?nginx|traefik|haproxy|contour|kong|gce|cilium|istio|caddy|default|` +
	`(\w+-)?(public|external)(-\w+)?)?$`)

// checkClass closes an Ingress whose controller may serve only a private network. The edge serves all routes alike.
func (in *ingress) checkClass() {
	scheme := in.annotation("alb.ingress.kubernetes.io/scheme")
	isPublic := scheme.Text() == "internet-facing"

	if scheme.IsSet() && !isPublic {
		in.close(scheme, "the load balancer is not public")
	}

	classes := []*node{in.root.Get("spec", "ingressClassName"), in.annotation("kubernetes.io/ingress.class")}
	for _, class := range classes {
		// A class whose name suggests a restriction closes the Ingress even if the scheme is public: the parameters of
		// a class override the scheme, and controllers other than that of AWS ignore the scheme.
		looksPublic := isPublic || publicClass.MatchString(class.Text())
		if !looksPublic || restriction.MatchString(class.Text()) {
			in.close(class, "this ingress class may serve only a private network")
		}
	}
}

// translateOption applies an annotation. It reports one whose value is not valid here, and then returns false.
func (c *converter) translateOption(in *ingress, name string, option *node) bool {
	// Work on a copy, so that an invalid value leaves nothing behind.
	changed := *in
	changed.settings = api.Clone(in.settings)
	value := strings.TrimSpace(option.Text())

	isKnown := translations[name](&changed, value)
	if !isKnown || !c.canPrint(changed.settings, []*node{option}) {
		option.Report("left out: %s", advise(option))
		return false
	}

	*in = changed

	return true
}

// translations apply the annotations of ingress-nginx that stand alone. They return false for an unknown value.
var translations = map[string]func(in *ingress, value string) bool{
	"rewrite-target": func(in *ingress, value string) bool {
		in.rewriteTarget = value
		return true
	},
	"use-regex": func(in *ingress, value string) bool {
		in.usesRegex = parseSwitch(value, false)
		return true
	},
	"ssl-redirect": func(in *ingress, value string) bool {
		in.allowHTTP = !parseSwitch(value, true) && !parseSwitch(in.option("force-ssl-redirect").Text(), false)
		return true
	},
	"whitelist-source-range": translateAllowList,
	"allowlist-source-range": translateAllowList,
	"denylist-source-range": func(in *ingress, value string) bool {
		in.settings.Deny = splitList(value)
		return true
	},
	"limit-rps": func(in *ingress, value string) bool {
		in.settings.RateLimit = value + "/s"

		// A route has one rate limit, so this one is reported if both are set.
		return in.option("limit-rpm") == nil
	},
	"limit-rpm": func(in *ingress, value string) bool {
		in.settings.RateLimit = value + "/m"
		return true
	},
	"affinity": func(in *ingress, value string) bool {
		in.settings.Sticky = new(true)
		return value == "cookie"
	},
	"upstream-vhost": func(in *ingress, value string) bool {
		in.settings.Rewrite = &api.RouteRewrite{Host: value}
		return true
	},
	"proxy-request-buffering": func(in *ingress, value string) bool {
		// Keep the limit from proxy-body-size, which readIngress has already applied because its name sorts first.
		in.settings.Body = &api.RouteBody{Max: api.Deref(in.settings.Body).Max, Buffer: new(value == "on")}
		return true
	},
	"proxy-body-size":  translateBodySize,
	"backend-protocol": translateProtocol,

	"force-ssl-redirect":      needsNoSetting,
	"client-body-buffer-size": needsNoSetting,
	"proxy-buffer-size":       needsNoSetting,
	"proxy-buffering":         needsNoSetting,
	"proxy-connect-timeout":   needsNoSetting,
	"proxy-read-timeout":      isRaisedTimeout,
	"proxy-send-timeout":      isRaisedTimeout,
}

func needsNoSetting(*ingress, string) bool { return true }

// isRaisedTimeout reports whether a timeout is at least 60 seconds, the default of ingress-nginx. Such a value only
// allows slow requests, and needs no setting because routes have no timeout by default. A lower one is a deliberate
// limit, so its loss is reported.
func isRaisedTimeout(_ *ingress, value string) bool {
	seconds, err := strconv.Atoi(value)
	return err == nil && seconds >= 60
}

func translateAllowList(in *ingress, value string) bool {
	// The annotation has two names. A second list, or an empty one, counts as unknown, which closes the route.
	isFirst := in.settings.Allow == nil
	in.settings.Allow = splitList(value)

	return isFirst && in.settings.Allow != nil
}

func translateBodySize(in *ingress, value string) bool {
	size := strings.NewReplacer("k", "Ki", "m", "Mi", "g", "Gi").Replace(strings.ToLower(value))
	// In nginx, 0 means no limit.
	if value != "0" {
		// Body is still unset: its other source, proxy-request-buffering, sorts later and is applied afterwards.
		in.settings.Body = &api.RouteBody{Max: api.Memory(size)}
	}

	return true
}

func translateProtocol(in *ingress, value string) bool {
	switch strings.ToUpper(value) {
	case "HTTPS", "GRPCS":
		in.settings.Protocol = api.ProtocolHTTPS
	// These need no setting: by default, the edge uses h2c for gRPC requests and HTTP/1.1 for the others.
	case "HTTP", "GRPC":
	default:
		return false
	}

	return true
}

func splitList(text string) (items []string) {
	for item := range strings.SplitSeq(text, ",") {
		item = strings.TrimSpace(item)
		if item != "" {
			items = append(items, item)
		}
	}

	return items
}

// canPrint reports whether settings are valid, and the annotations that they come from have no secret.
func (c *converter) canPrint(settings api.RouteSettings, options []*node) bool {
	hasSecret := slices.ContainsFunc(options, func(n *node) bool { return n != nil && c.isSecret(n.Value) })
	return !hasSecret && isValidRule(api.RoutePath{Path: "/", RouteSettings: settings})
}

// convertAuth translates basic auth or forward auth, and returns the annotations that it has translated.
func (c *converter) convertAuth(in *ingress) (options []*node) {
	settings := in.settings

	if kind := in.option("auth-type"); kind != nil && kind.Value == "basic" {
		secret := in.option("auth-secret")
		if secret == nil || !nameSyntax.MatchString(secret.Value) {
			return nil
		}

		settings.Auth = &api.RouteAuth{BasicSecret: c.findName(kindSecret, in.namespace, secret.Value)}
		options = []*node{kind, secret, in.option("auth-secret-type"), in.option("auth-realm")}

		secret.Report("basic auth needs this secret with bcrypt hashes: " +
			"create them with htpasswd -B")
	} else if address := in.option("auth-url"); address != nil {
		signIn := in.option("auth-signin")
		headers := in.option("auth-response-headers")

		settings.Auth = c.convertForwardAuth(in, address.Value)
		if settings.Auth == nil {
			return nil
		}

		settings.Auth.SignIn = convertSignIn(signIn)
		settings.Auth.Headers = splitList(headers.Text())
		options = []*node{address, signIn, headers}
	}

	if !c.canPrint(settings, options) {
		return nil
	}

	in.settings = settings

	reportForwardAuth(in)

	return options
}

// requestedURL matches the usual ways to write the URL of the request with variables of nginx.
var requestedURL = regexp.MustCompile(`^((https|\$scheme)://\$(http_|best_http_)?host)?\$(escaped_)?request_uri$`)

// convertSignIn returns the login page without the parameter rd, which the edge adds itself.
func convertSignIn(n *node) string {
	page, rest, hasTarget := strings.Cut(n.Text(), "?rd=")
	if hasTarget && !requestedURL.MatchString(rest) {
		n.Report("the query is left out, because the edge sets rd to the URL of the request: " +
			"add other parameters to auth.sign_in")
	}

	// $host is nginx's variable for the host of the request. A plain path means the same.
	return strings.TrimPrefix(page, "https://$host")
}

// reportForwardAuth reports what the plan of a route with forward auth warns about.
func reportForwardAuth(in *ingress) {
	auth := api.Deref(in.settings.Auth)

	if auth.SignIn != "" {
		in.option("auth-signin").Report("the plan warns if this page needs the login itself: " +
			"give it a rule with auth = { none = true }")
	}
}

// convertForwardAuth returns the login for a URL of a Service in the namespace of the Ingress, or else nil.
func (c *converter) convertForwardAuth(in *ingress, address string) *api.RouteAuth {
	// A route's auth names only a service, a port and a path. It cannot express TLS, credentials or nginx's $variables.
	parsed, err := url.Parse(address)
	if err != nil || parsed.Scheme != "http" || parsed.User != nil || strings.Contains(address, "$") {
		return nil
	}

	name, domain, _ := strings.Cut(parsed.Hostname(), ".")

	service := c.findService(in.namespace, name)
	if service == nil || strings.TrimSuffix(domain, "."+api.ClusterDomain) != in.namespace+".svc" {
		return nil
	}

	port, exists := selectPort(service.Spec, cmp.Or(parsed.Port(), "80"))
	if !exists {
		return nil
	}

	return &api.RouteAuth{Service: service.Meta.Name, Port: port, Path: parsed.RequestURI()}
}

// convertCORS translates the annotations for CORS, and returns those that it has translated.
func (c *converter) convertCORS(in *ingress) (options []*node) {
	read := func(name string) string {
		option := in.option(name)
		options = append(options, option)

		return api.Deref(option).Value
	}

	if !parseSwitch(read("enable-cors"), false) {
		return options
	}

	cors := api.RouteCORS{
		Origins: splitList(cmp.Or(read("cors-allow-origin"), "*")),
		Methods: splitList(read("cors-allow-methods")),
		Headers: splitList(read("cors-allow-headers")),
		Expose:  splitList(read("cors-expose-headers")),
	}

	// Browsers send no credentials to a site that allows all origins.
	allowsCredentials := parseSwitch(read("cors-allow-credentials"), true)
	cors.Credentials = omitZero(allowsCredentials && !slices.Contains(cors.Origins, "*"))

	if seconds := read("cors-max-age"); seconds != "" {
		cors.MaxAge = api.Duration(seconds + "s")
	}

	settings := in.settings
	settings.CORS = &cors

	if !c.canPrint(settings, options) {
		return nil
	}

	in.settings = settings

	if cors.Methods == nil || cors.Headers == nil {
		in.option("enable-cors").Report("allows all methods and headers by default, whereas ingress-nginx allows " +
			"only common ones: to limit them, set cors.methods and cors.headers")
	}

	return options
}
