package kubernetes

import (
	"cmp"
	"maps"
	"net/netip"
	"regexp"
	"slices"
	"strings"

	"github.com/clusterd/terraform-provider-clusterd/clusterd/importer"
	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

func (c *converter) convertService(o *object) {
	spec := require(o.root, "spec")
	c.skipKeys(spec, "clusterIPs", "ipFamilies", "healthCheckNodePort")

	kind := readChoice(spec.Get("type"), "ClusterIP", "NodePort", "LoadBalancer", "ExternalName")
	if kind == "ExternalName" || len(spec.Get("selector").Entries()) == 0 {
		c.convertOutsideService(o, spec, kind)
		return
	}

	selected := c.selectApps(o)
	if len(selected) == 0 {
		o.leaveOut("left out: the Service selects no app of the input; add its workload, or write a clusterd_service")
		return
	}

	service := newService(o)
	c.add(o, service)

	if address := spec.Get("clusterIP"); address.Text() != "None" {
		c.skip(address)
	}

	if c.isHeadless(o) {
		convertHeadless(spec, selected, &service.Spec)
		return
	}

	w := chooseApp(spec, selected)
	service.Spec.App = w.ref.Name

	if key := spec.Get("publishNotReadyAddresses"); key.Bool() {
		key.Report("the virtual IP leads only to ready pods: if they need each other to become ready, " +
			"set all_ports = true, or replace ports with publish_not_ready = true")
	}

	if readChoice(spec.Get("sessionAffinity"), "None", "ClientIP") == "ClientIP" {
		service.Spec.Affinity = api.AffinityClientIP
	}

	ports := require(spec, "ports").Items()
	for _, port := range ports {
		// Kubernetes also gives a LoadBalancer node ports. Here its clients use the external address instead.
		if kind != "NodePort" {
			c.skip(port.Get("nodePort"))
		}

		c.addServicePort(w, service, port, len(ports), kind == "NodePort")
	}

	if kind == "LoadBalancer" {
		convertLoadBalancer(o, &service.Spec)
	}

	isLocal := spec.Get("externalTrafficPolicy").Text() == "Local"
	service.Spec.KeepClientAddress = omitZero(isLocal)
}

// newService returns the counterpart of a Service, with only its names.
func newService(o *object) *api.Service {
	service := api.Services.Make()

	// Clients still use the name that the Service had in Kubernetes.
	if o.ref.Name != o.name && api.CheckAlias(o.name) == nil {
		service.Spec.Aliases = []string{o.name}
	}

	return service
}

// isHeadless reports whether a Service becomes one without ports: a headless one does, unless a route needs them.
func (c *converter) isHeadless(o *object) bool {
	return o.root.Get("spec", "clusterIP").Text() == "None" && !c.isBackend(o)
}

// selectApps returns the apps whose pods a Service selects.
func (c *converter) selectApps(o *object) (selected []*workload) {
	selector := o.root.Get("spec", "selector")

	for _, w := range c.workloads {
		canServe := w.namespace == o.namespace && w.app() != nil
		if canServe && len(selector.Entries()) > 0 && api.SelectsAll(readLabels(selector), w.labels) {
			selected = append(selected, w)
		}
	}

	return selected
}

// convertHeadless makes a service the name of the pods of the selected apps.
func convertHeadless(spec *node, selected []*workload, service *api.ServiceSpec) {
	spec.Get("ports").Use() // see declareServicePorts

	service.PublishNotReady = omitZero(spec.Get("publishNotReadyAddresses").Bool())

	if len(selected) == 1 {
		service.App = selected[0].ref.Name
		return
	}

	for _, w := range selected {
		service.Apps = append(service.Apps, w.ref.Name)
	}
}

// chooseApp returns the one of the selected apps that gets the connections to a virtual IP.
func chooseApp(spec *node, selected []*workload) *workload {
	// Of several apps, prefer one that declares a target port.
	hasTarget := func(w *workload) bool {
		return slices.ContainsFunc(spec.Get("ports").Items(), func(port *node) bool {
			return slices.Contains(slices.Collect(maps.Values(w.ports)), w.findPort(findTarget(port)))
		})
	}

	w := selected[max(0, slices.IndexFunc(selected, hasTarget))]
	if len(selected) > 1 {
		spec.Get("selector").Report("selects %d apps, but a virtual IP leads to one, %s: to reach all by DNS, "+
			"replace app and ports with apps; for a canary, set update.canary of that app", len(selected), w.ref.Name)
	}

	return w
}

// findTarget returns the port of the pods for a port of a Service.
func findTarget(port *node) *node {
	if target := port.Get("targetPort"); target.Text() != "" && target.Text() != "0" {
		return target
	}

	return port.Get("port")
}

func (c *converter) addServicePort(w *workload, service *api.Service, n *node, portCount int, hasNodePort bool) {
	port := api.ServicePort{Port: readPortNumber(require(n, "port"))}
	target := w.findPort(findTarget(n))
	protocol := strings.ToLower(cmp.Or(readChoice(n.Get("protocol"), "TCP", "UDP", "SCTP"), "TCP"))

	switch {
	case target == 0:
		n.Report("left out: app %s has no port with the name of targetPort; declare it, and add this port", w.ref.Name)
		return
	case protocol == "sctp":
		n.Report("left out: use TCP or UDP")
		return
	case protocol == "udp":
		port.Protocol = protocol
	}

	if hasNodePort {
		port.NodePort = new(c.chooseNodePort(n))
	}

	name := chooseKey(service.Spec.Ports, cmp.Or(n.Get("name").Text(), namePort(port.Port, protocol, portCount)))
	importer.Put(&service.Spec.Ports, name, port)

	ports := w.template.AllPorts()

	// The output sets target only where the default would lead to another port. TargetPort cannot fail while
	// port.Target is empty.
	if usual, _ := service.Spec.TargetPort(name, ports); usual != target {
		port.Target = formatPort(ports, target)
		service.Spec.Ports[name] = port
	}
}

// chooseNodePort returns the node port of a port of a Service, or the first one that the input does not have.
func (c *converter) chooseNodePort(port *node) int {
	if fixed := port.Get("nodePort"); fixed.Int() != 0 {
		if fixed.Int() < api.MinNodePort || fixed.Int() > api.MaxNodePort {
			fixed.Report("the apply fails until node_ports.allow of the network has this port: add it there")
		}

		return fixed.Int()
	}

	isTaken := map[int]bool{}

	for _, o := range c.list(kindService) {
		for _, other := range o.root.Get("spec", "ports").Items() {
			isTaken[other.Get("nodePort").Int()] = true
		}
	}

	c.lastNodePort = max(c.lastNodePort+1, api.MinNodePort)
	for isTaken[c.lastNodePort] {
		c.lastNodePort++
	}

	c.result.Report(port.Position, "has no nodePort, and gets %d: choose another if that is in use", c.lastNodePort)

	return c.lastNodePort
}

// restriction matches annotations, and their values, that can keep a load balancer from the public.
var restriction = regexp.MustCompile(
	`(?i)internal|intranet|private|source-range|allow|security-group|firewall|acl|pool`,
)

// convertLoadBalancer gives a service an external address, unless the input limits its clients.
func convertLoadBalancer(o *object, service *api.ServiceSpec) {
	spec := o.root.Get("spec")

	var limits []*node
	if ranges := spec.Get("loadBalancerSourceRanges"); len(ranges.Items()) > 0 {
		limits = append(limits, ranges)
	}

	if class := spec.Get("loadBalancerClass"); class.Text() != "" {
		limits = append(limits, class) // it may select an internal load balancer
	}

	if address := spec.Get("loadBalancerIP"); address.IsSet() && hasPrivateAddress(address.Value) {
		limits = append(limits, address)
	}

	for _, annotation := range o.root.Get("metadata", "annotations").Entries() {
		isOfTool := bookkeepingAnnotation.MatchString(annotation.Name)
		isLimit := restriction.MatchString(annotation.Name+" "+annotation.Value) || hasPrivateAddress(annotation.Value)

		if !isOfTool && isLimit {
			limits = append(limits, annotation)
		}
	}

	if len(limits) == 0 && isInternalOnAWS(o) {
		limits = append(limits, o.annotation(awsPrefix+"type"))
	}

	for _, limit := range limits {
		limit.ReportRisk(importer.RiskSecurity,
			"the service has no external address, because this may limit its clients: "+
				"list them in access.from of the app, and set external = true")
	}

	// All ports may have been left out, and the API refuses external for a service without ports.
	service.External = omitZero(len(limits) == 0 && len(service.Ports) > 0)
}

// hasPrivateAddress reports whether a list with commas has an IP address of a private network.
func hasPrivateAddress(list string) bool {
	return slices.ContainsFunc(splitList(list), func(item string) bool {
		address, err := netip.ParseAddr(item)
		return err == nil && address.IsPrivate()
	})
}

const awsPrefix = "service.beta.kubernetes.io/aws-load-balancer-"

// isInternalOnAWS reports whether a Service is for the AWS Load Balancer Controller, and lacks the scheme that
// makes it public. The type external only selects that controller.
func isInternalOnAWS(o *object) bool {
	kind := api.Deref(o.annotation(awsPrefix + "type")).Value
	scheme := api.Deref(o.annotation(awsPrefix + "scheme")).Value

	return (kind == "external" || kind == "nlb-ip") && scheme != "internet-facing"
}
