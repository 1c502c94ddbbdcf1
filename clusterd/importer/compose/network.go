package compose

import (
	"cmp"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/compose-spec/compose-go/v2/types"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// The type node is a YAML value, and s.node is the service's section in the Compose file. A value that is never used
// becomes a finding: a note for the user, like those of Report. Peek looks at a value without affecting findings.
//
// A placeholder stands for a Compose variable in a text. result.Resolve silently replaces it by its default. resolve
// and readFixed do the same, but add a finding.

// readNames finds the further names under which others reach the service.
func (s *service) readNames() {
	// A service that had to be renamed keeps its Compose name as an alias, if possible. A job gets no clusterd service,
	// so it has neither aliases nor ports.
	if s.name != s.node.Name && !s.isJob && !s.addAlias(s.node.Name) {
		s.result.Report(s.node.Position, "is named %s, because names have only lower-case letters, digits and dashes: "+
			"change the name in its clients", s.name)
	}

	names := []*node{s.node.Get("container_name")}

	// Only the aliases are read. The finding for the top-level section networks covers which networks a service is in.
	for _, network := range s.node.Get("networks").Entries() {
		names = append(names, network.Get("aliases").Items()...)
	}

	for _, n := range names {
		s.readAlias(n, s.readFixed(n))
	}

	// Only the alias needs the current value of a variable. readHostname keeps the variable in the hostname itself.
	if hostname := s.node.Get("hostname"); hostname.IsSet() {
		name, _ := s.result.Resolve(hostname.Value)
		s.readAlias(hostname, name)
	}
}

// readAlias adds a name as an alias of the service, or reports why that is not possible.
func (s *service) readAlias(n *node, name string) {
	var cause string

	switch {
	case name == "" || s.isJob:
		return
	case s.result.HasPlaceholder(name):
		cause = "its variable has no value"
	case s.addAlias(name):
		return
	case api.CheckAlias(strings.ToLower(name)) != nil:
		cause = "an alias is one DNS label, without dots"
	default:
		cause = "another service has it, or this one has too many"
	}

	s.result.Report(n.Position, "other pods cannot resolve this name, because %s: let them use %s",
		cause, importer.Subject(s.name))
}

func (s *service) readHostname() {
	if n := s.node.Get("hostname"); n.Text() != "" {
		s.apply(n, func(spec *api.AppSpec) { spec.Hostname = n.Value })
	}
}

// readExtraHosts adds lines to /etc/hosts.
func (s *service) readExtraHosts() {
	hosts := s.node.Get("extra_hosts")

	var lines strings.Builder

	for _, n := range hosts.Items() {
		// The separator is = or the first colon, because an address can have colons, too.
		name, addresses, hasAddress := strings.Cut(n.Text(), "=")
		if !hasAddress {
			name, addresses, _ = strings.Cut(n.Value, ":")
		}

		for address := range strings.SplitSeq(addresses, ",") {
			address = strings.Trim(address, "[]")
			resolved, isKnown := s.result.Resolve(address)
			_, err := netip.ParseAddr(resolved)

			switch {
			case resolved == "host-gateway":
				n.Report("left out: the address of the node differs between pods; use the variable CLUSTERD_NODE_IP")
			case err != nil && isKnown:
				n.Report("left out: write NAME=ADDRESS, such as mail=10.0.0.7")
			default:
				fmt.Fprintf(&lines, "%s %s\n", address, name)
			}
		}
	}

	_, hasFile := s.spec.Files[importer.HostsFile]
	_, hasMount := s.spec.Mounts[importer.HostsFile]

	switch {
	case lines.Len() == 0:
	case hasFile || hasMount:
		hosts.Report("left out, because a mount covers /etc/hosts: add the names to that file")
	default:
		s.setFile(hosts, importer.HostsFile, api.File{Content: lines.String()})
	}
}

// reportResolver reports a text that has the address of Docker's DNS server.
func (c *converter) reportResolver(at importer.Position, text string) {
	if dockerResolver.MatchString(text) {
		c.result.Report(at, "has 127.0.0.11, the DNS server of Docker, which pods lack: use that of /etc/resolv.conf. "+
			"In nginx, remove resolver and write proxy_pass without variables, because a service keeps its address")
	}
}

var dockerResolver = regexp.MustCompile(`\b127\.0\.0\.11\b`)

// addAlias makes a name lead to the service, and reports whether it does.
func (s *service) addAlias(name string) bool {
	name = strings.ToLower(name)

	if s.hosts[name] == nil && api.CheckAlias(name) == nil && len(s.aliases) < api.MaxAliases {
		s.hosts[name] = s
		s.aliases = append(s.aliases, name)
	}

	return s.hosts[name] == s
}

func (s *service) readLinks() {
	for _, n := range s.node.Get("links").Items() {
		name, alias, _ := strings.Cut(s.readFixed(n), ":")
		if name == "" {
			continue
		}

		if other := s.findOther(n, name); other != nil {
			s.dependencies = append(s.dependencies, dependency{service: other})
			other.readAlias(n, alias)
		}
	}
}

func (s *service) readNetworkMode() {
	n := s.node.Get("network_mode")
	if !n.IsSet() {
		return
	}

	// readFixed marks a supported mode as used. A mode that is not listed here stays unused, and so gets a finding.
	switch mode, _ := s.result.Resolve(n.Value); mode {
	case "host":
		s.readFixed(n)
		s.spec.HostNetwork = new(true)
	case "bridge", "default":
		s.readFixed(n)
	case "none":
		n.Report("left out, so the pods have a network: to close it, set access")
	}
}

// port is a port of a container.
type port struct {
	number   int
	protocol string // tcp or udp
	nodePort int    // or 0
}

// addPort adds a port, unless the service has it or it is not valid. It returns the port, or nil.
func (s *service) addPort(number int, protocol string) *port {
	for i, p := range s.ports {
		if p.number == number && p.protocol == protocol {
			return &s.ports[i]
		}
	}

	isValid := api.Port(fmt.Sprintf("%d/%s", number, protocol)).Number() != 0
	if !isValid {
		return nil
	}

	s.ports = append(s.ports, port{number: number, protocol: protocol})

	return &s.ports[len(s.ports)-1]
}

func (s *service) readPorts() {
	if s.isJob {
		return
	}

	for _, n := range s.node.Get("ports").Items() {
		s.addPorts(n, s.parsePorts(n), true)
	}

	for _, n := range s.node.Get("expose").Items() {
		s.addPorts(n, s.parsePorts(n), false)
	}
}

// parsePorts returns the ports of an item of ports or expose.
func (s *service) parsePorts(n *node) []types.ServicePortConfig {
	if n.Kind == importer.Mapping {
		n.Get("name").Use() // for people

		published, _ := s.result.Resolve(n.Get("published").Text())

		// readFixed would turn an unknown address into "", which means all addresses.
		hostIP, _ := s.resolve(n.Get("host_ip"), n.Get("host_ip").Text())

		// Target is clamped, so that the conversion cannot wrap an invalid number into a valid port.
		return []types.ServicePortConfig{{
			Target:    uint32(min(max(s.fix(n.Get("target")).Int(), 0), 1<<16)),
			Published: published,
			HostIP:    hostIP,
			Protocol:  cmp.Or(s.readFixed(n.Get("protocol")), "tcp"),
		}}
	}

	text, _ := s.result.Resolve(n.Text())
	if ports, err := types.ParsePortConfig(text); err == nil {
		return ports
	}

	// A variable without a value may be in the host's part. The container's port, after the last colon, is enough. If
	// that is unknown too, resolve has reported the item as left out, so the import need not fail.
	if s.result.HasPlaceholder(n.Value) {
		target, isKnown := s.resolve(n, n.Value[strings.LastIndex(n.Value, ":")+1:])
		if ports, err := types.ParsePortConfig(target); err == nil || !isKnown {
			return ports
		}
	}

	n.Fail("must be a port such as 80, 8080:80 or 127.0.0.1:53:53/udp")

	return nil
}

func (s *service) addPorts(n *node, ports []types.ServicePortConfig, isPublished bool) {
	// A range such as 10000-20000 must not stop the import. The service leads to all ports, also to undeclared ones.
	if most := api.DeclaredBounds.Entries; len(s.ports)+len(ports) > most {
		n.Report("left out, because an app can declare %d ports: other pods reach these anyway; "+
			"to publish them, set host_network", most)

		return
	}

	for _, config := range ports {
		p := s.addPort(int(config.Target), config.Protocol)
		if p == nil {
			n.Report("left out: use a port from 1 to 65535, with TCP or UDP")
			return
		}

		if isPublished {
			s.publish(n, p, config)
		}
	}
}

// webPorts are the ports on which containers usually serve HTTP.
var webPorts = []int{80, 8080, 8000, 3000, 5000, 9000, 8081, 8888, 4200, 5601, 9090}

// publish makes a port a node port if its number allows that, and otherwise reports how to publish it.
func (s *service) publish(n *node, p *port, config types.ServicePortConfig) {
	published, _ := strconv.Atoi(config.Published) // 0 for none, or for a range
	address, _ := netip.ParseAddr(config.HostIP)   // invalid for none
	isOnAllAddresses := config.HostIP == "" || address.IsUnspecified()

	switch {
	// A route publishes the port already.
	case s.isRouted(*p):
	// A node port is open on all addresses. It must not expose a port that Docker kept private.
	case isOnAllAddresses && !s.isIsolated() && p.nodePort == 0 && (api.NodePortSettings{}).Allows(published):
		p.nodePort = published
	default:
		s.result.Report(n.Position, "only the cluster reaches %s: for HTTP add --route SERVICE:PORT=HOST, "+
			"otherwise set node_port or external in the service, or use clusterd port-forward",
			importer.Subject(fmt.Sprintf("%s:%d", s.node.Name, p.number)))
	}
}

// isIsolated reports whether the service has no network that leads outside. Docker publishes none of its ports.
func (s *service) isIsolated() bool {
	// An unknown mode could be none, so it counts as isolated: a private port must not be published by mistake.
	if mode, isKnown := s.result.Resolve(api.Deref(s.node.Peek("network_mode")).Value); mode != "" {
		return mode == "none" || !isKnown
	}

	leadsOutside := func(network *node) bool {
		internal := s.root.Peek("networks").Peek(network.Name).Peek("internal")
		value, _ := s.result.Resolve(api.Deref(internal).Value)

		return value == "" || strings.EqualFold(value, "false")
	}

	networks := listChildren(s.node.Peek("networks"))
	if len(networks) == 0 {
		networks = []*node{{Name: "default"}}
	}

	return !slices.ContainsFunc(networks, leadsOutside)
}

// findRoutedPort returns the port that a route names, or else the service's first TCP port, or else 0.
func (s *service) findRoutedPort(route Route) int {
	firstTCP := slices.IndexFunc(s.ports, func(p port) bool { return p.protocol == "tcp" })
	if route.Port == 0 && firstTCP >= 0 {
		return s.ports[firstTCP].number
	}

	return route.Port
}

func (s *service) isRouted(p port) bool {
	return slices.ContainsFunc(s.Routes, func(route Route) bool {
		return route.Service == s.node.Name && p.protocol == "tcp" && s.findRoutedPort(route) == p.number
	})
}

var portNames = map[int]string{443: "https", 3306: "mysql", 5432: "postgres", 6379: "redis", 27017: "mongodb"}

// namePort returns the name of a port in the app and its service.
func (s *service) namePort(p port) string {
	isWeb := func(other port) bool { return other.protocol == "tcp" && slices.Contains(webPorts, other.number) }
	first := slices.IndexFunc(s.ports, isWeb)

	switch {
	case first >= 0 && s.ports[first] == p:
		return "http"
	case p.protocol == "tcp" && portNames[p.number] != "":
		return portNames[p.number]
	}

	return fmt.Sprintf("%s-%d", p.protocol, p.number)
}

// addService adds the service of the app. As in Compose, its name leads to all ports.
func (s *service) addService() {
	for _, route := range s.Routes {
		if route.Service == s.node.Name && s.addPort(s.findRoutedPort(route), "tcp") == nil {
			s.result.Fail(s.node.Position, "has no port for its route: add --route %s:PORT=%s", s.node.Name, route.Host)
		}
	}

	service := api.Services.Make()
	service.Meta = api.Meta{Namespace: s.Namespace, Name: s.name}
	service.Spec.App = s.name
	service.Spec.AllPorts = new(true)
	service.Spec.Aliases = s.aliases

	if s.hasReplicas() {
		s.result.Report(s.node.Position, "the name of %s resolves to one virtual IP, not to each replica: "+
			"to find all of them, use tasks.NAME", importer.Subject(s.name))
	}

	for _, p := range s.ports {
		own := strconv.Itoa(p.number)
		servicePort := api.ServicePort{Port: p.number}

		if p.protocol != "tcp" {
			own += "/" + p.protocol
			servicePort.Protocol = p.protocol
		}

		if p.nodePort != 0 {
			servicePort.NodePort = &p.nodePort
		}

		importer.Put(&s.spec.Ports, s.namePort(p), api.Port(own))
		importer.Put(&service.Spec.Ports, s.namePort(p), servicePort)
	}

	s.result.Add(s.node.Position, service)
}

func (s *service) addRoutes() {
	for _, wanted := range s.Routes {
		if wanted.Service != s.node.Name {
			continue
		}

		route := api.Routes.Make()
		route.Meta = s.chooseMeta(api.Routes.Name, s.name)
		route.Spec.Hosts = []string{wanted.Host}
		route.Spec.Service = s.name

		// addService has added the port, so addPort only finds it. A route needs no port name if there is only one.
		if p := s.addPort(s.findRoutedPort(wanted), "tcp"); p != nil && len(s.ports) > 1 {
			route.Spec.Defaults = &api.RouteSettings{Port: s.namePort(*p)}
		}

		s.result.Add(s.node.Position, route)

		// Only the namespace default may use hosts from the start.
		if s.Namespace != "" && s.Namespace != "default" && !s.CreatesNamespace {
			s.result.Report(s.node.Position, "the apply fails until namespace %s may use the host %s: "+
				"add it to allow.hosts there", s.Namespace, wanted.Host)
		}
	}
}
