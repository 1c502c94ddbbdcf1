package api

import (
	"cmp"
	"fmt"
	"strings"
)

// RoutePath is one rule of a route: which requests it matches, and what happens to them.
type RoutePath struct {
	Path     string         `json:"path,omitempty" doc:"Path prefix that the rule matches. Defaults to the key of the rule."`
	Service  string         `json:"service,omitempty" doc:"Service in the same namespace that gets the requests. Set only one of service, services and redirect."`
	Services map[string]int `json:"services,omitempty" doc:"Services with their weights, such as { web = 95, web-next = 5 }."`
	Port     string         `json:"port,omitempty" doc:"Name of the service's port. Defaults to its only TCP port, or else to the port http."`
}

func (p RoutePath) withDefaults(key string) RoutePath {
	p.Path = cmp.Or(p.Path, key)
	return p
}

// Weights returns the weight of each service of the rule. It is empty for a redirect.
func (p RoutePath) Weights() map[string]int {
	if p.Service != "" {
		return map[string]int{p.Service: 1}
	}
	return p.Services
}

// SelectPort returns the name of the port of a service that gets the requests of the rule, or
// an error if the service has no such port.
func (p RoutePath) SelectPort(service ServiceSpec) (string, error) {
	want := cmp.Or(p.Port, "http")
	var names []string
	for _, name := range sortedKeys(service.Ports) {
		if service.Ports[name].Protocol == "udp" {
			continue
		}
		if name == want {
			return name, nil
		}
		names = append(names, name)
	}
	switch {
	case len(names) == 0:
		return "", fmt.Errorf("has no TCP port: add one, such as %s = { port = 80 }", want)
	case len(names) == 1 && p.Port == "":
		return names[0], nil
	}
	return "", fmt.Errorf("has no TCP port %s: set port to one of %s", want, strings.Join(names, ", "))
}
