package kubernetes

import (
	"cmp"
	"slices"

	"github.com/clusterd/terraform-provider-clusterd/internal/api"
)

// convertOutsideService converts a Service that stands for a host outside the cluster: one of the type ExternalName,
// or one without a selector, whose addresses are in objects of the kinds Endpoints and EndpointSlice.
func (c *converter) convertOutsideService(o *object, spec *node, kind string) {
	var hosts, ports []*node

	if kind == "ExternalName" {
		hosts = append(hosts, require(spec, "externalName"))
	} else {
		hosts, ports = c.findListedEndpoints(o)
	}

	service := newService(o)

	for _, host := range hosts {
		if err := api.CheckOutsideHost(host.Text()); err != nil {
			o.leaveOut("left out: %s", err)
			return
		}

		if !slices.Contains(service.Spec.ResolvesTo, host.Text()) {
			service.Spec.ResolvesTo = append(service.Spec.ResolvesTo, host.Text())
		}
	}

	if len(hosts) == 0 {
		o.leaveOut("left out: the Service has no selector, and the input lists no addresses for it; " +
			"add its Endpoints, or write a clusterd_service with resolves_to")

		return
	}

	c.add(o, service)
	c.skipKeys(spec, "clusterIP", "selector", "sessionAffinity")
	spec.Get("ports").Use()

	if kind == "NodePort" || kind == "LoadBalancer" {
		spec.Get("type").Report("left out: the service is only a DNS name for pods; give other clients the host itself")
	}

	// Only a virtual IP translates ports. As in Kubernetes, the ports of both objects belong together by name.
	for _, port := range spec.Get("ports").Items() {
		i := slices.IndexFunc(ports, func(p *node) bool { return p.Get("name").Text() == port.Get("name").Text() })
		if i >= 0 && spec.Get("clusterIP").Text() != "None" && ports[i].Get("port").Int() != port.Get("port").Int() {
			port.Report("the service is only a DNS name, and translates no port: let its clients connect to port %d",
				ports[i].Get("port").Int())
		}
	}
}

// findListedEndpoints returns the ready addresses and the ports that the input lists for a Service. It leaves out the
// addresses of pods, which belong to the previous cluster.
func (c *converter) findListedEndpoints(service *object) (addresses, ports []*node) {
	for _, root := range c.documents {
		metadata := root.Peek("metadata")
		if cmp.Or(metadata.Peek("namespace").Text(), c.namespace) != service.namespace {
			continue
		}

		switch kind := root.Peek("kind").Text(); {
		case kind == "Endpoints" && metadata.Peek("name").Text() == service.name:
			for _, subset := range root.Get("subsets").Items() {
				ports = append(ports, subset.Get("ports").Items()...)

				for _, address := range subset.Get("addresses").Items() {
					if !address.Get("targetRef").IsSet() {
						addresses = append(addresses, require(address, "ip"))
					}
				}
			}
		case kind == "EndpointSlice" && metadata.Get("labels", "kubernetes.io/service-name").Text() == service.name:
			ports = append(ports, root.Get("ports").Items()...)

			for _, endpoint := range root.Get("endpoints").Items() {
				if !endpoint.Get("targetRef").IsSet() && endpoint.Get("conditions", "ready").Text() != "false" {
					addresses = append(addresses, endpoint.Get("addresses").Items()...)
				}
			}
		}
	}

	return addresses, ports
}
